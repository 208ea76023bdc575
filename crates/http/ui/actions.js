// The writes of the dashboard. Each needs a confirmation.

import { ApiError, messageOf, path, write } from "./api.js";
import { byId, h, render } from "./dom.js";
import { count, date } from "./format.js";
import { href } from "./route.js";
import { sentence } from "./widgets.js";

const TOAST_MS = 5000;
const REPLICAS_MAX = 10000;
const AFTER_ANY = "Any job that waits only for this job's end (`after_any`) then starts.";
const LATER_STAGES = "The later stages then start anew, even those that are running or have succeeded.";

const dialog = /** @type {HTMLDialogElement} */ (byId("confirm"));
let toastTimer = 0;

// Closing would not stop a write that is under way.
dialog.addEventListener("cancel", (event) => dialog.querySelector(":disabled") && event.preventDefault());

/** @param {Api.TaskManager} taskManager */
export function taskManagerActions(taskManager) {
  const { task_manager_id: id, state } = taskManager;
  const target = path`/v1/task-managers/${id}`;
  return [
    state === "active" && button({
      verb: "Cordon", subject: id, effect: "It gets no new slots. Jobs keep the slots that they hold there.",
      run: () => write(`${target}/cordon`),
    }),
    !["active", "lost"].includes(state) && button({
      verb: "Uncordon", subject: id, effect: "It gets new slots again, and a drain ends.",
      run: () => write(`${target}/uncordon`),
    }),
    !["drained", "lost"].includes(state) && button(drain(taskManager)),
  ];
}

/**
 * @param {Api.TaskManager} taskManager
 * @returns {Action}
 */
function drain({ task_manager_id: id, allocations, pool, drain_deadline: present }) {
  const placeholder = present ? "The present deadline, a time such as 10m, or none" : "No deadline, or a time such as 10m";
  return {
    verb: "Drain", subject: id, isDangerous: true,
    fields: h("label", {}, "Release the remaining slots after", h("input", { name: "deadline", placeholder, maxlength: 64 })),
    effect: [
      `It gets no new slots, and is drained when it holds none. It holds ${count(allocations.length, "slot")} now.`,
      "Only the slots of requirements with `migrate` move at once. Other work stays until it ends or the deadline stops it. "
        + "Without a deadline, that can be for ever.",
      present && `Its deadline is ${date(present)}. An empty field keeps that deadline, and \`none\` removes it.`,
      pool && `The pool \`${pool}\` terminates this machine once it is drained. To keep the machine, cordon it instead.`,
    ],
    run: async (form) => {
      const deadline = String(form.get("deadline")).trim();
      // A drain without a deadline would remove the present one.
      if (deadline || !present) await write(path`/v1/task-managers/${id}/drain`, ["", "none"].includes(deadline) ? {} : { deadline });
      // The worker's own page ends with the machine.
      if (pool) location.assign(href("pools", "", { q: `"${pool}"` }));
    },
  };
}

/** @param {Api.Allocation} allocation */
export function releaseAction({ allocation_id: id, job_id: job, task_manager_id: taskManager, slot_index: slot, requirement }) {
  return button({
    verb: "Release", subject: `slot ${slot} of ${taskManager}`, isDangerous: true,
    effect: `The job ${job} loses the slot, and its work there stops.${requirement ? " Its requirement is placed again." : ""}`,
    run: () => write(path`/v1/jobs/${job}/release`, { allocation_ids: [id] }),
  });
}

/**
 * @param {Api.Job} job
 * @param {Api.Batch} batch
 */
export function batchActions({ job_id: id, state }, batch) {
  if (state !== "running") return null;
  const [job, subject, isOpen] = [path`/v1/jobs/${id}`, `job ${id}`, batch.ended_at === null];
  const [target, retried] = [`${job}/batch`, batch.failed + batch.cancelled];
  const parallel = h("label", {}, "Tasks at a time", h("input", { name: "parallel", type: "number", min: 1, required: true, value: String(batch.parallel) }));
  return [
    isOpen && button(batch.waits_for === "hold"
      ? { verb: "Resume", subject, effect: "Its waiting tasks may start again.", run: () => write(target, { hold: false }, "PATCH") }
      : { verb: "Hold", subject, effect: "No further task starts. Running ones go on.", run: () => write(target, { hold: true }, "PATCH") }),
    isOpen && !batch.gang && batch.tasks > 1 && button({
      verb: "Limit", subject, fields: parallel, effect: "A lower number stops no task that runs.",
      run: (form) => write(target, { parallel: Number(form.get("parallel")) }, "PATCH"),
    }),
    retried > 0 && button(ofWholeRun(batch, retryRun, {
      verb: "Retry", subject, run: () => write(`${target}/retry`),
      effect: [
        batch.gang ? "The whole gang runs again." : `This runs ${count(retried, "failed or cancelled task")} again, each with all its retries.`,
        batch.run?.stage && LATER_STAGES,
      ],
    })),
    isOpen && button(ofWholeRun(batch, cancelRun, {
      verb: "Cancel", subject, isDangerous: true, run: () => write(target, {}, "DELETE"),
      effect: [`This stops ${count(batch.running, "running task")}, and none of its other tasks starts. The job stays, with its output.`, AFTER_ANY],
    })),
    !isOpen && button({
      verb: "Delete", subject, isDangerous: true,
      effect: [
        "Its logs and its results are deleted too. This cannot be undone.",
        "Any job that still waits for it is cancelled.",
        batch.run?.stage && `The run \`${batch.run.id}\` can then no longer be retried as a whole.`,
      ],
      run: () => write(job, {}, "DELETE").then(() => location.assign(href("jobs"))),
    }),
  ];
}

/** @param {Api.Replicas} replicas */
export function serviceActions({ job_id: id, status, desired }) {
  const [target, subject] = [path`/v1/jobs/${id}`, `service ${id}`];
  const input = h("input", { name: "replicas", type: "number", min: 0, max: REPLICAS_MAX, required: true, value: String(desired) });
  return [
    button({
      verb: "Scale", subject, fields: h("label", {}, "Replicas", input),
      effect: "With a lower number, the replicas that take no requests end first. With 0, the service takes no requests.",
      run: (form) => write(`${target}/replicas`, { replicas: Number(form.get("replicas")) }, "PATCH"),
    }),
    button({ verb: "Restart", subject, effect: "This replaces all its replicas in turn.", run: () => write(`${target}/restart`) }),
    button({
      verb: "Roll back", subject, run: () => write(`${target}/rollback`),
      effect: status === "rolled_back" ? "The failed update is already rolled back, so this only ends its alarm."
        : "This abandons an update that is under way. Otherwise the service returns to the version before its last update.",
    }),
  ];
}

/**
 * On the page of a stage, an action applies to the whole run, and its dialog offers the stage alone.
 * @param {Api.Batch} batch
 * @param {(id: string) => Action} ofRun
 * @param {Action} ofJob
 * @returns {Action}
 */
const ofWholeRun = ({ run }, ofRun, ofJob) => (run?.stage ? { ...ofRun(run.id), ofStage: ofJob } : ofJob);

/** @type {(id: string) => Action} */
const cancelRun = (id) => ({
  verb: "Cancel", subject: `run ${id}`, isDangerous: true, run: () => write(path`/v1/pipelines/${id}/cancel`),
  effect: "This stops all its stages, and no later stage starts. The stages stay, with their output.",
});

/** @type {(id: string) => Action} */
const retryRun = (id) => ({
  verb: "Retry", subject: `run ${id}`, run: () => write(path`/v1/pipelines/${id}/retry`),
  effect: ["This runs the failed and cancelled tasks of all its stages again.", LATER_STAGES],
});

/** @param {Api.Pipeline} run */
export function runActions({ pipeline_id: id, status, stages }) {
  const statuses = [status, ...stages.map((stage) => stage.status)];
  return [
    (statuses.includes("failed") || statuses.includes("cancelled")) && button(retryRun(id)),
    (statuses.includes("waiting") || statuses.includes("running")) && button(cancelRun(id)),
  ];
}

/**
 * @param {Api.Schedule} schedule
 * @param {boolean} mayStart whether the token may use the queues of all stages
 */
export function scheduleActions({ name, paused }, mayStart) {
  const target = path`/v1/schedules/${name}`;
  const subject = `schedule ${name}`;
  return [
    mayStart && button({
      verb: "Run", label: "Run now", subject, run: () => write(`${target}/run`),
      effect: `This submits one run at once. ${paused === null ? "The regular dates stay as they are." : "The schedule stays paused."}`,
    }),
    paused === null && button({
      verb: "Pause", subject, run: () => write(`${target}/pause`), effect: "It submits no further runs. An active run goes on.",
    }),
    paused !== null && mayStart && button({
      verb: "Resume", subject, run: () => write(`${target}/resume`), effect: "It goes on at its next date. The dates of the pause get no run.",
    }),
  ];
}

/**
 * @param {string} id the job
 * @param {Api.Task} task
 * @param {Api.Batch} batch
 */
export function taskAction(id, { index, status }, batch) {
  const [target, subject] = [path`/v1/jobs/${id}/batch`, `task ${index} of job ${id}`];
  if (status === "succeeded") return null;
  return button(["failed", "cancelled"].includes(status)
    ? {
      verb: "Retry", subject, run: () => write(`${target}/retry`, { task: index }),
      effect: ["It runs again, with all its retries.", batch.run?.stage && LATER_STAGES],
    }
    : {
      verb: "Cancel", subject, isDangerous: true,
      effect: ["It stops, or never starts.", batch.waiting + batch.running > 1 ? "The other tasks go on." : `The job ends with this task. ${AFTER_ANY}`],
      run: () => write(`${target}/tasks/${index}`, {}, "DELETE"),
    });
}

/** @param {Action} action */
function button(action) {
  return h("button", { "aria-haspopup": "dialog", onclick: () => ask(action) }, action.label ?? action.verb);
}

/** @param {Action} action */
function ask(action) {
  const { ofStage } = action;
  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    show(true, "");
    try {
      await action.run(new FormData(event.target));
      dialog.close();
      toast(`${action.verb} ${action.subject}: accepted`);
      dispatchEvent(new Event("written"));
    } catch (error) {
      const isRefused = error instanceof ApiError && error.status >= 400 && error.status < 500;
      show(false, `${messageOf(error)}${isRefused ? "" : " The change may or may not have taken effect."}`);
    }
  };
  /** @type {(isBusy: boolean, error: string) => void} */
  const show = (isBusy, error) => {
    render(dialog, h("form", { onsubmit },
      h("h2", { id: "confirm-title" }, `${action.verb} ${action.subject}?`),
      [action.effect].flat().map((text) => text && h("p", {}, sentence(text))),
      action.fields,
      error !== "" && h("p.notice.bad", { role: "alert" }, sentence(error)),
      h("div.controls", {},
        h("button", { type: "button", disabled: isBusy, onclick: () => dialog.close() }, "Go back"),
        ofStage && h("button", { type: "button", disabled: isBusy, onclick: () => ask(ofStage) }, "Only this stage…"),
        h("button.primary", { class: action.isDangerous && "danger", disabled: isBusy }, action.label ?? action.verb))));
  };
  dialog.close();
  render(dialog);
  show(false, "");
  dialog.showModal();
}

/** @param {string} text */
function toast(text) {
  render(byId("toast"), h("p", {}, text));
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => render(byId("toast")), TOAST_MS);
}

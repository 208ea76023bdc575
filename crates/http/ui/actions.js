// The writes of the dashboard. Each needs a confirmation.

import { ApiError, messageOf, path, write } from "./api.js";
import { byId, h, render } from "./dom.js";
import { count } from "./format.js";
import { href } from "./route.js";
import { sentence } from "./widgets.js";

const TOAST_MS = 5000;

const dialog = /** @type {HTMLDialogElement} */ (byId("confirm"));
let toastTimer = 0;

// Closing would not stop a write that is under way.
dialog.addEventListener("cancel", (event) => dialog.querySelector(":disabled") && event.preventDefault());

/** @param {Api.TaskManager} taskManager */
export function taskManagerActions({ task_manager_id: id, state, allocations }) {
  const target = path`/v1/task-managers/${id}`;
  const deadline = h("label", {}, "Release the remaining slots after",
    h("input", { name: "deadline", placeholder: "No deadline, or a time such as 10m", maxlength: 64 }));
  return [
    state === "active" && button({
      verb: "Cordon", subject: id, effect: "It gets no new slots. Jobs keep the slots that they hold there.",
      run: () => write(`${target}/cordon`),
    }),
    !["active", "lost"].includes(state) && button({
      verb: "Uncordon", subject: id, effect: "It gets new slots again, and a drain ends.",
      run: () => write(`${target}/uncordon`),
    }),
    !["drained", "lost"].includes(state) && button({
      verb: "Drain", subject: id, isDangerous: true, fields: deadline,
      effect: `It gets no new slots, and is drained when it holds none. It holds ${count(allocations.length, "slot")} now.`,
      run: (form) => write(`${target}/drain`, { deadline: String(form.get("deadline")).trim() || undefined }),
    }),
  ];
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
    retried > 0 && button({
      verb: "Retry", subject, run: () => write(`${target}/retry`),
      effect: batch.gang ? "The whole gang runs again." : `This runs ${count(retried, "failed or cancelled task")} again, each with all its retries.`,
    }),
    isOpen && button({
      verb: "Cancel", subject, isDangerous: true, run: () => write(target, {}, "DELETE"),
      effect: `This stops ${count(batch.running, "running task")}, and no other starts. The job stays, with its output.`,
    }),
    !isOpen && button({
      verb: "Delete", subject, isDangerous: true, effect: "Its logs and its results are deleted too. This cannot be undone.",
      run: () => write(job, {}, "DELETE").then(() => location.assign(href("jobs"))),
    }),
  ];
}

/**
 * @param {string} id the job
 * @param {Api.Task} task
 */
export function taskAction(id, { index, status }) {
  const [target, subject] = [path`/v1/jobs/${id}/batch`, `task ${index} of job ${id}`];
  if (status === "succeeded") return null;
  return button(["failed", "cancelled"].includes(status)
    ? { verb: "Retry", subject, effect: "It runs again, with all its retries.", run: () => write(`${target}/retry`, { task: index }) }
    : {
      verb: "Cancel", subject, isDangerous: true, effect: "It stops, or never starts. The other tasks go on.",
      run: () => write(`${target}/tasks/${index}`, {}, "DELETE"),
    });
}

/** @param {Action} action */
function button(action) {
  return h("button", { "aria-haspopup": "dialog", onclick: () => ask(action) }, action.verb);
}

/** @param {Action} action */
function ask(action) {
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
      h("p", {}, action.effect),
      action.fields,
      error !== "" && h("p.notice.bad", { role: "alert" }, sentence(error)),
      h("div.controls", {},
        h("button", { type: "button", disabled: isBusy, onclick: () => dialog.close() }, "Go back"),
        h("button.primary", { class: action.isDangerous && "danger", disabled: isBusy }, action.verb))));
  };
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

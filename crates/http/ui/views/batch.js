// The parts of a job's view that show its batch: progress, gaps, attempts and tasks.

import { taskAction } from "../actions.js";
import { list, mayChange, messageOf, path, rarely, read, readFromLeader, send } from "../api.js";
import { h } from "../dom.js";
import { bytes, count, date, duration, number, plain, words } from "../format.js";
import { href } from "../route.js";
import {
  badge, card, choice, empty, facts, jobPhrase, link, outputLinks, pageLinks, percent, rowName, sentence, table, taskLink, warning,
} from "../widgets.js";
import { loadFailed } from "./failures.js";
import { conditionLines } from "./run.js";
import { sizeText } from "./submission.js";
import { estimate, lengthOf, loadTimeline } from "./timeline.js";

const TASKS_PER_PAGE = 20;
/** The agents are asked for the gaps of so many processes. */
const PROCESSES_MAX = 5000;
const TASKS_NAMED_MAX = 20;
const LEFT_BEHIND = "left processes behind, which were killed";
const STATUSES = /** @type {const} */ (["succeeded", "failed", "cancelled", "running", "waiting"]);

/** @type {["removed" | "work_removed" | "output_lost" | "result_problem", string][]} */
const GAPS = [
  ["removed", "The output and the results were removed for lack of space"],
  ["work_removed", "The results are gone, usually for lack of space"],
  ["output_lost", "Some output could not be written"],
  ["result_problem", "The store lacks a result"],
];

/**
 * @typedef {object} BatchData
 * @property {Api.Batch} batch
 * @property {Api.Task[]} tasks
 * @property {Api.Task[]} failed
 * @property {Api.BatchUsage | null} usage null if it could not be read
 * @property {string} [next]
 * @property {{task: string, attempts: Api.Attempt[]} | null} opened
 * @property {import("./timeline.js").Timeline} timeline
 */

/** @type {ReturnType<typeof rarely<string[]>>} */
const lookedAt = rarely();

/**
 * @param {string} job the job's path
 * @param {URLSearchParams} query
 * @returns {Promise<BatchData>}
 */
export async function loadBatch(job, query) {
  // Only the leader knows whether a job can ever fit.
  const [batch, status] = [await readFromLeader(`${job}/batch`), query.get("status")];
  /** @type {Api.Task[]} */
  const tasks = [];
  let next = query.get("cursor") ?? undefined;
  const readPage = batch.table_format ? readFromLeader : read;
  // With a filter, a page can be short or empty although more tasks match.
  do {
    const limit = String(TASKS_PER_PAGE - tasks.length);
    const page = await readPage(`${job}/batch/tasks`, { limit, ...(status && { status }), ...(next && { cursor: next }) });
    tasks.push(...page.items);
    next = page.next_cursor;
  } while (next && tasks.length < TASKS_PER_PAGE);
  const task = query.get("task");
  const [timeline, failed, usage] = await Promise.all([
    loadTimeline(job, batch), loadFailed(job, batch), read(`${job}/batch/usage`).catch(() => null),
  ]);
  return { batch, tasks, next, timeline, failed, usage, opened: task ? { task, attempts: await loadAttempts(job, task) } : null };
}

/**
 * The records have only attempts that ended. They are read last, so that one that ends meanwhile is in either list.
 * @param {string} job the job's path
 * @param {string} task
 */
async function loadAttempts(job, task) {
  const index = Number(task);
  /** @type {Api.Task[]} */
  const running = await list(`${job}/batch/tasks`, { status: "running" }, (items) => items.every((item) => item.index < index));
  const newest = running.find((item) => item.index === index)?.last_attempt;
  /** @type {Api.Attempt[]} */
  const ended = await list(`${job}/batch/attempts`, { task });
  return newest && !ended.some((attempt) => attempt.allocation_id === newest.allocation_id) ? [...ended, newest] : ended;
}

/**
 * The allocations of the attempts that ended without success. No results are expected of them.
 * @param {string} id
 */
async function findUnsuccessful(id) {
  /** @type {Api.Attempt[]} */
  const attempts = await list(path`/v1/jobs/${id}/batch/attempts`, {}, (items) => items.length < PROCESSES_MAX);
  return new Set(attempts.filter((attempt) => attempt.outcome !== "succeeded").map((attempt) => attempt.allocation_id));
}

/**
 * Asks the agents what is gone of the newest attempt of each task.
 * @param {string} id
 * @param {Api.Batch} batch
 * @returns {Promise<string[]>}
 */
async function findGaps(id, batch) {
  /** @type {Api.Process[]} */
  const processes = [];
  const unreachable = new Set();
  let isStoreAway = false;
  /** @type {number | undefined} */
  let after = 0;
  while (after !== undefined && processes.length < PROCESSES_MAX) {
    /** @type {Api.Processes} */
    const page = await (await send(path`/v1/jobs/${id}/processes?after=${String(after)}`)).json();
    processes.push(...page.items);
    for (const agent of page.unreachable) unreachable.add(agent);
    isStoreAway ||= Boolean(page.store_unreachable);
    after = page.next_after;
  }
  if (processes.some((process) => process.result_problem)) {
    const unsuccessful = await findUnsuccessful(id);
    for (const process of processes) if (unsuccessful.has(process.allocation_id)) delete process.result_problem;
  }
  const newest = [...new Map(processes.map((process) => [process.task?.index ?? 0, process]))].sort((a, b) => a[0] - b[0]);
  const gaps = GAPS.flatMap(([member, text]) => {
    const tasks = newest.filter(([, process]) => process[member]).map(([index]) => index);
    const rest = tasks.length > TASKS_NAMED_MAX ? ` and ${number(tasks.length - TASKS_NAMED_MAX)} more` : "";
    return tasks.length > 0 ? [`${text}: ${tasks.length > 1 ? "tasks" : "task"} ${tasks.slice(0, TASKS_NAMED_MAX).join(", ")}${rest}.`] : [];
  });
  const absent = batch.succeeded + batch.failed - newest.length;
  if (after !== undefined) gaps.push(`Only the first ${number(processes.length)} processes were checked for missing output.`);
  else if (absent > 0) gaps.push(`No agent has the output of at least ${count(absent, "task")}: no process started, or the machine or its files are gone.`);
  if (unreachable.size > 0) gaps.push(`These agents may have output, and do not answer: ${[...unreachable].join(", ")}.`);
  if (isStoreAway) gaps.push("The store may have output, and does not answer.");
  return gaps;
}

/**
 * @param {Api.Batch} batch
 * @param {Api.Job} job
 */
export function gapsCard(batch, { job_id: id, state, created_at: created }) {
  const hasOutput = state === "running" && batch.waiting < batch.tasks;
  const gaps = hasOutput && lookedAt(`${id} ${created} ${batch.ended_at}`, () =>
    findGaps(id, batch).catch((error) => [`It is not known whether output is missing: ${messageOf(error)}`]));
  return gaps && gaps.length > 0 && card("Missing output", gaps.map((gap) => warning(gap)));
}

/**
 * @param {Api.Batch} batch
 * @param {Api.Job} job
 */
function warnings(batch, { job_id: id }) {
  const { unreachable = [], avoided = [], attempts_with_left_processes: left, attempts_dropped: dropped, never_fits: unfit } = batch;
  return [
    unfit && h("p.notice.bad", {}, unfit.job_id === id ? "It" : ["It waits for job ", link("jobs", unfit.job_id), ", which"],
      " cannot start on the present machines: ", sentence(unfit.detail), ". It keeps waiting, because a machine may join."),
    batch.blocked_by && blockage(batch.blocked_by, batch.skipped),
    unreachable.map(({ task_manager_id: machine, tasks, until }) =>
      warning("Waits for ", link("fleet", machine), ` until ${date(until)}: it is lost, and may still run ${count(tasks, "task")}. If it is off, `,
        h("code", {}, `slotkeeper workers remove ${machine}`), " ends the wait.")),
    avoided.map(({ task_manager_id: machine, until }) => warning("Avoids ", link("fleet", machine), ` until ${date(until)}, because tasks have failed there.`)),
    left > 0 && warning(`${count(left, "attempt")} ${LEFT_BEHIND}. Their output may be cut off.`),
    dropped > 0 && warning(`The cluster has dropped the oldest records: ${count(dropped, "attempt")}.`),
  ];
}

/**
 * @param {Api.Dependency} dependency
 * @param {boolean} [isSkipped]
 */
function blockage({ job_id: id, state, status }, isSkipped) {
  const end = status === "cancelled" ? "was cancelled" : `has ${status ?? "ended"}`;
  if (isSkipped) return warning("It is skipped, because ", jobPhrase(id), ` ${end}.`, state === "blocked" && " It can run after a retry of the run.");

  const advice = state === "blocked" ? "A retry of that job can end the wait." : "Submit a new job.";
  return warning("It cannot start, because ", jobPhrase(id), ` ${end}. ${advice}`);
}

/** @param {Api.Dependency} dependency */
const dependencyBadge = ({ state }) => badge(state, { met: "good", pending: "warn" }[state] ?? "bad");

/** @param {Api.Progress} progress */
export function progressBar(progress) {
  const values = { "aria-valuenow": progress.succeeded + progress.failed, "aria-valuemax": progress.tasks };
  return h("span.meter.progress", { role: "progressbar", "aria-label": "Tasks with a result", ...values },
    STATUSES.map((status) => h("i", { class: status, style: { width: percent(progress[status], progress.tasks) } })));
}

/**
 * @param {BatchData} data
 * @param {Api.Job} job
 */
export function progressCard({ batch, timeline }, job) {
  const { submitted_at: submitted, ended_at: ended, expires_at: expires } = batch;
  return card(`${batch.gang ? "Gang" : "Batch"} of ${count(batch.tasks, "task")}`,
    progressBar(batch),
    h("ul.legend.progress", {}, STATUSES.map((status) => batch[status] > 0 && !batch.skipped
      && h("li", {}, h("i.swatch", { class: status }), h("b", {}, number(batch[status])), ` ${status}`))),
    facts([
      ["Begin date", batch.begin && date(batch.begin)],
      ["Starts once", batch.dependencies && conditionLines(batch.dependencies, ({ job_id: id }) => jobPhrase(id), dependencyBadge)],
      ["At a time", batch.parallel < batch.tasks && `at most ${number(batch.parallel)}`],
      ["Submitted", date(submitted)],
      ["Estimated end", estimate(batch, timeline)],
      ["Ended", ended && `${date(ended)}, after ${duration(Date.parse(ended) - Date.parse(submitted))}`],
      ["Kept until", expires && date(expires)],
    ]),
    warnings(batch, job));
}

/** @param {Api.Attempt} attempt */
function causeOf({ outcome, cause, out_of_memory: isOutOfMemory, left_processes: hasLeft }) {
  const end = isOutOfMemory ? "out of memory" : outcome !== "succeeded" && cause && words(cause);
  return [end, hasLeft && LEFT_BEHIND].filter(Boolean).join("; ");
}

/** @param {Api.Task} task */
function taskStatus({ last_attempt: last, ended: hasEnded, status }) {
  if (last?.setting_up) return "setting_up";
  if (last?.pulling) return "pulling";
  return hasEnded ? "ended" : status;
}

/**
 * The server gives a cause in words, or else the name of a cause.
 * @param {Api.Task} task
 */
function taskCause({ cause, last_attempt: last }) {
  if (cause) return /^\w+$/.test(cause) ? words(cause) : plain(cause);
  return (last && causeOf(last)) || "–";
}

/** @type {Column<Api.Attempt>[]} */
const attemptColumns = [
  ["TaskManager", (attempt) => link("fleet", attempt.task_manager_id)],
  ["Started", (attempt) => date(attempt.started_at), "nowrap"],
  ["Duration", (attempt) => duration(lengthOf(attempt)), "number"],
  ["Exit", ({ exit_code: code, signal }) => code ?? (signal === null ? "–" : `signal ${signal}`), "number"],
  ["Peak memory", ({ memory_peak_bytes: peak }) => (peak === null ? "–" : bytes(peak)), "number"],
];

/** @type {Column<Api.Task>[]} */
const newestAttemptColumns = attemptColumns.map(([title, cell, style]) => [title, ({ last_attempt: last }) => (last ? cell(last) : "–"), style]);

/** @type {Column<Api.Task>} */
const rowColumn = ["Row", ({ row }) => (row ? rowName(row) : "–"), "wrap"];

/** @type {Column<Api.Attempt>} */
const limitsColumn = ["Limits", ({ granted }) => (granted && sizeText(granted)) || "–"];

/** The attempts that the page has last scrolled to. */
let scrolledTo = "";

/**
 * @param {BatchData} data
 * @param {Route} route
 */
export function attemptsCard({ batch, opened }, { id, query }) {
  const shown = opened ? `${id} ${opened.task}` : "";
  const isNew = shown !== scrolledTo;
  scrolledTo = shown;
  if (!opened) return null;
  /** @param {HTMLElement} element the link that opens the card can be far below it */
  const ref = (element) => isNew && element.scrollIntoView({ block: "center" });
  const close = h("a", { href: href("jobs", id, { ...Object.fromEntries(query), task: "" }), ref }, "Close");
  return card([`Attempts of task ${opened.task}`, close],
    opened.attempts.length === 0 ? empty("No attempts", batch.attempts_dropped > 0 ? "None has started, or the records were dropped." : "None is on record.")
      : table([
        ["Attempt", (attempt) => attempt.attempt],
        ["Outcome", (attempt) => badge(attempt.outcome)],
        ...attemptColumns,
        ...(opened.attempts.some(({ granted }) => granted && sizeText(granted)) ? [limitsColumn] : []),
        ["Cause", (attempt) => causeOf(attempt) || "–"],
        ["Output", ({ task, allocation_id: process, task_manager_id: on }) => outputLinks(id, { task: String(task), process, on }), "action"],
      ], [...opened.attempts].reverse()));
}

/**
 * @param {BatchData} data
 * @param {Api.Job} job
 * @param {Route} route
 */
export function tasksCard({ batch, tasks, next }, job, route) {
  const { id, query } = route;
  /** @type {[string, string][]} */
  const options = STATUSES.map((status) => [status, status[0].toUpperCase() + status.slice(1)]);
  return card("Tasks",
    h("div.controls", {}, choice("status", query.get("status") ?? "", [["", "All"], ...options], { cursor: "" })),
    tasks.length === 0 ? empty(query.has("cursor") ? "No more tasks" : "No tasks", "None matches the filter.") : table([
      ["Task", (task) => taskLink(task.index, route)],
      ...(batch.table_format ? [rowColumn] : []),
      ["Status", (task) => badge(taskStatus(task))],
      ["Attempt", (task) => number(task.last_attempt?.attempt ?? task.attempt)],
      // With both the row and the start, the links would be out of view.
      ...newestAttemptColumns.filter(([title]) => !batch.table_format || title !== "Started"),
      ["Cause", taskCause],
      ["Output", (task) => outputLinks(id, { task: String(task.index) }), "action"],
      // The tasks of a gang stop and start together.
      ["", (task) => job.state === "running" && !batch.gang && mayChange(job) && taskAction(id, task, batch), "action"],
    ], tasks),
    pageLinks(route, next));
}

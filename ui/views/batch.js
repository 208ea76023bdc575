// The parts of a job's view that show its batch: progress, failed attempts and tasks.

import { read } from "../api.js";
import { h } from "../dom.js";
import { count, date, duration, number } from "../format.js";
import { href } from "../route.js";
import { badge, card, choice, empty, facts, link, logLink, percent, rowLimit, table } from "../widgets.js";

const TASKS_PER_PAGE = 20;
const STATUSES = /** @type {const} */ (["succeeded", "failed", "cancelled", "running", "waiting"]);

/** @typedef {{batch: Api.Batch, tasks: Api.Task[], next?: string}} BatchData */

/**
 * @param {string} job the job's path
 * @param {URLSearchParams} query
 * @returns {Promise<BatchData>}
 */
export async function loadBatch(job, query) {
  const [batch, status] = [await read(`${job}/batch`), query.get("status")];
  /** @type {Api.Task[]} */
  const tasks = [];
  let next = query.get("cursor") ?? undefined;
  // With a filter, a page can be short or empty although more tasks match.
  do {
    const page = await read(`${job}/batch/tasks`, { limit: String(TASKS_PER_PAGE - tasks.length), ...(status && { status }), ...(next && { cursor: next }) });
    tasks.push(...page.items);
    next = page.next_cursor;
  } while (next && tasks.length < TASKS_PER_PAGE);
  return { batch, tasks, next };
}

/** @param {Api.Progress} progress */
export function progressBar(progress) {
  const values = { "aria-valuenow": progress.succeeded + progress.failed, "aria-valuemax": progress.tasks };
  return h("span.meter.progress", { role: "progressbar", "aria-label": "Tasks with a result", ...values },
    STATUSES.map((status) => h("i", { class: status, style: { width: percent(progress[status], progress.tasks) } })));
}

/** @param {Api.Batch} batch */
export function progressCard(batch) {
  const { launch, submitted_at: submitted, ended_at: ended, expires_at: expires } = batch;
  return card(`${batch.gang ? "Gang" : "Batch"} of ${count(batch.tasks, "task")}`,
    progressBar(batch),
    h("ul.legend.progress", {}, STATUSES.map((status) => batch[status] > 0
      && h("li", {}, h("i.swatch", { class: status }), h("b", {}, number(batch[status])), ` ${status}`))),
    facts([
      ["Process", launch && h("pre", {}, [launch.launcher, ...(launch.args ?? [])].join(" "))],
      ["At a time", batch.parallel < batch.tasks && `at most ${number(batch.parallel)}`],
      ["Retries", batch.retries],
      ["Submitted", date(submitted)],
      ["Ended", ended && `${date(ended)}, after ${duration(Date.parse(ended) - Date.parse(submitted))}`],
      ["Kept until", expires && date(expires)],
    ]));
}

/**
 * @param {Api.Batch} batch
 * @param {Route} route
 */
export function failuresCard({ failures }, route) {
  return failures.length > 0 && card("Latest attempts that did not succeed", table([
    ["Task", (failure) => failure.task],
    ["Attempt", (failure) => failure.attempt],
    ["Ended", (failure) => date(failure.ended_at), "nowrap"],
    ["TaskManager", (failure) => link("fleet", failure.task_manager_id)],
    ["Cause", ({ cause, interrupted }) => [badge(cause, interrupted ? "warn" : "bad"), interrupted && h("small", {}, " uses no retry")]],
    ["Detail", ({ detail, exit }) => [detail, exit?.stderr_tail && h("pre", {}, exit.stderr_tail)]],
    ["Output", (failure) => logLink(route.id, failure, failure.task), "action"],
  ], [...failures].reverse(), rowLimit(route, 5)));
}

/**
 * @param {BatchData} data
 * @param {Route} route
 */
export function tasksCard({ tasks, next }, { id, query }) {
  /** @type {(label: string, cursor: string) => Tree} */
  const pageLink = (label, cursor) => h("a.button", { href: href("jobs", id, { ...Object.fromEntries(query), cursor }) }, label);
  /** @type {[string, string][]} */
  const options = STATUSES.map((status) => [status, status[0].toUpperCase() + status.slice(1)]);
  return card("Tasks",
    h("div.controls", {}, choice("status", query.get("status") ?? "", [["", "All"], ...options], { cursor: "" })),
    tasks.length === 0 ? empty(query.has("cursor") ? "No more tasks" : "No tasks", "None matches the filter.") : table([
      ["Task", (task) => task.index],
      ["Status", (task) => badge(task.status)],
      ["Attempt", (task) => number(task.attempt)],
      ["TaskManager", (task) => (task.task_manager_id ? link("fleet", task.task_manager_id) : "–")],
      ["Cause", (task) => task.cause ?? "–"],
      ["Output", (task) => h("a", { href: href("logs", id, { task: String(task.index) }) }, "Logs"), "action"],
    ], tasks),
    (query.has("cursor") || next) && h("p.more", {}, query.has("cursor") && pageLink("First page", ""), next && pageLink("Next page", next)));
}

// Why the tasks of a batch failed, and how to raise a limit that they have reached.

import { list, mayChange } from "../api.js";
import { h } from "../dom.js";
import { bytes, count, date, number, quoted, withoutCodes } from "../format.js";
import { badge, card, endDetail, link, logLink, more, rowLimit, rowName, taskLink } from "../widgets.js";

/** The server keeps so many failures of a batch. */
const FAILURES_KEPT = 50;
const TASKS_CHECKED_MAX = 250;
const TASKS_SHOWN = 3;
const LINES_COMPARED = 20;

/**
 * The last attempts of the tasks that are failed now. The batch's `failures` also have those that a retry has mended.
 * @param {string} job the job's path
 * @param {Api.Batch} batch
 */
export async function loadFailed(job, batch) {
  const wanted = Math.min(batch.failed, TASKS_CHECKED_MAX);
  /** @type {Api.Task[]} */
  const tasks = wanted > 0 ? await list(`${job}/batch/tasks`, { status: "failed" }, (items) => items.length < wanted) : [];
  return tasks.flatMap((task) => task.last_attempt ?? []);
}

/**
 * The limit that ended an attempt.
 * @param {Api.Attempt} attempt
 */
export function limitText({ out_of_memory: isOutOfMemory, cause, granted }) {
  if (isOutOfMemory) return granted?.memory_bytes ? `the memory limit of ${bytes(granted.memory_bytes)}` : "";
  return cause === "max_duration" && granted?.max_duration ? `the time limit of ${granted.max_duration}` : "";
}

/** @type {Record<string, number>} */
const SECONDS = { d: 86400, h: 3600, m: 60, s: 1, ms: 0.001 };

/** @param {string} text a duration of the API, such as `90m` */
const secondsOf = (text) => [...text.matchAll(/(\d+)(ms|[dhms])/g)].reduce((sum, [, value, unit]) => sum + Number(value) * SECONDS[unit], 0);

/**
 * The options that double the highest limits.
 * @param {Api.Attempt[]} attempts each has reached a limit
 */
function retryOptions(attempts) {
  /** @param {(attempt: Api.Attempt) => number} limitOf */
  const doubled = (limitOf) => Math.ceil(2 * Math.max(...attempts.map(limitOf)));
  const mebibytes = doubled((attempt) => (attempt.out_of_memory ? (attempt.granted?.memory_bytes ?? 0) / 2 ** 20 : 0));
  const seconds = doubled((attempt) => (attempt.out_of_memory ? 0 : secondsOf(attempt.granted?.max_duration ?? "")));
  const unit = ["h", "m"].find((name) => seconds % SECONDS[name] === 0) ?? "s";
  return [
    mebibytes > 0 && `--mem ${mebibytes % 1024 === 0 ? `${mebibytes / 1024}G` : `${mebibytes}M`}`,
    seconds > 0 && `--time ${seconds / SECONDS[unit]}${unit}`,
  ].filter(Boolean).join(" ");
}

/**
 * One command raises both limits, because a retry runs all failed tasks again.
 * @param {import("./batch.js").BatchData} data
 * @param {Api.Job} job
 */
function limitNotice({ batch, failed }, job) {
  const stopped = failed.filter(limitText);
  const prefix = failed.length < batch.failed ? "At least " : "";
  return stopped.length > 0 && h("p.notice.bad", {},
    grouped(stopped, limitText).map((equal) => `${prefix}${count(equal.length, "task")} reached ${limitText(equal[0])}. `),
    mayChange(job) && ["To retry with twice as much: ", h("code", {}, `slotkeeper jobs retry ${quoted(job.job_id)} ${retryOptions(stopped)}`)]);
}

/**
 * @template T
 * @param {T[]} items
 * @param {(item: T) => unknown} keyOf
 * @returns {T[][]}
 */
function grouped(items, keyOf) {
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    groups.set(key, [...groups.get(key) ?? [], item]);
  }
  return [...groups.values()];
}

/**
 * What equal failures share. Working directories, progress bars and the output before a traceback or a kill differ from task to task.
 * @param {Api.FailedAttempt} failure
 */
function signature({ cause, detail, interrupted, exit, allocation_id: id }) {
  const stderr = exit?.out_of_memory ? "" : withoutCodes(exit?.stderr_tail ?? "").trimEnd();
  const lines = stderr.slice(Math.max(0, stderr.lastIndexOf("Traceback (most recent call last):"))).split(/\r?\n/);
  const error = lines.filter((line, index) => !line.includes("\r") || index === lines.length - 1).slice(-LINES_COMPARED);
  return JSON.stringify([cause, detail, interrupted, error]).replaceAll(id, "");
}

/**
 * @param {import("./batch.js").BatchData} data
 * @param {Api.Job} job
 * @param {Route} route
 */
export function failuresCard(data, job, route) {
  const { failures, status } = data.batch;
  const groups = grouped([...failures].reverse(), signature).sort((a, b) => Number(a[0].interrupted) - Number(b[0].interrupted) || b.length - a.length);
  const limit = rowLimit(route, 5);
  const note = failures.length >= FAILURES_KEPT && h("small", {}, `Only the latest ${failures.length} are counted`);
  return groups.length > 0 && card([status === "succeeded" ? "Failures that a retry has mended" : "Failures", note],
    limitNotice(data, job), groups.slice(0, limit).map((equal) => failureGroup(equal, route)), more(limit, groups.length));
}

/**
 * @param {Api.FailedAttempt[]} equal newest first
 * @param {Route} route
 */
function failureGroup(equal, route) {
  const [{ cause, interrupted, detail, exit }] = equal;
  const newest = grouped(equal, (failure) => failure.task).map(([failure]) => failure).sort((a, b) => a.task - b.task);
  const lines = newest.map((failure) => h("p.task", {},
    "Task ", taskLink(failure.task, route), failure.row && [" · ", rowName(failure.row)], " · ", logLink(route.id, failure, failure.task), " ",
    h("small", {}, `attempt ${failure.attempt} on `, link("fleet", failure.task_manager_id), `, ${date(failure.ended_at)}`)));
  const tone = interrupted ? "warn" : "bad";
  return h("div.failure", { class: tone },
    h("p.controls", {}, h("b", {}, count(newest.length, "task"), equal.length > newest.length && `, ${count(equal.length, "attempt")}`),
      badge(exit?.out_of_memory ? "out_of_memory" : cause, tone), interrupted && h("small", {}, "uses no retry")),
    endDetail(detail, exit),
    lines.slice(0, TASKS_SHOWN),
    lines.length > TASKS_SHOWN && h("details", {}, h("summary", {}, `${number(lines.length - TASKS_SHOWN)} more`), lines.slice(TASKS_SHOWN)));
}

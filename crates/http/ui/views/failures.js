// Why the tasks of a batch failed, and how to raise a limit that they have reached.

import { list, mayChange, processPath, rarely, send } from "../api.js";
import { h } from "../dom.js";
import { bytes, count, date, fromBase64, number, quoted, withoutCodes } from "../format.js";
import { badge, card, endDetail, link, logLink, more, rowLimit, rowName, taskLink } from "../widgets.js";

/** The server keeps so many failures of a batch. */
const FAILURES_KEPT = 50;
const TASKS_CHECKED_MAX = 250;
const TASKS_SHOWN = 3;
const LINES_COMPARED = 20;
/** The page reads the standard error of so many failures that the server no longer keeps. */
const ERRORS_READ_MAX = 5;

/**
 * @typedef {object} Group equal failures
 * @property {Api.FailedAttempt[]} equal newest first
 * @property {boolean} isFailed whether their tasks are failed now
 * @property {boolean} isOld whether they are older than the failures that the server keeps
 */

/** @type {ReturnType<typeof rarely<string[]>>} */
const oldErrors = rarely();

/**
 * The tasks that are failed now. The batch's `failures` also have those that a retry has mended.
 * @param {string} job the job's path
 * @param {Api.Batch} batch
 * @returns {Promise<Api.Task[]>}
 */
export async function loadFailed(job, batch) {
  const wanted = Math.min(batch.failed, TASKS_CHECKED_MAX);
  return wanted > 0 ? list(`${job}/batch/tasks`, { status: "failed" }, (items) => items.length < wanted) : [];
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
  const stopped = failed.flatMap((task) => task.last_attempt ?? []).filter(limitText);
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
 * The failures that the server keeps. Those of the tasks that are failed now have groups of their own, if the page knows all such tasks.
 * @param {import("./batch.js").BatchData} data
 * @returns {Group[]}
 */
function keptGroups({ batch, failed }) {
  const indexes = new Set(failed.map((task) => task.index));
  /** @param {Api.FailedAttempt} failure */
  const isFailed = (failure) => failed.length < batch.failed || indexes.has(failure.task);

  return grouped([...batch.failures].reverse(), (failure) => `${isFailed(failure)} ${signature(failure)}`)
    .map((equal) => ({ equal, isFailed: isFailed(equal[0]), isOld: false }));
}

/**
 * The failed tasks whose failures have been pushed out of the server's list by later ones.
 * @param {import("./batch.js").BatchData} data
 * @returns {Group[]}
 */
function oldGroups({ batch, failed }) {
  const kept = new Set(batch.failures.map((failure) => failure.allocation_id));
  const old = failed.flatMap(({ cause: detail, row, last_attempt: last }) => {
    if (!last || kept.has(last.allocation_id)) return [];
    const exit = { code: last.exit_code, out_of_memory: last.out_of_memory };
    return [{ ...last, cause: last.cause ?? "failed", ended_at: last.ended_at ?? last.started_at, detail, exit, row, interrupted: false }];
  });
  return grouped(old, ({ cause, detail }) => `${cause} ${detail}`).map((equal) => ({ equal, isFailed: true, isOld: true }));
}

/**
 * The end of an attempt's standard error, or nothing if no agent and no store has it.
 * @param {string} job
 * @param {Api.FailedAttempt} failure
 */
async function readError(job, { allocation_id, task_manager_id }) {
  const target = processPath(job, { allocation_id, task_manager_id }, "logs", { stderr: "true", tail: String(LINES_COMPARED) });
  try {
    const piece = await (await send(target)).json();
    return new TextDecoder().decode(fromBase64(piece.data));
  } catch {
    return "";
  }
}

/**
 * Gives the first failure of each group its standard error, once that has been read.
 * @param {string} job
 * @param {Group[]} groups
 */
function addErrors(job, groups) {
  const firsts = groups.slice(0, ERRORS_READ_MAX).map(({ equal }) => equal[0]);
  const errors = oldErrors(firsts.map((failure) => failure.allocation_id).join(), () => Promise.all(firsts.map((failure) => readError(job, failure))));
  errors?.forEach((error, index) => Object.assign(firsts[index].exit ?? {}, { stderr_tail: error }));
}

/**
 * @param {import("./batch.js").BatchData} data
 * @param {Api.Job} job
 * @param {Route} route
 */
export function failuresCard(data, job, route) {
  const { failures, status } = data.batch;
  const old = oldGroups(data);
  if (old.length > 0) addErrors(job.job_id, old);

  const groups = [...keptGroups(data), ...old].sort((a, b) =>
    Number(b.isFailed) - Number(a.isFailed) || Number(a.equal[0].interrupted) - Number(b.equal[0].interrupted) || b.equal.length - a.equal.length);
  const limit = rowLimit(route, 5);
  const note = failures.length >= FAILURES_KEPT && h("small", {}, `Only the latest ${failures.length} are counted`, old.length > 0 && ", and the failed tasks");
  return groups.length > 0 && card([status === "succeeded" ? "Failures that a retry has mended" : "Failures", note],
    limitNotice(data, job), groups.slice(0, limit).map((group) => failureGroup(group, route)), more(limit, groups.length));
}

/**
 * @param {Group} group
 * @param {Route} route
 */
function failureGroup({ equal, isFailed, isOld }, route) {
  const [{ task, cause, interrupted, detail, exit }] = equal;
  const newest = grouped(equal, (failure) => failure.task).map(([failure]) => failure).sort((a, b) => a.task - b.task);
  const lines = newest.map((failure) => h("p.task", {},
    "Task ", taskLink(failure.task, route), failure.row && [" · ", rowName(failure.row)], " · ", logLink(route.id, failure, failure.task), " ",
    h("small", {}, `attempt ${failure.attempt} on `, link("fleet", failure.task_manager_id), `, ${date(failure.ended_at)}`)));
  const tone = interrupted || !isFailed ? "warn" : "bad";

  return h("div.failure", { class: tone },
    h("p.controls", {}, h("b", {}, count(newest.length, "task"), equal.length > newest.length && `, ${count(equal.length, "attempt")}`),
      badge(exit?.out_of_memory ? "out_of_memory" : cause, tone),
      interrupted ? h("small", {}, "uses no retry") : !isFailed && h("small", {}, "not failed now"),
      isOld && equal.length > 1 && exit?.stderr_tail && h("small", {}, `with the output of task ${task}`)),
    endDetail(detail, exit),
    lines.slice(0, TASKS_SHOWN),
    lines.length > TASKS_SHOWN && h("details", {}, h("summary", {}, `${number(lines.length - TASKS_SHOWN)} more`), lines.slice(TASKS_SHOWN)));
}

// When the attempts of a batch ran, and when the batch will probably end.

import { list, read } from "../api.js";
import { h } from "../dom.js";
import { count, date, duration, number } from "../format.js";
import { href } from "../route.js";
import { card, percent } from "../widgets.js";

/** So many ended attempts are loaded, and so many running ones. */
const ATTEMPTS_MAX = 1000;
const ROW_PIXELS = 16;
/** More rows share the height of so many, and only the first and the last have a label. */
const LABELLED_ROWS_MAX = 24;
const OUTCOMES = ["succeeded", "failed", "interrupted", "running"];

/** @typedef {{ended: Api.Attempt[], running: Api.Attempt[], hasMoreEnded: boolean}} Timeline */

/**
 * The records are read last, so that an attempt that ends meanwhile is not lost.
 * @param {string} job the job's path
 * @param {Api.Batch} batch
 * @returns {Promise<Timeline>}
 */
export async function loadTimeline(job, batch) {
  const wanted = Math.min(batch.running, ATTEMPTS_MAX);
  /** @type {Api.Task[]} */
  const tasks = wanted > 0 ? await list(`${job}/batch/tasks`, { status: "running" }, (items) => items.length < wanted) : [];
  /** @type {{items: Api.Attempt[], next_cursor?: string}} */
  const { items: ended, next_cursor: next } = await read(`${job}/batch/attempts`, { limit: String(ATTEMPTS_MAX) });
  const known = new Set(ended.map((attempt) => attempt.allocation_id));
  const running = tasks.slice(0, ATTEMPTS_MAX).flatMap(({ last_attempt: last }) => (last && !known.has(last.allocation_id) ? [last] : []));
  return { ended, running, hasMoreEnded: Boolean(next) };
}

/** @param {Api.Attempt} attempt */
const startOf = (attempt) => Date.parse(attempt.started_at);

/** @param {Api.Attempt} attempt */
export const lengthOf = (attempt) => Math.max(0, (attempt.ended_at ? Date.parse(attempt.ended_at) : Date.now()) - startOf(attempt));

/** @param {number[]} values */
const mean = (values) => values.reduce((sum, value) => sum + value, 0) / values.length;

/**
 * Assumes that each task takes the mean time of those that succeeded, and that as many run at a time as now.
 * @param {Api.Batch} batch
 * @param {Timeline} timeline
 */
export function estimate(batch, { ended, running }) {
  const lengths = ended.filter((attempt) => attempt.outcome === "succeeded").map(lengthOf);
  if (batch.ended_at) return null;
  if (batch.waits_for === "hold" && batch.waiting > 0) return "Not known while the batch is held";
  if (lengths.length === 0) return "Not known until a task has succeeded";
  if (running.length === 0 || batch.running === 0) return "Not known while no task runs";
  const usual = mean(lengths);
  const rests = running.map((attempt) => Math.max(0, usual - lengthOf(attempt)));
  const shared = mean(rests) + (batch.waiting * usual) / Math.min(batch.running, batch.parallel);
  // One task cannot be shared among slots.
  const left = Math.max(shared, ...rests, batch.waiting > 0 ? Math.min(...rests) + usual : 0);
  const basis = h("small", {}, ` · from ${count(lengths.length, "task")} with a mean of ${duration(usual)}, and ${number(batch.running)} at a time`);
  return [left > 0 ? `in about ${duration(left)}, at ${date(Date.now() + left)}` : "Overdue: the last tasks take longer than the others", basis];
}

/**
 * One row for each task that has started, and one bar for each attempt.
 * @param {Api.Batch} batch
 * @param {Timeline} timeline
 * @param {Route} route
 */
export function timelineCard(batch, { ended, running, hasMoreEnded }, { id, query }) {
  const attempts = [...ended, ...running];
  if (attempts.length === 0) return null;
  const tasks = [...new Set(attempts.map((attempt) => attempt.task))].sort((a, b) => a - b);
  const rows = new Map(tasks.map((task, row) => [task, row]));
  const start = Math.min(...attempts.map(startOf));
  const span = Math.max(...attempts.map((attempt) => startOf(attempt) + lengthOf(attempt))) - start;
  const isDense = tasks.length > LABELLED_ROWS_MAX;
  const bars = attempts.map((attempt) => h("a", {
    class: attempt.outcome,
    href: href("jobs", id, { ...Object.fromEntries(query), task: String(attempt.task) }),
    title: `Task ${attempt.task}, attempt ${attempt.attempt}: ${attempt.outcome}, ${duration(lengthOf(attempt))} on ${attempt.task_manager_id}`,
    // The table of tasks has the same links for the keyboard.
    tabindex: -1,
    style: {
      left: percent(startOf(attempt) - start, span), width: percent(lengthOf(attempt), span),
      top: percent(rows.get(attempt.task) ?? 0, tasks.length), height: percent(isDense ? 1 : 0.8, tasks.length),
    },
  }));
  const omissions = [
    hasMoreEnded && `Only the first ${count(ended.length, "attempt")} that ended are drawn.`,
    batch.running > ATTEMPTS_MAX && `Only ${number(running.length)} of ${number(batch.running)} running tasks are drawn.`,
  ].filter(Boolean);
  return card(["Timeline", h("small", {}, omissions.join(" "))],
    h("div.timeline.progress", {},
      h("div.y", {}, (isDense ? [tasks[0], tasks.at(-1)] : tasks).map((task) => h("span", {}, `Task ${task}`))),
      h("div.bars", { style: { height: `${ROW_PIXELS * Math.min(tasks.length, LABELLED_ROWS_MAX)}px` } }, bars),
      h("div.x", {}, h("span", {}, date(start)), h("span", {}, `${duration(span)} later`))),
    h("ul.legend.progress", {}, OUTCOMES.filter((outcome) => attempts.some((attempt) => attempt.outcome === outcome))
      .map((outcome) => h("li", {}, h("i.swatch", { class: outcome }), outcome))));
}

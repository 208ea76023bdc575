// Chooses one launched process of a job, for its logs or its files.

import { list, path, read, readFromLeader, send } from "../api.js";
import { h } from "../dom.js";
import { setupCommand } from "../format.js";
import { currentRoute, href, setQuery } from "../route.js";
import { empty, warning } from "../widgets.js";
import { findJobOrRun, mainStage } from "./run.js";

/** @typedef {Api.Processes & {task: string, batch: Api.Batch | null, ended: Api.Attempt[], hasSetup: boolean}} Listing */

/**
 * @param {string} id
 * @param {URLSearchParams} query
 * @returns {Promise<Listing>}
 */
export async function loadProcesses(id, query) {
  const found = await findJobOrRun(id);
  if ("stages" in found) {
    const { job_id: job } = mainStage(found);
    const route = currentRoute();
    if (route.id === id) location.replace(href(route.section, job, Object.fromEntries(query)));
    return loadProcesses(job, query);
  }

  const target = path`/v1/jobs/${id}`;
  /** @type {Api.Batch | null} */
  const batch = found.batch ? await readFromLeader(`${target}/batch`) : null;
  const task = query.get("task") ?? (batch ? String(parseInt(batch.array ?? "0")) : "");
  /** @type {Api.Attempt[]} */
  const ended = batch && task ? await list(`${target}/batch/attempts`, { task }) : [];
  /** @type {Api.Processes} */
  const listing = await (await send(`${target}/processes${task && path`?task=${task}`}`)).json();
  /** @type {(Api.Batch | Api.Requirement)[]} */
  const work = batch ? [batch] : found.state === "running" ? (await read(`${target}/requirements`)).requirements : [];
  const hasSetup = work.some(({ launch }) => setupCommand(launch));
  return { ...listing, items: withUnlisted(listing.items, ended), task, batch, ended, hasSetup };
}

/**
 * Adds the attempts that no agent lists. Otherwise an earlier attempt would pass for the newest.
 * @param {Api.Process[]} listed
 * @param {Api.Attempt[]} ended
 * @returns {Api.Process[]}
 */
function withUnlisted(listed, ended) {
  const known = new Set(listed.map((process) => process.allocation_id));
  const unlisted = ended.filter((attempt) => !known.has(attempt.allocation_id))
    .map(({ task: index, attempt, allocation_id, task_manager_id }) => ({ allocation_id, task_manager_id, task: { index, attempt, batch: true } }));
  return unlisted.length === 0 ? listed : [...listed, ...unlisted].sort((a, b) => (a.task?.attempt ?? 0) - (b.task?.attempt ?? 0));
}

/**
 * The process that the address names. Otherwise a task's newest attempt, or else the process that is shown or the newest.
 * @param {Listing} listing
 * @param {URLSearchParams} query
 * @param {Api.Process} [shown]
 * @returns {Api.Process | undefined}
 */
export function chosen({ items, task }, query, shown) {
  const [id, taskManager] = [query.get("process"), query.get("on")];
  if (id && taskManager) return items.find((process) => process.allocation_id === id) ?? { allocation_id: id, task_manager_id: taskManager };
  return task ? items.filter((process) => process.task).at(-1) : shown ?? items.at(-1);
}

/**
 * The record of a process that has ended without success.
 * @param {Listing} listing
 * @param {Api.Process | undefined} process
 */
export const failureOf = ({ ended }, process) => ended.find(({ allocation_id: id, outcome }) => id === process?.allocation_id && outcome !== "succeeded");

/**
 * @param {Listing} listing
 * @param {Api.Process | undefined} process
 * @param {Route} route
 * @param {"logs" | "files"} other the view of the same process to link to
 */
export function processControls(listing, process, { id, query }, other) {
  const task = query.get("task") ?? (query.has("process") ? "" : listing.task);
  const same = { task, process: process?.allocation_id ?? "", on: process?.task_manager_id ?? "" };
  return [
    listing.batch && taskInput(task, listing.batch),
    process && processSelect(process, listing),
    h("a.button", { href: href(other, id, same) }, other === "logs" ? "Logs" : "Files"),
  ];
}

/**
 * @param {string} task
 * @param {Api.Batch} batch
 */
function taskInput(task, { tasks, array }) {
  /** @param {{target: HTMLInputElement}} event */
  const onchange = ({ target }) => target.reportValidity() && setQuery({ task: String(target.valueAsNumber), process: "", on: "", cursor: "" });
  return h("label", {}, "Task ", h("input", { type: "number", min: 0, max: array ? null : tasks - 1, required: true, value: task, onchange }));
}

/**
 * @param {Api.Process} shown
 * @param {Listing} listing
 */
function processSelect(shown, { items, next_after: more }) {
  const all = items.some((process) => process.allocation_id === shown.allocation_id) ? items : [shown, ...items];
  /** @param {{target: HTMLSelectElement}} event */
  const onchange = ({ target }) => setQuery({ process: target.value, on: all[target.selectedIndex].task_manager_id, cursor: "" });
  /** @param {HTMLSelectElement} select its value can be set only once it has its options */
  const ref = (select) => select.value !== shown.allocation_id && Object.assign(select, { value: shown.allocation_id });
  return h("select", { "aria-label": "Process", onchange, ref },
    all.map(({ allocation_id: id, task_manager_id: taskManager, task, running }) =>
      h("option", { value: id }, task ? `Task ${task.index}, attempt ${task.attempt},` : id, ` on ${taskManager}`, running && " (running)")),
    more !== undefined && h("option", { disabled: true }, "The job's allocations link to further processes"));
}

/** @param {Listing} listing */
export const processWarnings = ({ unreachable, store_unreachable: isStoreAway }) => [
  unreachable.length > 0 && warning(`These agents may have more output, and do not answer: ${unreachable.join(", ")}`),
  isStoreAway && warning("The store may have more output, and does not answer."),
];

/** @type {(title: string, listing: Listing) => Tree} */
export const noProcess = (title, listing) => empty(title, listing.may_start ? "No process has started yet." : "No agent has a process to show.");

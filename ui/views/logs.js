// The live output of one launched process of a job.

import { list, path, read, send } from "../api.js";
import { h } from "../dom.js";
import { bytes } from "../format.js";
import { href, setQuery } from "../route.js";
import { Tail } from "../tail.js";
import { badge, card, choice, empty, heading, link, sentence, warning } from "../widgets.js";

/** @typedef {Api.Processes & {task: string, tasks?: number}} Listing */

/** @type {Tail | null} */
let tail = null;

/** @type {View<Listing>} */
export const logs = {
  reloadsOn: ["task"],
  // Each listing asks the job's agents.
  restMs: 3000,
  pollMs: 15000,
  load: async ({ id, query }) => {
    const target = path`/v1/jobs/${id}`;
    /** @type {Api.Job} */
    const { batch } = await read(target);
    const task = query.get("task") ?? (batch ? "0" : "");
    /** @type {Api.Attempt[]} */
    const ended = batch && task ? await list(`${target}/batch/attempts`, { task }) : [];
    /** @type {Api.Processes} */
    const listing = await (await send(`${target}/processes${task && path`?task=${task}`}`)).json();
    return { ...listing, items: withUnlisted(listing.items, ended), task, tasks: batch?.tasks };
  },
  render: (listing, { id, query }) => {
    const [process, isStderr] = [chosen(listing, query), query.get("stream") === "stderr"];
    if (process?.allocation_id !== tail?.process.allocation_id || isStderr !== tail?.isStderr) open(process ? new Tail(id, process, isStderr) : null);
    return [
      heading(["Logs", tail && badge(tail.state)], [h("a", { href: href("jobs") }, "Jobs"), " · ", link("jobs", id)],
        listing.tasks !== undefined && taskInput(query.get("task") ?? (query.has("process") ? "" : listing.task), listing.tasks),
        process && processSelect(process, listing),
        choice("stream", isStderr ? "stderr" : "", [["", "stdout"], ["stderr", "stderr"]])),
      card(null,
        listing.unreachable.length > 0 && warning(`These agents may have more output, and do not answer: ${listing.unreachable.join(", ")}`),
        tail ? output(tail) : empty("No output", listing.may_start ? "No process has started yet." : "No agent has a process to show.")),
    ];
  },
  leave: () => open(null),
};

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

/** @param {Tail | null} next */
function open(next) {
  tail?.close();
  tail = next;
  tail?.follow(() => {
    const log = document.getElementById("log");
    const wasAtEnd = log && log.scrollHeight - log.scrollTop - log.clientHeight < 20;
    dispatchEvent(new Event("redraw"));
    if (wasAtEnd) log.scrollTop = log.scrollHeight;
  });
}

/**
 * The process that the address names. Otherwise a task's newest attempt, or the newest process when the view was opened.
 * @param {Listing} listing
 * @param {URLSearchParams} query
 * @returns {Api.Process | undefined}
 */
function chosen({ items, task }, query) {
  const [id, taskManager] = [query.get("process"), query.get("on")];
  if (id && taskManager) return { allocation_id: id, task_manager_id: taskManager };
  return task ? items.filter((process) => process.task).at(-1) : tail?.process ?? items.at(-1);
}

/**
 * @param {string} task
 * @param {number} tasks
 */
function taskInput(task, tasks) {
  /** @param {{target: HTMLInputElement}} event */
  const onchange = ({ target }) => target.reportValidity() && setQuery({ task: String(target.valueAsNumber), process: "", on: "" });
  return h("label", {}, "Task ", h("input", { type: "number", min: 0, max: tasks - 1, required: true, value: task, onchange }));
}

/**
 * @param {Api.Process} shown
 * @param {Listing} listing
 */
function processSelect(shown, { items, next_after: more }) {
  const all = items.some((process) => process.allocation_id === shown.allocation_id) ? items : [shown, ...items];
  /** @param {{target: HTMLSelectElement}} event */
  const onchange = ({ target }) => setQuery({ process: target.value, on: all[target.selectedIndex].task_manager_id });
  /** @param {HTMLSelectElement} select its value can be set only once it has its options */
  const ref = (select) => select.value !== shown.allocation_id && Object.assign(select, { value: shown.allocation_id });
  return h("select", { "aria-label": "Process", onchange, ref },
    all.map(({ allocation_id: id, task_manager_id: taskManager, task, running }) =>
      h("option", { value: id }, task ? `Task ${task.index}, attempt ${task.attempt},` : id, ` on ${taskManager}`, running && " (running)")),
    more !== undefined && h("option", { disabled: true }, "The job's allocations link to further processes"));
}

/** @param {Tail} shown */
function output({ error, isCut, pieces, state, process, isStderr, removedBytes, last }) {
  const [stream, other] = isStderr ? ["stderr", "stdout"] : ["stdout", "stderr"];
  const gaps = [
    removedBytes > 0 && `Rotation has removed ${bytes(removedBytes)} of ${stream}, or a file of it was deleted.`,
    last?.lost && `${bytes(last.lost.bytes)} of ${stream} could not be written, as on a full disk. The first gap is at byte ${last.lost.first_offset}.`,
    last?.file_missing && `The file of ${stream} is missing: no process has started, or it was deleted.`,
  ].filter(Boolean);
  const command = `slotkeeper logs ${process.allocation_id}${isStderr ? " --stderr" : ""}`;
  return [
    error !== "" && h("p.notice", { class: state === "retrying" ? "warn" : "bad", role: "alert" }, sentence(error)),
    gaps.map((gap) => warning(gap)),
    isCut && h("small", {}, "Earlier output is left out here. ", h("code", {}, command), " shows all that the agent has."),
    state === "ended" && last?.size === 0 && gaps.length === 0 && h("small", {}, `The process wrote nothing to ${stream}.`),
    pieces.length === 0 && last?.other_stream_has_output && h("small", {}, `There is output in ${other}.`),
    h("pre", { id: "log", role: "log", "aria-label": "Output", tabindex: 0 }, pieces),
  ];
}

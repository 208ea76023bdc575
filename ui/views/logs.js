// The live output of one launched process of a job.

import { path, read, send } from "../api.js";
import { h } from "../dom.js";
import { href, setQuery } from "../route.js";
import { Tail } from "../tail.js";
import { badge, card, choice, empty, heading, link, sentence } from "../widgets.js";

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
    const listing = await (await send(`${target}/processes${task && path`?task=${task}`}`)).json();
    return { ...listing, task, tasks: batch?.tasks };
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
        listing.unreachable.length > 0 && h("p.notice.warn", {}, `These agents may have more output, and do not answer: ${listing.unreachable.join(", ")}`),
        tail ? output(tail) : empty("No output", listing.may_start ? "No process has started yet." : "No agent has a process to show.")),
    ];
  },
  leave: () => open(null),
};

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
function output({ error, isCut, pieces, state, process, isStderr }) {
  const command = `slotkeeper logs ${process.allocation_id}${isStderr ? " --stderr" : ""}`;
  return [
    error !== "" && h("p.notice", { class: state === "retrying" ? "warn" : "bad", role: "alert" }, sentence(error)),
    isCut && h("small", {}, "Earlier output is left out here. ", h("code", {}, command), " shows all that the agent has."),
    state === "ended" && pieces.length === 0 && h("small", {}, `The process wrote nothing to ${isStderr ? "stderr" : "stdout"}.`),
    h("pre", { id: "log", role: "log", "aria-label": "Output", tabindex: 0 }, pieces),
  ];
}

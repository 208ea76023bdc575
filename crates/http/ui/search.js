// The search dialog: goes to a job, run, TaskManager, queue, pool, schedule or allocation by name.

import { mayOpen, path, read } from "./api.js";
import { byId, h, render } from "./dom.js";
import { href } from "./route.js";
import { findRun } from "./views/run.js";

const RESULTS_MAX = 8;
const TYPING_MS = 150;
const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

/** @typedef {{kind: string, name: string, target: string}} Result */

/** @type {[string, string, string, string, (name: string) => string][]} the kind, its section, its list, the member with the name, and the link */
const SOURCES = [
  ["Job", "jobs", "/v1/jobs", "job_id", (name) => href("jobs", name)],
  ["TaskManager", "fleet", "/v1/task-managers", "task_manager_id", (name) => href("fleet", name)],
  ["Queue", "queues", "/v1/queues", "name", (name) => href("queues", "", { q: name })],
  ["Pool", "pools", "/v1/pools", "name", (name) => href("pools", "", { q: name })],
  ["Schedule", "schedules", "/v1/schedules", "name", (name) => href("schedules", name)],
];

const dialog = /** @type {HTMLDialogElement} */ (byId("search"));
let state = { known: /** @type {Result[]} */ ([]), text: "", selected: 0 };

export function openSearch() {
  const opened = { known: /** @type {Result[]} */ ([]), text: "", selected: 0 };
  state = opened;
  show();
  dialog.showModal();
  // One page of each list. In a larger cluster, the last two results lead to filters that cover the rest.
  for (const [kind, section, target, member, linkTo] of SOURCES) {
    if (!mayOpen(section)) continue;
    read(target, kind === "Job" ? { limit: "1000", ended: "false" } : { limit: "1000" }).then((page) => {
      for (const item of page.items) opened.known.push({ kind, name: item[member], target: linkTo(item[member]) });
      show();
    }, () => null);
  }
}

/** @returns {Result[]} */
function results() {
  const text = state.text.trim();
  const wanted = text.toLowerCase();
  const matching = state.known.filter(({ name }) => name.toLowerCase().includes(wanted));
  // A job can be known both from the list and by its id.
  const found = [...new Map(matching.map((result) => [result.target, result])).values()];
  const best = wanted ? found.sort((a, b) => a.name.length - b.name.length) : found;
  const filters = ["fleet", "jobs"].filter(mayOpen).map((section) =>
    ({ kind: `Filter ${section}`, name: text, target: href(section, "", { q: text, show: section === "jobs" ? "all" : "" }) }));
  return [...best.slice(0, RESULTS_MAX), ...(text ? filters : [])];
}

/** @param {{target: HTMLInputElement}} event */
async function oninput({ target }) {
  Object.assign(state, { text: target.value, selected: 0 });
  show();
  const id = state.text.trim();
  setTimeout(() => id === state.text.trim() && findById(id), TYPING_MS);
  if (!UUID.test(id) || state.known.some(({ name }) => name === id)) return;
  const allocation = await read(path`/v1/allocations/${id}`).catch(() => null);
  if (allocation) state.known.push({ kind: "Allocation", name: id, target: href("jobs", allocation.job_id, { q: id }) });
  show();
}

/**
 * Ended jobs are too many to list, and runs have no list, so only a whole id finds them.
 * @param {string} id
 */
async function findById(id) {
  const { known } = state;
  if (!id || known.some(({ target }) => target === href("jobs", id))) return;

  const [job, run] = await Promise.all([read(path`/v1/jobs/${id}`).catch(() => null), findRun(id).catch(() => null)]);
  if (job?.job_id === id || run?.pipeline_id === id) known.push({ kind: run ? "Run" : "Job", name: id, target: href("jobs", id) });
  show();
}

/** The user can press Enter after pasting an id, before the search has asked for that id. */
async function openSelected() {
  const text = state.text.trim();
  if (state.selected === 0 && !state.known.some(({ name }) => name === text)) await findById(text);
  if (!dialog.open || text !== state.text.trim()) return;

  const found = results();
  dialog.close();
  location.hash = (found[state.selected] ?? found[0]).target;
}

/** @param {KeyboardEvent} event */
function onkeydown(event) {
  const found = results();
  if (!["ArrowDown", "ArrowUp", "Enter"].includes(event.key) || found.length === 0) return;
  event.preventDefault();
  if (event.key === "Enter") {
    openSelected();
  } else {
    state.selected = (state.selected + (event.key === "ArrowDown" ? 1 : found.length - 1)) % found.length;
    show();
  }
}

function show() {
  const options = results().map(({ kind, name, target }, index) =>
    h("a", {
      id: `result-${index}`, role: "option", "aria-selected": String(index === state.selected),
      href: target, tabindex: -1, onclick: () => dialog.close(),
    }, h("span", {}, name), h("small", {}, kind)));
  render(dialog,
    h("input", {
      role: "combobox", "aria-label": "Search", "aria-controls": "results", "aria-expanded": "true", "aria-activedescendant": `result-${state.selected}`,
      placeholder: mayOpen("fleet") ? "Job, run, TaskManager, queue, pool, schedule or allocation id" : "Job, run, queue, schedule or allocation id",
      maxlength: 256, value: state.text, oninput, onkeydown,
    }),
    h("div", { id: "results", role: "listbox" }, options),
    h("footer", {},
      h("span", {}, h("kbd", {}, "↑↓"), " choose ", h("kbd", {}, "Enter"), " open ", h("kbd", {}, "Esc"), " close"),
      h("button", { onclick: () => dialog.close() }, "Close")));
}

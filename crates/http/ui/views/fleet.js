// All TaskManagers and their slots, coloured by job or queue.

import { list } from "../api.js";
import { h } from "../dom.js";
import { bytes, compareNames, count, number, plain } from "../format.js";
import { CARD_SLOTS_MAX, assignColours, colourOf, fleetMap, slotGrid } from "../grid.js";
import { status } from "../history.js";
import { href, matcher, setQuery } from "../route.js";
import { badge, card, choice, empty, filter, heading, more, rowLimit } from "../widgets.js";
import { healthOf } from "./task-manager.js";

/** Cards in the first view. A larger fleet also gets the map. */
const CARDS = 60;
/** Agents set these labels for placement. A TaskManager's own view shows them. */
const INTERNAL_LABELS = ["command.agent", "command.size", "flink.agent", "gpu.restricted"];

/** @typedef {{taskManagers: Api.TaskManager[], queues: Map<string, string> | null, isComplete: boolean}} Fleet */

/** @type {View<Fleet>} */
export const fleet = {
  reloadsOn: ["colour"],
  load: async (route, onPartial) => {
    const queues = route.query.get("colour") === "queue" ? await queuesByJob() : null;
    const taskManagers = await list("/v1/task-managers", {}, (first) => onPartial({ taskManagers: sorted(first), queues, isComplete: false }));
    return { taskManagers: sorted(taskManagers), queues, isComplete: true };
  },
  render: ({ taskManagers, queues, isComplete }, route) => {
    /** @param {Api.Allocation} allocation */
    const holderOf = ({ job_id: job }) => queues?.get(job) ?? job;
    const matches = matcher(route);
    const found = route.query.get("q") ? taskManagers.filter((taskManager) => matches(searchText(taskManager, holderOf))) : taskManagers;
    const holders = found.flatMap(({ allocations }) => allocations.map(holderOf));
    const largest = assignColours(holders);
    const slots = found.reduce((sum, { state, slots_total: total }) => sum + (state === "lost" ? 0 : total), 0);
    const expected = isComplete ? found.length : Math.max(found.length, status.overview?.task_managers.total ?? 0);
    const [limit, hasMap] = [rowLimit(route, CARDS), found.length > CARDS];
    const advice = taskManagers.length > 0 ? "None matches the filter." : ["Start one with ", h("code", {}, "slotkeeper agent"), "."];
    return [
      heading("Fleet", [`${count(found.length, "TaskManager")} · ${number(holders.length)} of ${count(slots, "slot")} held`, !isComplete && " · loading…"],
        filter(route, "Filter by name, label, state or job"),
        choice("colour", route.query.get("colour") ?? "", [["", "By job"], ["queue", "By queue"]])),
      found.length === 0 ? card(null, empty("No TaskManagers", advice)) : legend(largest, holders.length, hasMap),
      hasMap && card(null, fleetMap(found, expected, holderOf)),
      h("div.fleet", {}, found.slice(0, limit).map((taskManager) => taskManagerCard(taskManager, holderOf))),
      more(limit, found.length),
    ];
  },
};

/** @param {Api.TaskManager[]} taskManagers */
const sorted = (taskManagers) => [...taskManagers].sort((a, b) => compareNames(a.task_manager_id, b.task_manager_id));

async function queuesByJob() {
  /** @type {Api.Job[]} */
  const jobs = await list("/v1/jobs", { ended: "false" });
  return new Map(jobs.map((job) => [job.job_id, job.queue]));
}

/**
 * @param {Api.TaskManager} taskManager
 * @param {(allocation: Api.Allocation) => string} holderOf
 */
function searchText(taskManager, holderOf) {
  const { task_manager_id: id, state, address, labels, allocations } = taskManager;
  return [id, state, healthOf(taskManager), address, ...Object.entries(labels).map((label) => label.join("=")), ...allocations.map(holderOf)].join(" ");
}

/**
 * @param {[string, number][]} largest
 * @param {number} held
 * @param {boolean} hasMap
 */
function legend(largest, held, hasMap) {
  const others = largest.reduce((rest, [, slots]) => rest - slots, held);
  /** @type {(colour: string, label: string, slots?: number) => Child} */
  const entry = (colour, label, slots) => [h("i.swatch", { class: colour }), label, slots !== undefined && h("b", {}, number(slots))];
  return h("ul.legend", {},
    largest.map(([name, slots]) => h("li", {}, h("button", { onclick: () => setQuery({ q: `"${name}"` }) }, entry(colourOf(name), name, slots)))),
    others > 0 && h("li", {}, entry("other", "others", others)),
    h("li", {}, entry("free", "free")),
    h("li", {}, entry("unavailable", "unavailable")),
    hasMap && [h("li", {}, entry("closed", "takes no new work")), h("li", {}, entry("lost", "lost"))]);
}

/**
 * @param {Api.TaskManager} taskManager
 * @param {(allocation: Api.Allocation) => string} holderOf
 */
function taskManagerCard(taskManager, holderOf) {
  const { task_manager_id: id, state, problem, labels, allocations, slots_total: total } = taskManager;
  const ownLabels = Object.entries(labels).filter(([name]) => !INTERNAL_LABELS.includes(name)).map((label) => label.join("=")).join(" · ");
  const condition = state === "active" ? healthOf(taskManager) : state;
  return h("a.machine", { href: href("fleet", id), class: state },
    h("span.name", {}, h("b", {}, id), condition === "healthy" ? h("small", {}, `${allocations.length}/${total}`) : badge(condition)),
    slotGrid(taskManager, holderOf, CARD_SLOTS_MAX),
    problem && h("span.problem", { title: plain(problem) }, plain(problem)),
    h("span.about", {}, resourceLines(taskManager).map((line) => h("small", {}, line)), h("small", {}, ownLabels)));
}

/** @param {Api.TaskManager} taskManager */
function resourceLines({ total_profile: total, free_profile: free, devices = [] }) {
  const gpus = devices.filter(({ kind }) => kind === "gpu");
  const freeGpus = gpus.length > 0 ? gpus.reduce((sum, gpu) => sum + gpu.free, 0) : free.extended_resources?.gpu;
  /** @type {(name: string, text: (value: number) => string, all?: number, rest?: number) => string[]} */
  const line = (name, text, all = 0, rest = 0) => (all > 0 ? [`${name}: ${text(all - rest)} of ${text(all)}`] : []);
  return [
    ...line("Cores", number, total.cpu_cores, free.cpu_cores),
    ...line("Memory", bytes, total.task_heap_memory, free.task_heap_memory),
    ...line("GPUs", number, gpus.length || total.extended_resources?.gpu, freeGpus),
  ];
}

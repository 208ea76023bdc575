// The cluster at a glance: resources, counts, plots, members and the latest events. A tenant gets its own jobs in place of the servers.

import { list, mayOpen, ownerOf, read, session } from "../api.js";
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { bytes, count, number } from "../format.js";
import { currentJobs, sampleCapacity, status } from "../history.js";
import { stream } from "../live.js";
import { href } from "../route.js";
import { badge, card, empty, heading, meter, table, tile } from "../widgets.js";
import { eventTable } from "./events.js";
import { created, jobColumns } from "./jobs.js";
import { pastUseCard } from "./usage.js";

const OWN_JOBS_MAX = 10;

/** @type {[Resource, string, (value: number) => string][]} */
const RESOURCES = [["cores", "Cores", number], ["memory", "Memory", bytes], ["gpus", "GPUs", number]];

/** @typedef {{capacity?: Capacity | null, days?: Api.Usage | null}} Use */

/** @type {View<(Api.Cluster | {name: string, jobs: Api.Job[]}) & Use>} */
export const cluster = {
  // The members hash their state for this answer, so it is asked for rarely.
  restMs: 10000,
  pollMs: 10000,
  showsStatus: true,
  load: async (_, onPartial) => {
    const { identity } = session;
    const first = identity?.role === "tenant"
      ? { name: ownerOf(identity), jobs: await list("/v1/jobs", { state: "running", since: "1d" }) }
      : await read("/v1/cluster");
    if (!mayOpen("usage")) return first;

    // A cluster has no record of use until its upgrade is finalized.
    const days = await read("/v1/usage", { since: "7d", by: "day" }).catch(() => null);
    return { ...first, days, capacity: await sampleCapacity(() => onPartial({ ...first, days })) };
  },
  render: (data) => [
    "jobs" in data ? forTenant(data.name, data.jobs, data) : forOperator(data),
    mayOpen("events") && card(["Latest events", h("a", { href: href("events") }, "All events")], eventTable(stream.events.slice(0, 6))),
  ],
};

/** @param {Capacity} capacity */
const hasResources = (capacity) => Object.values(capacity).some(({ total }) => total > 0);

/** @type {(section: string, query?: Record<string, string>) => string | undefined} */
const permittedHref = (section, query) => (mayOpen(section) ? href(section, "", query) : undefined);

const slotChart = () => chart("Slots", "% of all slots", status.samples, [["allocated", "Held"], ["pending", "Missing"]], 100);

/**
 * @param {Capacity} capacity
 * @param {Api.Job[]} [jobs] those of a tenant's queues; their memory is shown if the server does not tell what is free
 */
function resourceTiles(capacity, jobs = []) {
  return hasResources(capacity) && h("div.tiles", { id: "resources" }, RESOURCES.map(([resource, label, text]) => {
    const { total, held, free } = capacity[resource];
    if (total === 0) return tile(label, "–", "none offered");
    if (Number.isNaN(held)) {
      const own = jobs.reduce((sum, { used }) => sum + (used.task_heap_memory ?? 0), 0);
      return tile(label, [text(total), h("span", {}, " in all")], `${text(own)} held in your queues`);
    }

    // Amounts have three decimals, so a smaller rest is an error of rounding.
    const unavailable = Number((total - held - free).toFixed(3));
    const note = [`${text(held)} of ${text(total)} held`, unavailable > 0 && ` · ${text(unavailable)} unavailable`, meter(held, total)];
    return tile(label, [text(free), h("span", {}, " free")], note, permittedHref("fleet"));
  }));
}

/**
 * @param {Use} use
 * @param {Tree} [substitute] shown in place of the utilisation of machines that offer only slots
 */
function useCharts({ capacity, days }, substitute) {
  const utilisation = chart("Utilisation", "% held", status.utilisation, RESOURCES.map(([resource, label]) => [resource, label]), 100);
  return (capacity || days) && h("div.charts", {}, capacity && (hasResources(capacity) ? utilisation : substitute), days && pastUseCard(days));
}

/** @param {Api.Cluster & Use} cluster */
function forOperator({ cluster_id: id, leader_id: leader, term, feature_level: level, members, capacity, days }) {
  return [
    heading("Cluster", [leader === null ? "No leader" : `Node ${leader} leads`, ` · term ${term} · feature level ${level} · `, h("code", {}, id)]),
    capacity && resourceTiles(capacity),
    h("div.tiles", {}, status.overview && tiles(status.overview)),
    useCharts({ capacity, days }),
    h("div.charts", {},
      slotChart(),
      chart("Rate", "per second", status.samples, [["changes", "Changes"], ["requests", "Requests here"]]),
      chart("Latency", "ms", status.samples, [["read", "Read"], ["commit", "Commit"], ["sync", "Sync"]])),
    card("Members", memberTable(members)),
  ];
}

/**
 * @param {string} name the owner of the token's jobs
 * @param {Api.Job[]} jobs those of the tenant's queues that are current, or whose batch has ended in the last day
 * @param {Use} use
 */
function forTenant(name, jobs, use) {
  /** @param {(job: Api.Job) => number} amount */
  const sum = (amount) => number(jobs.reduce((total, job) => total + amount(job), 0));
  const [note, own] = ["in your queues", jobs.filter((job) => job.owner === name).sort((a, b) => created(b) - created(a))];
  return [
    heading("Cluster", `As ${name} sees it`),
    use.capacity && resourceTiles(use.capacity, jobs),
    h("div.tiles", {},
      tile("Slots held", sum((job) => job.slots_allocated), note, href("queues")),
      tile("Current jobs", sum(({ batch }) => Number(!batch || ["waiting", "running"].includes(batch.status))), note, href("jobs")),
      tile("Failed batches", sum(({ batch }) => Number(batch?.status === "failed")), "in the last day", href("jobs", "", { show: "failed" })),
      tile("Missing slots", sum((job) => job.slots_pending), note, href("jobs", "", { show: "waiting" }))),
    card(["My newest jobs", h("a", { href: href("jobs", "", { owner: name, show: "all" }) }, "All my jobs")],
      own.length === 0 ? empty("No jobs in the last day", "Submit one with ", h("code", {}, "slotkeeper submit"), ".")
        : table(jobColumns(), own.slice(0, OWN_JOBS_MAX))),
    useCharts(use, slotChart()),
  ];
}

/** @param {Api.Overview} overview */
function tiles(overview) {
  const { task_managers: taskManagers, slots_total: total, slots_allocated: held, batches_ended: ended = 0 } = overview;
  const states = Object.entries(taskManagers).filter(([state, amount]) => state !== "total" && amount > 0);
  const byState = states.map(([state, amount]) => `${number(amount)} ${state}`).join(" · ");
  return [
    tile("Slots held", [number(held), h("span", {}, ` of ${number(total)}`)], meter(held, total), permittedHref("fleet")),
    tile("TaskManagers", number(taskManagers.total), byState || "none registered", permittedHref("fleet")),
    tile("Current jobs", number(currentJobs(overview)), `${number(overview.jobs_finished + ended)} ended`, permittedHref("jobs")),
    tile("Failed batches", number(overview.batches_failed), `of ${number(ended)} ended and kept`, permittedHref("jobs", { show: "failed" })),
    tile("Missing slots", number(overview.pending_slots), `in ${count(overview.pending_requirements, "requirement")}`,
      permittedHref("jobs", { show: "waiting" })),
  ];
}

/** @param {Api.Member[]} members */
function memberTable(members) {
  return table([
    ["Node", (member) => [h("b", {}, member.node_id), String(member.node_id) === status.node && h("small", {}, " serves this page")]],
    ["State", (member) => badge(member.state)],
    ["Role", (member) => member.role],
    ["API address", (member) => h("code", {}, member.api_addr)],
    ["Release", (member) => member.release ?? "–"],
    ["Applied entry", (member) => number(member.applied_index), "number"],
    ["Lag", (member) => number(member.lag), "number"],
  ], members);
}

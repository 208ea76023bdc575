// The cluster at a glance: servers, resources, counts, plots and the latest events. A tenant gets its own jobs in place of the servers.

import { list, mayOpen, ownerOf, session } from "../api.js";
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { countVoters, servers } from "../failover.js";
import { bytes, count, date, fineDuration, number } from "../format.js";
import { sampleCapacity, status } from "../history.js";
import { stream } from "../live.js";
import { href } from "../route.js";
import { badge, card, empty, fittedTable, heading, meter, tile } from "../widgets.js";
import { eventTable } from "./events.js";
import { created, jobColumns } from "./jobs.js";

const OWN_JOBS_MAX = 10;

/** @type {[Resource, string, (value: number) => string][]} */
const RESOURCES = [["cores", "Cores", number], ["memory", "Memory", bytes], ["gpus", "GPUs", number]];

/** @typedef {{name: string, jobs: Api.Job[], queues: Api.Queue[]}} Tenant `name` is the owner of the token's jobs */

/** @type {View<{tenant?: Tenant, capacity?: Capacity | null}>} */
export const cluster = {
  // The capacity needs a list of the whole fleet, so it is asked for rarely.
  restMs: 10000,
  pollMs: 10000,
  showsStatus: true,
  load: async (_, onPartial) => {
    const { identity } = session;
    const first = identity?.role === "tenant" ? { tenant: await loadTenant(ownerOf(identity)) } : {};
    // The servers show at once, and also if no other read succeeds.
    onPartial(first);
    return mayOpen("usage") ? { ...first, capacity: await sampleCapacity(() => onPartial(first)) } : first;
  },
  render: ({ tenant, capacity }) => [
    tenant ? forTenant(tenant, capacity) : forOperator(capacity),
    mayOpen("events") && card(["Latest events", h("a", { href: href("events") }, "All events")], eventTable(stream.events.slice(0, 6))),
  ],
};

/**
 * The jobs are those of the tenant's queues that are current, or whose batch has ended in the last day.
 * @param {string} name
 * @returns {Promise<Tenant>}
 */
async function loadTenant(name) {
  const [jobs, queues] = await Promise.all([list("/v1/jobs", { state: "running", since: "1d" }), list("/v1/queues")]);
  return { name, jobs, queues };
}

/** @param {Capacity} capacity */
const hasResources = (capacity) => Object.values(capacity).some(({ total }) => total > 0);

/** @type {(section: string, query?: Record<string, string>) => string | undefined} */
const permittedHref = (section, query) => (mayOpen(section) ? href(section, "", query) : undefined);

/**
 * @param {string} label
 * @param {Supply} supply
 * @param {(value: number) => string} text
 */
function supplyTile(label, { total, held, free, unavailable }, text) {
  const note = [`${text(held)} of ${text(total)} held`, unavailable > 0 && ` · ${text(unavailable)} unavailable`, meter(held, total)];
  return tile(label, [text(free), h("span", {}, " free")], note, permittedHref("fleet"));
}

/** @param {Capacity} capacity */
function resourceTiles(capacity) {
  return hasResources(capacity) && h("div.tiles", { id: "resources" }, RESOURCES.map(([resource, label, text]) =>
    (capacity[resource].total === 0 ? tile(label, "–", "none offered") : supplyTile(label, capacity[resource], text))));
}

/** @param {Capacity | null} [capacity] */
const utilisation = (capacity) => capacity && hasResources(capacity)
  && chart("Utilisation", "% held", status.utilisation, RESOURCES.map(([resource, label]) => [resource, label]), 100);

/** @param {Capacity | null} [capacity] */
function forOperator(capacity) {
  return [
    h("section", { id: "servers" }, servers.cluster && servers.contact !== "unreachable" ? serverSection(servers.cluster) : heading("Cluster", null)),
    capacity && resourceTiles(capacity),
    h("div.tiles", {}, status.overview && tiles(status.overview)),
    h("div.charts", {},
      utilisation(capacity),
      chart("Rate", "per second", status.samples, [["changes", "Changes"], ["requests", "Requests here"]]),
      chart("Latency", "ms", status.samples, [["read", "Read"], ["commit", "Commit"], ["sync", "Sync"]])),
  ];
}

/** @param {Api.Cluster} shown */
function serverSection(shown) {
  const { cluster_id: id, leader_id: leader, term, feature_level: level, members, last_failover: change } = shown;
  const { up, total, needed } = countVoters(shown);
  const tone = up === total ? "good" : up < needed ? "bad" : "warn";
  return [
    heading([leader === null ? "No leader" : `Server ${leader} leads`, badge(`${up} of ${total} up`, tone)],
      [`Term ${term} · feature level ${level}`, id && [" · ", h("code", {}, id)]]),
    h("div.servers", {}, members.map(serverCard)),
    change && h("p", { id: "failover" }, h("b", {}, "Last change of leader: "),
      `server ${change.previous_leader_id} to server ${change.leader_id} in `,
      h("b", {}, change.duration_ms < 1000 ? `${change.duration_ms} ms` : fineDuration(change.duration_ms)), ", ", h("time", {}, date(change.at))),
  ];
}

/** @param {Api.Member} member */
function serverCard({ node_id: id, state, role, api_addr: address, release, lag, applied_index: applied }) {
  const progress = applied === null ? "No answer" : ["Lag ", h("b", {}, number(lag)), ` · applied entry ${number(applied)}`];
  return h("div.server", { class: state },
    h("h2", {}, `Server ${id}`, badge(state)),
    h("p", {}, progress, role !== "voter" && " · no vote"),
    h("small", {}, h("code", {}, address), release && ` · ${release}`, id === servers.own?.node_id && " · serves this page"));
}

/**
 * @param {Tenant} tenant
 * @param {Capacity | null} [capacity]
 */
function forTenant({ name, jobs, queues }, capacity) {
  // The figures of a queue include those of its children.
  const topQueues = queues.filter(({ parent }) => !queues.some((queue) => queue.name === parent));
  /** @param {(queue: Api.Queue) => number} amount */
  const sum = (amount) => number(topQueues.reduce((total, queue) => total + amount(queue), 0));
  const failed = jobs.filter(({ batch }) => batch?.status === "failed");
  const [note, own] = ["in your queues", jobs.filter((job) => job.owner === name).sort((a, b) => created(b) - created(a))];
  return [
    heading("Cluster", `As ${name} sees it`),
    capacity && resourceTiles(capacity),
    h("div.tiles", {},
      tile("Slots held", sum((queue) => queue.used.slots ?? 0), note, href("queues")),
      tile("Current jobs", sum((queue) => queue.jobs_active), note, href("jobs")),
      tile("Failed batches", number(failed.length), "in the last day", href("jobs", "", { show: "failed" })),
      tile("Missing slots", sum((queue) => queue.pending), note, href("jobs", "", { show: "waiting" }))),
    card(["My newest jobs", h("a", { href: href("jobs", "", { owner: name, show: "all" }) }, "All my jobs")],
      own.length === 0 ? empty("No jobs in the last day", "Submit one with ", h("code", {}, "slotkeeper submit"), ".")
        : fittedTable(jobColumns(), own.slice(0, OWN_JOBS_MAX))),
    utilisation(capacity),
  ];
}

/** @param {Api.Overview} overview */
function tiles(overview) {
  const { task_managers: taskManagers, slots_total: total, slots_allocated: held, slots_free: free, slots_unavailable: unavailable } = overview;
  const states = Object.entries(taskManagers).filter(([state, amount]) => state !== "total" && amount > 0);
  const byState = states.map(([state, amount]) => `${number(amount)}\u00a0${state}`).join(" · ");
  return [
    supplyTile("Slots", { total, held, free, unavailable }, number),
    tile("TaskManagers", number(taskManagers.total), byState || "none registered", permittedHref("fleet")),
    tile("Current jobs", number(overview.jobs_active), `${number(overview.jobs_ended)} ended`, permittedHref("jobs")),
    tile("Failed batches", number(overview.batches_failed), `of ${number(overview.batches_ended)} ended and kept`, permittedHref("jobs", { show: "failed" })),
    tile("Missing slots", number(overview.pending_slots), `in ${count(overview.jobs_waiting, "job")}`,
      permittedHref("jobs", { show: "waiting" })),
  ];
}

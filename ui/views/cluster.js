// The cluster at a glance: counts, plots, members and the latest events. A tenant gets its own jobs in place of the servers.

import { identify, list, ownerOf, read } from "../api.js";
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { count, number } from "../format.js";
import { currentJobs, status } from "../history.js";
import { stream } from "../live.js";
import { href } from "../route.js";
import { badge, card, empty, heading, meter, table, tile } from "../widgets.js";
import { eventTable } from "./events.js";
import { created, jobColumns } from "./jobs.js";

const OWN_JOBS_MAX = 10;

/** @type {View<Api.Cluster | {name: string, jobs: Api.Job[]}>} */
export const cluster = {
  // The members hash their state for this answer, so it is asked for rarely.
  restMs: 10000,
  pollMs: 10000,
  showsStatus: true,
  load: async () => {
    const identity = await identify();
    if (identity?.role !== "tenant") return read("/v1/cluster");
    return { name: ownerOf(identity), jobs: await list("/v1/jobs", { state: "running", since: "1d" }) };
  },
  render: (data) => [
    "jobs" in data ? forTenant(data.name, data.jobs) : forOperator(data),
    card(["Latest events", h("a", { href: href("events") }, "All events")], eventTable(stream.events.slice(0, 6))),
  ],
};

const utilisation = () => chart("Utilisation", "% of all slots", status.samples, [["allocated", "Held"], ["pending", "Missing"]], 100);

/** @param {Api.Cluster} cluster */
function forOperator({ cluster_id: id, leader_id: leader, term, feature_level: level, members }) {
  return [
    heading("Cluster", [leader === null ? "No leader" : `Node ${leader} leads`, ` · term ${term} · feature level ${level} · `, h("code", {}, id)]),
    h("div.tiles", {}, status.overview && tiles(status.overview)),
    h("div.charts", {},
      utilisation(),
      chart("Rate", "per second", status.samples, [["changes", "Changes"], ["requests", "Requests here"]]),
      chart("Latency", "ms", status.samples, [["read", "Read"], ["commit", "Commit"], ["sync", "Sync"]])),
    card("Members", memberTable(members)),
  ];
}

/**
 * @param {string} name the owner of the token's jobs
 * @param {Api.Job[]} jobs those of the tenant's queues that are current, or whose batch has ended in the last day
 */
function forTenant(name, jobs) {
  /** @param {(job: Api.Job) => number} amount */
  const sum = (amount) => number(jobs.reduce((total, job) => total + amount(job), 0));
  const [note, own] = ["in your queues", jobs.filter((job) => job.owner === name).sort((a, b) => created(b) - created(a))];
  return [
    heading("Cluster", `As ${name} sees it`),
    h("div.tiles", {},
      tile("Slots held", sum((job) => job.slots_allocated), note, href("queues")),
      tile("Current jobs", sum(({ batch }) => Number(!batch || ["waiting", "running"].includes(batch.status))), note, href("jobs")),
      tile("Failed batches", sum(({ batch }) => Number(batch?.status === "failed")), "in the last day", href("jobs", "", { show: "failed" })),
      tile("Missing slots", sum((job) => job.slots_pending), note, href("jobs", "", { show: "waiting" }))),
    card(["My newest jobs", h("a", { href: href("jobs", "", { owner: name, show: "all" }) }, "All my jobs")],
      own.length === 0 ? empty("No jobs in the last day", "Submit one with ", h("code", {}, "slotkeeper submit"), ".")
        : table(jobColumns(), own.slice(0, OWN_JOBS_MAX))),
    h("div.charts", {}, utilisation()),
  ];
}

/** @param {Api.Overview} overview */
function tiles(overview) {
  const { task_managers: taskManagers, slots_total: total, slots_allocated: held, batches_ended: ended = 0 } = overview;
  const states = Object.entries(taskManagers).filter(([state, amount]) => state !== "total" && amount > 0);
  const byState = states.map(([state, amount]) => `${number(amount)} ${state}`).join(" · ");
  return [
    tile("Slots held", [number(held), h("span", {}, ` of ${number(total)}`)], meter(held, total), href("fleet")),
    tile("TaskManagers", number(taskManagers.total), byState || "none registered", href("fleet")),
    tile("Current jobs", number(currentJobs(overview)), `${number(overview.jobs_finished + ended)} ended`, href("jobs")),
    tile("Failed batches", number(overview.batches_failed), `of ${number(ended)} ended and kept`, href("jobs", "", { show: "failed" })),
    tile("Missing slots", number(overview.pending_slots), `in ${count(overview.pending_requirements, "requirement")}`, href("jobs", "", { show: "waiting" })),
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

// One job: its batch, what it holds and uses, why the rest is missing, and what ended.

import { batchActions } from "../actions.js";
import { list, mayChange, path, read, readFromLeader } from "../api.js";
import { h } from "../dom.js";
import { flinkCluster, webUiButton } from "../flink.js";
import { bytes, compareNames, count, date, duration, number, profileText, words } from "../format.js";
import { href, matcher } from "../route.js";
import { badge, card, empty, endDetail, filter, heading, link, logLink, meter, rowLimit, sentence, slotSize, table, tile } from "../widgets.js";
import { attemptsCard, gapsCard, loadBatch, progressCard, tasksCard } from "./batch.js";
import { failuresCard } from "./failures.js";
import { jobBadge, jobDetails, neverFits } from "./jobs.js";
import { findJobOrRun, loadRun, originLinks, renderRun } from "./run.js";
import { submissionCard, usedCard } from "./submission.js";
import { allocationColumns } from "./task-manager.js";
import { timelineCard } from "./timeline.js";

const ENDED_MAX = 20;
const HELD_MAX = 5000;

/**
 * @typedef {object} JobData
 * @property {Api.Job} job
 * @property {Api.Allocation[]} held
 * @property {Api.EndedAllocation[]} ended
 * @property {Api.Requirement[]} requirements
 * @property {Api.Explanation | null} explanation null for a finished job, and without a leader
 * @property {Api.ExpectedStart | null} expected null unless slots are missing
 * @property {Api.FlinkStatus | null} cluster
 * @property {import("./batch.js").BatchData | null} batch
 * @property {Api.UsageGroup[]} usage empty without a leader
 */

/** @type {View<JobData | import("./run.js").RunData>} */
export const jobOrRun = {
  // A waiting request causes no event.
  pollMs: 10000,
  reloadsOn: ["status", "cursor", "task"],
  load: async ({ id, query }) => {
    const found = await findJobOrRun(id);
    return "stages" in found ? loadRun(found) : loadJob(found, query);
  },
  render: (data, route) => ("run" in data ? renderRun(data) : renderJob(data, route)),
};

/**
 * @param {Api.Job} found
 * @param {URLSearchParams} query
 * @returns {Promise<JobData>}
 */
async function loadJob(found, query) {
  const target = path`/v1/jobs/${found.job_id}`;
  const flink = flinkCluster(found.job_id);
  const isRunning = found.state === "running";
  const [held, ended, declared, explanation, cluster, batch, usage] = await Promise.all([
    isRunning ? list(`${target}/allocations`, {}, (items) => items.length < HELD_MAX) : [],
    read(`${target}/allocations`, { state: "ended", limit: String(ENDED_MAX) }),
    isRunning ? read(`${target}/requirements`) : { requirements: [] },
    isRunning ? readFromLeader(`${target}/explain`).catch(() => null) : null,
    flink ? read(path`/v1/flink/${flink}`).catch(() => null) : null,
    found.batch ? loadBatch(target, query) : null,
    found.slots_allocated > 0 ? readFromLeader(`${target}/usage`).then(({ groups }) => groups, () => []) : [],
  ]);
  const expected = explanation?.missing > 0 ? await readFromLeader(`${target}/expected-start`).catch(() => null) : null;
  held.sort((a, b) => compareNames(a.task_manager_id, b.task_manager_id) || a.slot_index - b.slot_index);
  return { job: found, held, ended: ended.items, requirements: declared.requirements, explanation, expected, cluster, batch, usage };
}

/**
 * @param {JobData} data
 * @param {Route} route
 */
function renderJob({ job: shown, held, ended, requirements, explanation, expected, cluster, batch, usage }, route) {
  const matches = matcher(route);
  /** @param {Api.Allocation | Api.EndedAllocation} allocation */
  const isFound = (allocation) => matches(`${allocation.allocation_id} ${allocation.task_manager_id}`);
  const [heldFound, endedFound] = [held.filter(isFound), ended.filter(isFound)];
  const firstFailed = batch?.failed.find(({ last_attempt: last }) => last?.outcome === "failed" && last.cause !== "gang_stopped");
  const isCut = held.length >= HELD_MAX && held.length < shown.slots_allocated;
  const state = batch?.batch.never_fits?.job_id === shown.job_id ? badge("never_fits") : jobBadge(shown, neverFits(explanation));
  return [
    heading([shown.job_id, state],
      [h("a", { href: href("jobs") }, "Jobs"), batch?.batch.run && originLinks(batch.batch.run),
        jobDetails(shown) && ` · ${jobDetails(shown)}`, ` · created ${date(shown.created_at)}`],
      filter(route, "Filter by TaskManager or allocation id"),
      h("a.button", { href: href("logs", shown.job_id, { task: String(firstFailed?.index ?? "") }) }, "Logs"),
      h("a.button", { href: href("files", shown.job_id) }, "Files"),
      batch && mayChange(shown) && batchActions(shown, batch.batch),
      cluster && [h("a.button", { href: href("flink", cluster.name) }, "Flink cluster"), webUiButton(cluster)]),
    tiles(shown, explanation?.missing ?? shown.slots_pending),
    batch && [progressCard(batch, shown), failuresCard(batch, shown, route), gapsCard(batch.batch, shown)],
    explanation !== null && explanation.causes.length > 0 &&
      card("Why slots are missing", [expected?.basis && expectedStart(expected), explanation.causes.map(cause)]),
    batch && [
      h("div.columns", {}, submissionCard(batch.batch), usedCard(batch.batch, batch.usage)),
      timelineCard(batch.batch, batch.timeline, route), attemptsCard(batch, route),
    ],
    usage.length > 0 && card(["Real use", h("small", {}, "for each slot")], table(usageColumns, usage)),
    batch && tasksCard(batch, shown, route),
    requirements.length > 0 && card("Requirements", table(requirementColumns, requirements)),
    card(["Allocations", isCut && h("small", {}, `Only the first ${number(held.length)} are loaded`)],
      heldFound.length === 0 ? empty("No allocations", held.length > 0 ? "None matches the filter." : "The job holds no slots.")
        : table([["TaskManager", (allocation) => link("fleet", allocation.task_manager_id)], ...allocationColumns(mayChange(shown))],
          heldFound, rowLimit(route, 20))),
    // A batch's failures tell the same, but a search for an allocation leads here.
    (!batch || route.query.has("q")) && endedFound.length > 0 && card("Recently ended", table(endedColumns, endedFound)),
  ];
}

/**
 * @param {Api.Job} shown
 * @param {number} missing
 */
function tiles({ slots_allocated: held, queue, priority, used, job_master_id: master, lease_ms: lease }, missing) {
  return h("div.tiles", {},
    tile("Slots held", [number(held), h("span", {}, ` of ${number(held + missing)}`)], meter(held, held + missing, missing)),
    tile("CPU cores", number(used.cpu_cores), profileText({ ...used, cpu_cores: 0 })),
    tile("Queue", queue, `priority ${priority}`, href("queues", "", { q: queue })),
    master && tile("Job master", h("code", {}, master), lease ? `lease of ${duration(lease)}` : "no lease"));
}

const START_BASES = new Map([
  ["limits", "by time limits"], ["estimates", "by estimates from earlier tasks"], ["begin", "as submitted"],
  ["service", "because a service or another slot without a time limit is in the way"], ["backlog", "because more than 1,000 tasks are ahead"],
]);

/** @param {Api.ExpectedStart} expected */
function expectedStart({ start_at: at, basis, in_the_way: jobs }) {
  const when = `${at ? date(at) : "unknown"}, ${START_BASES.get(basis ?? "") ?? basis}.`;
  return h("div.cause", {},
    h("p", {}, h("b", {}, "Expected start:"), when),
    jobs.length > 0 && h("p", {}, "In the way:", jobs.map((id, index) => [index > 0 ? ", " : " ", link("jobs", id)])));
}

/** @param {Api.MissingSlots} missing */
function cause({ slots, requirement, cause: name, detail, position, reasons }) {
  return h("div.cause", {},
    h("p", {}, h("b", {}, `${count(slots, "slot")} for ${requirement ?? "a waiting request"}`), badge(name, name === "never_fits" ? "bad" : "warn"),
      position > 0 && h("small", {}, `place ${position} in its queue`)),
    h("p", {}, sentence(detail)),
    h("span.chips", {}, reasons.map(({ reason, task_managers: refusing }) => h("span.chip", {}, `${words(reason)}: ${count(refusing, "TaskManager")}`))));
}

/** @param {Api.Constraint} constraint */
function constraintText({ label, op = "", values = [], spread_by: spread, max_per: most, task_manager: only }) {
  if (only) return `only on ${only}`;
  if (spread) return `at most ${most} per ${spread}`;
  if (op === "=" || op === "!=") return `${label}${op}${values[0]}`;
  if (op === "not_exists") return `no ${label}`;
  return `${label} ${words(op)}${values.length > 0 ? ` (${values.join(", ")})` : ""}`;
}

/** @type {Column<Api.Requirement>[]} */
const requirementColumns = [
  ["Name", (requirement) => requirement.name],
  ["Each slot", ({ profile, devices = {} }) => [profile ? slotSize(profile) : "default slot",
    ...Object.entries(devices).map(([kind, wanted]) => ` · ${wanted} ${kind}`)]],
  ["Constraints", ({ constraints = [] }) =>
    (constraints.length > 0 ? h("span.chips", {}, constraints.map((constraint) => h("span.chip", {}, constraintText(constraint)))) : "–"), "wrap"],
  ["Slots", ({ granted, desired, pending }) => meter(granted, desired, pending), "bar"],
  ["Granted", (requirement) => number(requirement.granted), "number"],
  ["Minimum", (requirement) => number(requirement.min), "number"],
  ["Desired", (requirement) => number(requirement.desired), "number"],
];

/** @param {Api.SlotSize} size */
const sizeText = (size) => `${count(size.cpu_cores, "core")} · ${bytes(size.memory_bytes)}`;

/** @type {Column<Api.UsageGroup>[]} */
const usageColumns = [
  ["Requirement", (group) => group.requirement ?? "–"],
  ["Measured", (group) => count(group.slots, "slot")],
  ["Granted", ({ granted: { cpu_cores: cpu, memory_bytes: memory } }) =>
    `${cpu ? count(cpu, "core") : "no CPU limit"} · ${memory ? bytes(memory) : "no memory limit"}`],
  ["Mean", (group) => sizeText(group.mean)],
  ["Highest", (group) => sizeText(group.highest)],
  ["Better size", (group) => (group.hint ? sizeText(group.hint) : "–")],
];

/** @type {Column<Api.EndedAllocation>[]} */
const endedColumns = [
  ["Ended", (allocation) => date(allocation.ended_at), "nowrap"],
  ["TaskManager", (allocation) => link("fleet", allocation.task_manager_id)],
  ["Reason", (allocation) => badge(allocation.cause ?? allocation.reason)],
  ["Detail", ({ reason_detail: detail, exit }) => endDetail(detail, exit)],
  ["Output", (allocation) => allocation.exit && logLink(allocation.job_id, allocation), "action"],
];

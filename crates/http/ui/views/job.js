// One job: its batch or its replicas, what it holds and uses, why the rest is missing, and what ended.

import { batchActions, serviceActions } from "../actions.js";
import { list, mayChange, path, read, readFromLeader } from "../api.js";
import { h } from "../dom.js";
import { flinkCluster, webUiButton } from "../flink.js";
import { bytes, clock, compareNames, count, date, duration, number, plain, profileText, words } from "../format.js";
import { href, matcher } from "../route.js";
import { badge, card, empty, endDetail, filter, fittedTable, heading, link, logLink, meter, rowLimit, sentence, slotSize, table, tile } from "../widgets.js";
import { attemptsCard, gapsCard, loadBatch, progressCard, tasksCard } from "./batch.js";
import { failuresCard } from "./failures.js";
import { jobBadge, jobDetails, neverFits } from "./jobs.js";
import { findJobOrRun, loadRun, originLinks, renderRun } from "./run.js";
import { submissionCard, usedCard } from "./submission.js";
import { allocationColumns } from "./task-manager.js";
import { timelineCard } from "./timeline.js";

const ENDED_MAX = 20;
const HELD_MAX = 5000;
/** The server lists at most so many replicas. */
const REPLICAS_LISTED_MAX = 1000;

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
 * @property {Api.Replicas | null} replicas null for a batch and for a finished job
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
  const [held, ended, declared, explanation, cluster, batch, replicas, usage] = await Promise.all([
    isRunning ? list(`${target}/allocations`, {}, (items) => items.length < HELD_MAX) : [],
    read(`${target}/allocations`, { state: "ended", limit: String(ENDED_MAX) }),
    isRunning ? read(`${target}/requirements`) : { requirements: [] },
    isRunning ? readFromLeader(`${target}/explain`).catch(() => null) : null,
    flink ? read(path`/v1/flink/${flink}`).catch(() => null) : null,
    found.batch ? loadBatch(target, query) : null,
    isRunning && !found.batch ? read(`${target}/replicas`) : null,
    found.slots_allocated > 0 ? readFromLeader(`${target}/usage`).then(({ groups }) => groups, () => []) : [],
  ]);
  const expected = explanation?.missing > 0 ? await readFromLeader(`${target}/expected-start`).catch(() => null) : null;
  held.sort((a, b) => compareNames(a.task_manager_id, b.task_manager_id) || a.slot_index - b.slot_index);
  return { job: found, held, ended: ended.items, requirements: declared.requirements, explanation, expected, cluster, batch, replicas, usage };
}

/**
 * @param {JobData} data
 * @param {Route} route
 */
function renderJob({ job: shown, held, ended, requirements, explanation, expected, cluster, batch, replicas, usage }, route) {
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
      replicas && shown.is_service && mayChange(shown) && serviceActions(replicas),
      cluster && [h("a.button", { href: href("flink", cluster.name) }, "Flink cluster"), webUiButton(cluster)]),
    tiles(shown, explanation?.missing ?? shown.slots_pending),
    batch && [progressCard(batch, shown), failuresCard(batch, shown, route), gapsCard(batch.batch, shown)],
    replicas && replicasCard(replicas, shown, route),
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

/**
 * @param {Api.Replicas} replicas
 * @param {Api.Job} job
 * @param {Route} route
 */
function replicasCard(replicas, { job_id: id, is_service: isService }, route) {
  const { status, failure, version, desired, serving, outdated, items } = replicas;
  // A job that starts its work itself has slots, but no replicas.
  if (!isService && !failure && items.length === 0) return null;

  const matches = matcher(route);
  const found = items.filter((replica) => matches(`${replica.allocation_id ?? ""} ${replica.task_manager_id ?? ""}`));
  const columns = replicaColumns(id).filter(([title]) => title !== (isService ? "Requirement" : "Endpoint"));
  return card(["Replicas", badge(status)],
    h("p", {}, `${number(serving)} of ${count(desired, "replica")} serving`, version !== undefined && ` version ${version}`,
      outdated > 0 && ` · ${number(outdated)} more serving until replaced`,
      items.length >= REPLICAS_LISTED_MAX && ` · only the first ${number(items.length)} are loaded`),
    meter(serving, desired, Math.max(0, desired - serving)),
    failure && h("div.failure.bad", {}, endDetail(failure, replicas)),
    found.length > 0 && fittedTable(columns, found, rowLimit(route, 20)));
}

/** @param {Api.Replica} replica */
function replicaHealth({ health, problem, restarts_at: at }) {
  // After its backoff, a replica waits only for a slot.
  const backoff = at && Date.parse(at) > Date.now() && `until ${clock(at)}`;
  const note = problem ? plain(problem) : backoff;
  return [badge(health), note && h("div", {}, h("small", {}, note))];
}

/** @type {(job: string) => Column<Api.Replica>[]} */
const replicaColumns = (job) => [
  ["TaskManager", ({ task_manager_id: id }) => (id ? link("fleet", id) : "–")],
  ["Requirement", (replica) => replica.requirement, "name"],
  ["Endpoint", ({ endpoint }) => (endpoint ? h("code", {}, endpoint) : "–"), "name"],
  ["Version", (replica) => replica.version ?? "–", "number"],
  ["Health", replicaHealth, "untitled"],
  ["Restarts", (replica) => number(replica.restarts), "number"],
  ["Last exit", ({ last_end: end }) => (end ? plain(end) : "–"), "wrap"],
  ["Output", ({ allocation_id, task_manager_id }) => allocation_id && task_manager_id && logLink(job, { allocation_id, task_manager_id }), "action untitled"],
];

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
  ["Output", (ended) => (ended.exit || ["unhealthy", "setup_failed"].includes(ended.reason)) && logLink(ended.job_id, ended), "action"],
];

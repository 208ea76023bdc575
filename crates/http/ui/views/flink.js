// The list of Flink clusters, and one cluster with its jobs, versions, savepoints and scaling decisions.

import { list, path, read } from "../api.js";
import { h } from "../dom.js";
import { webUiButton } from "../flink.js";
import { count, date, duration, number } from "../format.js";
import { href, matcher } from "../route.js";
import { badge, card, empty, facts, filter, heading, link, rowLimit, sentence, table, tile } from "../widgets.js";

/** A checkpoint grows older without an event. */
const POLL_MS = 5000;
const ROWS = 10;

/** @type {View<Api.FlinkStatus[]>} */
export const flinkList = {
  pollMs: POLL_MS,
  load: (_route, onPartial) => list("/v1/flink", {}, onPartial),
  render: (all, route) => {
    const matches = matcher(route);
    const found = all.filter((cluster) => matches([cluster.name, phase(cluster), ...jobStates(cluster)].join(" ")));
    const advice = all.length > 0 ? "None matches the filter." : ["Start one with ", h("code", {}, "slotkeeper flink apply FILE"), "."];
    return [
      heading("Flink", count(found.length, "cluster"), filter(route, "Filter by name or state")),
      card(null, found.length === 0 ? empty("No Flink clusters", advice) : table(clusterColumns, found, rowLimit(route))),
    ];
  },
};

/** @type {View<Api.FlinkStatus>} */
export const flinkItem = {
  pollMs: POLL_MS,
  reloadsOn: ["open"],
  load: async ({ id, query }, onPartial) => {
    /** @type {Api.FlinkStatus} */
    const cluster = await read(path`/v1/flink/${id}`);
    // The stable address sends a browser here with `open`. The slash keeps that text out of the host.
    const target = query.get("open")?.replace(/^\/?/, "/");
    if (target && cluster.web_ui && !cluster.web_ui_needs_key && onPartial(cluster)) location.replace(cluster.web_ui + target);
    return cluster;
  },
  render: (cluster, route) => {
    const { name, mode, flink_version: release, jobs, application } = cluster;
    return [
      heading([name, badge(phase(cluster))],
        [h("a", { href: href("flink") }, "Flink"), mode && ` · ${mode}`, release && ` · Flink ${release}`],
        logButtons(cluster), webUiButton(cluster)),
      cluster.web_ui_needs_key
        ? h("p.notice.good", {}, "To open Flink's web UI, its owner or an operator runs ", h("code", {}, `slotkeeper flink ui ${name}`), ".")
        : route.query.has("open") && !cluster.web_ui && h("p.notice.warn", {}, "No JobManager leads. Flink's web UI opens as soon as one does."),
      tiles(cluster),
      problemsCard(cluster),
      card("Jobs", jobs.length === 0 ? empty("No jobs", "No JobManager reports a job.") : table(jobColumns, jobs, rowLimit(route)),
        cluster.restore && facts([["Restore point", h("code", {}, cluster.restore.path)]])),
      application && applicationCards(application, rowLimit(route, ROWS)),
    ];
  },
};

/** @param {Api.FlinkStatus} cluster */
const phase = ({ application, result, state }) => application?.phase ?? result?.toLowerCase() ?? state;

/** @param {Api.FlinkStatus} cluster */
const jobStates = ({ jobs }) => [...new Set(jobs.map((job) => job.state))];

/** @param {Api.FlinkStatus} cluster */
const restarts = ({ jobs }) => number(jobs.length > 0 ? jobs.reduce((sum, job) => sum + job.restarts, 0) : null);

/** @param {Api.FlinkStatus} cluster */
const lastCheckpoint = ({ jobs }) => Math.max(0, ...jobs.map((job) => job.checkpoint_at ?? 0));

/** @param {number | null} time */
const ago = (time) => (time ? `${duration(Date.now() - time)} ago` : "–");

/** @param {Api.FlinkStatus} cluster */
function logButtons({ name, mode, application }) {
  /** @type {(job: string, title: string) => Tree} */
  const button = (job, title) => h("a.button", { href: href("logs", `flink.${name}.${job}`) }, `${title} logs`);
  return mode !== "standalone"
    && [button("jobmanagers", "JobManager"), button("taskmanagers", "TaskManager"), application && button("controller", "Controller")];
}

/** @param {Api.FlinkStatus} cluster */
function tiles(cluster) {
  const [{ application, jobs }, checkpoint] = [cluster, lastCheckpoint(cluster)];
  return h("div.tiles", {},
    application && tile("Version", number(application.version || null),
      application.stable_version > 0 ? `last stable: ${application.stable_version}` : "none has been stable"),
    tile("Job state", jobStates(cluster).join(", ") || "–", count(jobs.length, "job")),
    tile("Last checkpoint", ago(checkpoint), checkpoint > 0 && date(checkpoint)),
    tile("Restarts", restarts(cluster), "after an exception or a lost TaskManager"));
}

/** @param {Api.FlinkStatus} cluster */
function problemsCard({ application, error, jobs }) {
  const errors = [...new Set([application?.error, error, ...jobs.map((job) => job.error ?? job.first_error)])].filter(Boolean);
  if (application?.problem) errors.push(application.problem);
  if (application?.lost_commit) errors.push(`${application.lost_commit.sink} lost a commit at ${date(application.lost_commit.at)}.`);
  return (errors.length > 0 || application?.warning) && card("Problems",
    errors.map((text) => h("pre.notice.bad.wrap", {}, text)),
    application?.restart_at ? h("p.notice.warn", {}, `The application starts again at ${date(application.restart_at)}.`) : null,
    application?.warning?.split("\n").map((line) => h("p.notice.warn", {}, sentence(line))));
}

/**
 * @param {Api.FlinkApplication} application
 * @param {number} limit
 */
function applicationCards({ history, savepoints, scaling }, limit) {
  /** @type {<Row>(columns: Column<Row>[], rows: Row[]) => Child} */
  const newestFirst = (columns, rows) => (rows.length > 0 ? table(columns, [...rows].reverse(), limit) : h("small", {}, "None yet."));
  return [
    card("History", newestFirst(versionColumns, history)),
    scaling && card("Scaling", h("p", {}, sentence(scaling.status)), newestFirst(decisionColumns, scaling.decisions)),
    card("Savepoints", newestFirst(savepointColumns, savepoints)),
  ];
}

/** @type {Column<Api.FlinkStatus>[]} */
const clusterColumns = [
  ["Cluster", (cluster) => link("flink", cluster.name)],
  ["Phase", (cluster) => badge(phase(cluster))],
  ["Jobs", (cluster) => h("span.chips", {}, jobStates(cluster).map((state) => badge(state)))],
  ["Mode", (cluster) => cluster.mode],
  ["Flink", (cluster) => cluster.flink_version],
  ["Version", (cluster) => number(cluster.application?.version || null), "number"],
  ["Last checkpoint", (cluster) => ago(lastCheckpoint(cluster)), "number"],
  ["Restarts", restarts, "number"],
];

/** @type {Column<Api.FlinkJob>[]} */
const jobColumns = [
  ["Job", (job) => h("span", { title: job.id }, job.name), "wrap"],
  ["State", (job) => badge(job.state)],
  ["Parallelism", (job) => number(job.parallelism), "number"],
  ["Last checkpoint", (job) => ago(job.checkpoint_at), "number"],
  ["Restarts", (job) => number(job.restarts), "number"],
  ["Last exception", (job) => (job.last_error ? [h("small", {}, ago(job.last_error_at)), h("pre", {}, job.last_error)] : "–"), "wrap"],
];

/** @type {Column<Api.FlinkVersion>[]} */
const versionColumns = [
  ["Version", (version) => version.number],
  ["Requested", (version) => date(version.at), "nowrap"],
  ["Outcome", (version) => badge(version.outcome)],
  ["Change", ({ change, error }) => [change, error && h("pre", {}, error)], "wrap"],
  ["Started from", ({ from }) => (from ? h("code", {}, from) : "–"), "wrap"],
  ["Rollback from", ({ outcome, rollback_from: from }) => (from ? h("code", {}, from) : outcome === "stable" ? "the newest state" : "–"), "wrap"],
];

/** @type {Column<Api.FlinkDecision>[]} */
const decisionColumns = [
  ["Time", (decision) => date(decision.at), "nowrap"],
  ["Outcome", ({ applied }) => (applied ? badge("applied", "good") : badge("advice"))],
  ["Reason", (decision) => sentence(decision.reason), "wrap"],
  ["Parallelism", ({ vertices }) => vertices.map(({ name, from, to, reason }) =>
    [h("p", {}, `${name}: `, h("b.nowrap", {}, `${from} → ${to}`)), h("small", {}, reason)]), "wrap"],
];

/** @type {Column<Api.FlinkSavepoint>[]} */
const savepointColumns = [
  ["Time", (savepoint) => date(savepoint.at), "nowrap"],
  ["Outcome", (savepoint) => (savepoint.path ? badge("succeeded") : badge(savepoint.error === null ? "pending" : "failed"))],
  ["Kind", (savepoint) => savepoint.kind],
  ["Version", (savepoint) => savepoint.version, "number"],
  ["Path or error", (savepoint) => h("pre", {}, savepoint.path ?? savepoint.error), "wrap"],
];

// Schedules, with their stages, their next run, their last runs and the skipped ones.

import { path, read, readFromLeader } from "../api.js";
import { h } from "../dom.js";
import { commandText, count, date, duration, number } from "../format.js";
import { href, matcher } from "../route.js";
import { badge, card, empty, facts, filter, heading, link, pageLinks, sentence, table, warning } from "../widgets.js";

const SCHEDULES_PER_PAGE = 100;
/** The API has no filter, so a filter reads the longest pages that it offers. */
const FILTERED_PER_REQUEST = 1000;
/** The time until the next run changes without an event. */
const POLL_MS = 10000;

/** @type {View<{found: Api.Schedule[], next?: string, isPartial?: boolean}>} */
export const schedules = {
  pollMs: POLL_MS,
  reloadsOn: ["q", "cursor"],
  load: async (route, onPartial) => {
    const matches = matcher(route);
    /** @type {Api.Schedule[]} */
    const found = [];
    let next = route.query.get("cursor") || undefined;

    // A tenant's page can be short or empty although more schedules follow.
    do {
      const limit = String(route.query.get("q") ? FILTERED_PER_REQUEST : SCHEDULES_PER_PAGE - found.length);
      /** @type {{items: Api.Schedule[], next_cursor?: string}} */
      const page = await read("/v1/schedules", { limit, ...(next && { cursor: next }) });
      found.push(...page.items.filter((item) => matches(searchText(item))));
      next = page.next_cursor;
    } while (next && found.length < SCHEDULES_PER_PAGE && onPartial({ found, isPartial: true }));
    return { found, next };
  },
  render: ({ found, next, isPartial }, route) => {
    const isLaterPage = Boolean(route.query.get("cursor"));
    const summary = isPartial ? "Loading…" : [count(found.length, "schedule"), (next || isLaterPage) && " on this page"];
    const advice = route.query.get("q") ? "None matches the filter."
      : ["Create one with ", h("code", {}, "slotkeeper submit NAME --every '0 2 * * *' -- COMMAND"), "."];

    return [
      heading("Schedules", summary, filter(route, "Filter by name, owner or state", { cursor: "" })),
      card(null,
        found.length > 0 ? table(scheduleColumns, found) : !isPartial && empty(isLaterPage ? "No more schedules" : "No schedules", advice),
        pageLinks(route, next)),
    ];
  },
};

/** @type {View<Api.Schedule>} */
export const schedule = {
  pollMs: POLL_MS,
  // Only the leader knows whether a run can start.
  load: ({ id }) => readFromLeader(path`/v1/schedules/${id}`),
  render: (shown) => [
    heading([shown.name, badge(stateOf(shown))],
      [h("a", { href: href("schedules") }, "Schedules"), shown.owner && ` · by ${shown.owner}`, ` · created ${date(shown.created_at)}`]),
    card("Schedule",
      facts([
        ["Every", recurrence(shown)],
        ["Next run", shown.next_run_at && nextRun(shown.next_run_at)],
        ...(shown.stages ? [] : jobFacts(shown)),
      ]),
      shown.paused !== null && warning("The schedule was paused ", sentence(shown.paused), "."),
      shown.cannot_start && h("p.notice.bad", {}, "No run can start at present: ", sentence(shown.cannot_start), ".")),
    shown.stages && card("Stages", table(stageColumns, shown.stages)),
    card(["Last runs", newest(shown.runs.length, shown.run_count)],
      shown.runs.length === 0 ? empty("No runs", "The schedule has not submitted a job yet.") : table(runColumns, shown.runs)),
    shown.skipped.length > 0 && card(["Skipped runs", newest(shown.skipped.length, shown.skip_count)], table(skipColumns, shown.skipped)),
  ],
};

/** @param {Api.Schedule} shown */
const stateOf = ({ paused }) => (paused === null ? "active" : "paused");

/** @param {Api.Schedule} shown */
function searchText(shown) {
  const status = shown.runs[0]?.status;
  return [shown.name, shown.owner && `owner=${shown.owner}`, `queue=${shown.queue}`, `state=${stateOf(shown)}`, status && `status=${status}`]
    .filter(Boolean).join(" ");
}

/** @param {Api.Schedule} shown */
const recurrence = ({ every, zone }) => [h("code", {}, every), zone && h("small", {}, ` ${zone}`)];

/** @param {{queue: string}} shown */
const queueLink = ({ queue }) => h("a", { href: href("queues", "", { q: queue }) }, queue);

/** @param {Api.Schedule | Api.ScheduledJob} job */
const secretNames = (job) => Object.keys(job.env_files ?? {}).join(", ");

/**
 * @param {Api.Schedule} shown
 * @returns {Parameters<typeof facts>[0]}
 */
const jobFacts = (shown) => [
  ["Queue", queueLink(shown)],
  ["Command", shown.launch && h("pre", {}, commandText(shown.launch))],
  ["Secrets", secretNames(shown)],
  ["Notifications", shown.notify.join(", ")],
];

/** @param {string} at */
function nextRun(at) {
  const left = Date.parse(at) - Date.now();
  return [date(at), h("small", {}, left > 0 ? ` in ${duration(left)}` : " due")];
}

/** @param {Api.ScheduledRun | Api.PipelineStage} run */
const runStatus = ({ status }) => (status ? badge(status) : h("small", {}, "deleted or in the history"));

/** @param {Api.ScheduledJob | Api.PipelineStage} stage */
const isHidden = ({ stage }) => stage === "a stage of another queue";

/** @param {Api.PipelineStage} stage */
const stageLine = (stage) => h("div", {}, link("jobs", stage.job_id), !isHidden(stage) && [" ", runStatus(stage)]);

/**
 * A pipeline has no page of its own, so its run leads to the schedule, which links the stages.
 * @param {Api.Schedule} shown
 */
function lastRun({ name, runs: [last] }) {
  if (!last) {
    return "–";
  }
  return [last.stages ? h("a", { href: href("schedules", name) }, last.job_id) : link("jobs", last.job_id), " ", runStatus(last)];
}

/**
 * @param {number} shown
 * @param {number} total
 */
const newest = (shown, total) => shown < total && h("small", {}, `the newest ${number(shown)} of ${number(total)}`);

/** @type {Column<Api.Schedule>[]} */
const scheduleColumns = [
  ["Schedule", ({ name, owner }) => [link("schedules", name), owner && h("div", {}, h("small", {}, `by ${owner}`))]],
  ["Every", recurrence],
  ["Next run", ({ next_run_at: at, paused }) => (at ? nextRun(at) : [badge("paused"), " ", h("small", {}, sentence(paused ?? ""))])],
  ["Last run", lastRun],
  ["Queue", queueLink],
  ["Runs", (shown) => number(shown.run_count), "number"],
  ["Skipped", (shown) => number(shown.skip_count || null), "number"],
];

/** @type {Column<Api.ScheduledJob>[]} */
const stageColumns = [
  ["Stage", (job) => (isHidden(job) ? h("i", {}, job.stage) : job.stage)],
  ["Queue", (job) => (isHidden(job) ? "–" : queueLink(job))],
  ["Command", (job) => (job.launch ? h("code", {}, commandText(job.launch)) : "–"), "wrap"],
  ["Secrets", (job) => secretNames(job) || "–"],
  ["Notifications", (job) => job.notify.join(", ") || "–"],
  ["Tasks", (job) => number(job.tasks || null), "number"],
];

/** @type {Column<Api.ScheduledRun>[]} */
const runColumns = [
  ["Date", (run) => date(run.at), "nowrap"],
  ["Jobs", (run) => run.stages?.map(stageLine) ?? link("jobs", run.job_id)],
  ["Status", runStatus],
];

/** @type {Column<Api.SkippedRun>[]} */
const skipColumns = [
  ["Date", (skipped) => date(skipped.at), "nowrap"],
  ["Reason", (skipped) => sentence(skipped.reason), "wrap"],
];

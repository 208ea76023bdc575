// Schedules, with their stages, their next run, their last runs and the skipped ones.

import { scheduleActions } from "../actions.js";
import { mayChange, path, readFromLeader } from "../api.js";
import { h } from "../dom.js";
import { commandText, count, date, duration, number, setupCommand } from "../format.js";
import { href, matcher } from "../route.js";
import { badge, card, commandCell, empty, facts, filter, fittedTable, heading, link, pageLinks, queueLink, sentence, warning } from "../widgets.js";
import { isHidden, stageConditions, stageLink, statusBadge } from "./run.js";
import { secretNames, taskSize } from "./submission.js";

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

    // Only the leader knows whether a run can start. A tenant's page can be short or empty although more schedules follow.
    do {
      const limit = String(route.query.get("q") ? FILTERED_PER_REQUEST : SCHEDULES_PER_PAGE - found.length);
      /** @type {{items: Api.Schedule[], next_cursor?: string}} */
      const page = await readFromLeader("/v1/schedules", { limit, ...(next && { cursor: next }) });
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
        found.length > 0 ? fittedTable(scheduleColumns, found) : !isPartial && empty(isLaterPage ? "No more schedules" : "No schedules", advice),
        pageLinks(route, next)),
    ];
  },
};

/** @type {View<Api.Schedule>} */
export const schedule = {
  pollMs: POLL_MS,
  load: ({ id }) => readFromLeader(path`/v1/schedules/${id}`),
  render: (shown) => [
    heading([shown.name, badge(stateOf(shown))],
      [h("a", { href: href("schedules") }, "Schedules"), shown.owner && ` · by ${shown.owner}`, ` · created ${date(shown.created_at)}`],
      mayChange(shown) && scheduleActions(shown, !shown.stages?.some(isHidden))),
    card("Schedule",
      facts([
        ["Every", recurrence(shown)],
        ["Next run", shown.next_run_at && nextRun(shown.next_run_at)],
        ...(shown.stages ? [] : jobFacts(shown)),
      ]),
      shown.paused !== null && warning("The schedule was paused ", sentence(shown.paused), "."),
      shown.cannot_start && h("p.notice.bad", {}, "No run can start at present: ", sentence(shown.cannot_start), ".")),
    shown.stages && card("Stages", fittedTable(stageColumns, shown.stages)),
    card(["Last runs", newest(shown.runs.length, shown.run_count)],
      shown.runs.length === 0 ? empty("No runs", "The schedule has not submitted a job yet.")
        : fittedTable(shown.runs.some((run) => run.stages) ? [...runColumns, stagesColumn] : runColumns, shown.runs)),
    shown.skipped.length > 0 && card(["Skipped runs", newest(shown.skipped.length, shown.skip_count)], fittedTable(skipColumns, shown.skipped)),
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

/**
 * @param {Api.Schedule} shown
 * @returns {Parameters<typeof facts>[0]}
 */
const jobFacts = (shown) => [
  ["Queue", queueLink(shown.queue)],
  ["Command", shown.launch && h("pre", {}, commandText(shown.launch))],
  ["Set-up", setupCommand(shown.launch) && h("pre", {}, setupCommand(shown.launch))],
  ["Tasks", number(shown.tasks)],
  ["Each task", shown.requested && taskSize(shown.requested)],
  ["Time limit", shown.requested?.max_duration ?? "none"],
  ["Secrets", secretNames(shown)],
  ["Notifications", shown.notify.join(", ")],
];

/** @param {string} at */
function nextRun(at) {
  const left = Date.parse(at) - Date.now();
  return [h("span.nowrap", {}, date(at)), h("small", {}, left > 0 ? ` in ${duration(left)}` : " due")];
}

/** @param {Api.Schedule} shown */
function outlook({ next_run_at: at, paused, cannot_start: cause }) {
  return [
    at ? nextRun(at) : [badge("paused"), " ", h("small", {}, sentence(paused ?? ""))],
    cause && h("div", {}, badge("cannot_start", "bad"), " ", h("small", {}, sentence(cause))),
  ];
}

/** @param {Api.PipelineStage} stage */
const stageChip = (stage) => h("span", {}, stageLink(stage), !isHidden(stage) && [" ", statusBadge(stage)]);

/** @param {Api.Schedule} shown */
const lastRun = ({ runs: [last] }) => (last ? [link("jobs", last.job_id), " ", statusBadge(last)] : "–");

/**
 * @param {number} shown
 * @param {number} total
 */
const newest = (shown, total) => shown < total && h("small", {}, `the newest ${number(shown)} of ${number(total)}`);

/** @type {Column<Api.Schedule>[]} */
const scheduleColumns = [
  ["Schedule", ({ name, owner }) => [link("schedules", name), owner && h("div", {}, h("small", {}, `by ${owner}`))]],
  ["Every", recurrence],
  ["Next run", outlook],
  ["Last run", lastRun],
  ["Queue", (shown) => queueLink(shown.queue), "narrow"],
  ["Runs", (shown) => number(shown.run_count), "number"],
  ["Skipped", (shown) => number(shown.skip_count || null), "number"],
];

/** @type {Column<Api.ScheduledJob>[]} */
const stageColumns = [
  ["Stage", (job) => h(isHidden(job) ? "i" : "b", {}, job.stage), "name"],
  ["Starts once", (job) => (job.waits_for?.length ? stageConditions(job) : "–"), "name"],
  ["Queue", (job) => (isHidden(job) ? "–" : queueLink(job.queue)), "narrow"],
  ["Command", (job) => commandCell(job.launch)],
  ["Tasks", (job) => number(job.tasks || null), "number"],
  ["Each task", ({ requested }) => (requested ? taskSize(requested) : "–")],
  ["Time limit", ({ requested }) => requested?.max_duration ?? "–"],
  ["Secrets", (job) => secretNames(job) || "–"],
  ["Notifications", (job) => job.notify.join(", ") || "–"],
];

/** @type {Column<Api.ScheduledRun>[]} */
const runColumns = [
  ["Date", (run) => date(run.at), "nowrap"],
  ["Run", (run) => link("jobs", run.job_id), "untitled"],
  ["Status", statusBadge, "untitled"],
];

/** @type {Column<Api.ScheduledRun>} */
const stagesColumn = ["Stages", (run) => h("span.chips.stages", {}, run.stages?.map(stageChip)), "untitled"];

/** @type {Column<Api.SkippedRun>[]} */
const skipColumns = [
  ["Date", (skipped) => date(skipped.at), "nowrap"],
  ["Reason", (skipped) => sentence(skipped.reason), "wrap untitled"],
];

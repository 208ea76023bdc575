// The list of jobs.

import { list, ownerOf, path, rarely, send, session } from "../api.js";
import { h } from "../dom.js";
import { flinkCluster } from "../flink.js";
import { count, duration, number, profileText } from "../format.js";
import { href, matcher } from "../route.js";
import { badge, card, choice, empty, filter, fittedTable, heading, link, meter, queueLink, rowLimit } from "../widgets.js";
import { progressBar } from "./batch.js";

/** Each explanation costs the leader a plan. */
const EXPLAINED_MAX = 10;

/** @type {Map<string, Record<string, string>>} the API's filter for each value of `show`; the others show current jobs */
const FILTERS = new Map().set("failed", { status: "failed", state: "running" }).set("finished", { ended: "true" }).set("all", {});

/** @type {[string, string][]} the values of `since`: how far back a list of ended jobs goes */
const PERIODS = [["1h", "Last hour"], ["1d", "Day"], ["7d", "Week"], ["30d", "Month"]];
/** A list with ended jobs asks for no further page once it has so many. */
const LOADED_MAX = 20000;

/** The badge for each value of a batch's `waits_for`. */
const WAITS = new Map([["hold", "held"], ["begin", "waits_for_begin_date"], ["dependency", "waits_for_job"]]);

/** @param {URLSearchParams} query */
const periodOf = (query) => query.get("since") || "1d";

/** @type {ReturnType<typeof rarely<Set<string>>>} */
const explained = rarely();

/** @type {View<Api.Job[]>} */
export const jobs = {
  pollMs: 10000,
  reloadsOn: ["show", "owner", "since"],
  load: ({ query }, onPartial) => {
    const [withEnded, owner] = [FILTERS.get(query.get("show") ?? ""), query.get("owner")];
    /** @type {Record<string, string>} */
    const wanted = withEnded ? { ...withEnded, since: periodOf(query) } : { ended: "false" };
    return list("/v1/jobs", owner ? { ...wanted, owner } : wanted, (first) => onPartial(first) && (!withEnded || first.length < LOADED_MAX));
  },
  render: (all, route) => {
    const [show, matches] = [route.query.get("show") ?? "", matcher(route)];
    const [owner, me] = [route.query.get("owner") ?? "", session.identity && ownerOf(session.identity)];
    const found = all.filter((job) => matches(searchText(job)) && (!owner || job.owner === owner) && (show !== "waiting" || isWaiting(job))
      && (show !== "failed" || job.status === "failed"));
    found.sort((a, b) => b.slots_pending - a.slots_pending || b.slots_allocated - a.slots_allocated || created(b) - created(a));
    const unfit = explained(`${show} ${owner} ${all.some(isWaiting)}`, () => neverFitting(all));
    const isFiltered = all.length > 0 || show || owner;
    const advice = isFiltered ? "None matches the filter." : ["Submit one with ", h("code", {}, "slotkeeper submit -- COMMAND"), "."];
    const widen = show !== "all" && [" ", h("a", { href: href("jobs", "", { q: route.query.get("q") ?? "", owner, show: "all" }) }, "Show ended jobs too")];
    const cut = FILTERS.has(show) && all.length >= LOADED_MAX && ` · only the first ${number(all.length)} are loaded; choose a shorter period`;
    return [
      heading("Jobs", [count(found.length, "job"), owner && ` of ${owner}`, cut], filter(route, "Filter by id, name, owner, queue or batch status"),
        FILTERS.has(show) && choice("since", periodOf(route.query), PERIODS, { rows: "" }),
        me && choice("owner", owner, [["", "Everyone's"], [me, "Mine"]], { rows: "" }),
        choice("show", show, [["", "Current"], ["waiting", "Waiting"], ["failed", "Failed"], ["finished", "Ended"], ["all", "All"]])),
      card(null, found.length === 0 ? empty(isFiltered ? "No jobs" : "No jobs are running or waiting", advice, widen)
        : fittedTable(jobColumns(unfit), found, rowLimit(route))),
    ];
  },
};

/** @param {Api.Job} job */
export const created = (job) => Date.parse(job.created_at);

/**
 * A batch that waits for a retry lacks no slot.
 * @param {Api.Job} job
 */
const isWaiting = (job) => job.slots_pending > 0 || job.batch?.status === "waiting";

/** @param {Api.Explanation | null} explanation */
export const neverFits = (explanation) => explanation?.causes.some(({ cause }) => cause === "never_fits") ?? false;

/**
 * Asks about the oldest jobs that have got nothing, because those that can never fit remain while the others start.
 * @param {Api.Job[]} all
 */
async function neverFitting(all) {
  const oldest = all.filter((job) => job.slots_pending > 0 && job.slots_allocated === 0).sort((a, b) => created(a) - created(b));
  /** @type {Set<string>} */
  const found = new Set();
  for (const { job_id: id } of oldest.slice(0, EXPLAINED_MAX)) {
    if (neverFits(await send(path`/v1/jobs/${id}/explain`).then((answer) => answer.json()).catch(() => null))) found.add(id);
  }
  return found;
}

/** @param {Api.Job} job */
const searchText = ({ job_id: id, name, owner, queue, batch }) =>
  [id, name, owner && `owner=${owner}`, `queue=${queue}`, batch && `status=${batch.skipped ? "skipped" : batch.status}`].filter(Boolean).join(" ");

/** @param {Api.Job} job */
export const jobDetails = ({ name, owner }) => [name, owner && `by ${owner}`].filter(Boolean).join(" · ");

/**
 * @param {Api.Job} job
 * @param {boolean} [isUnfit] whether something that it lacks can never fit
 */
export function jobBadge(job, isUnfit) {
  if (isUnfit && job.slots_pending > 0 && job.slots_allocated === 0) return badge("never_fits");
  if (job.batch?.skipped && job.state === "running") return badge("skipped");
  if (job.batch?.waits_for) return badge(WAITS.get(job.batch.waits_for) ?? "waiting");
  return badge(job.end_reason ?? job.status ?? job.state);
}

/** @type {(unfit?: Set<string>) => Column<Api.Job>[]} */
export const jobColumns = (unfit) => [
  ["Job", (job) => [link("jobs", job.job_id), flinkCluster(job.job_id) && h("span.chip", {}, "Flink"), job.is_service && h("span.chip", {}, "Service"),
    jobDetails(job) && h("div", {}, h("small", {}, jobDetails(job)))]],
  ["State", (job) => jobBadge(job, unfit?.has(job.job_id)), "untitled"],
  ["Tasks", ({ batch }) => batch && [h("small", {}, `${number(batch.succeeded)} of ${number(batch.tasks)} succeeded`,
    batch.failed > 0 && `, ${number(batch.failed)} failed`), progressBar(batch)], "nowrap untitled"],
  ["Queue", (job) => queueLink(job.queue), "narrow"],
  ["Priority", (job) => job.priority, "number"],
  ["Slots", ({ slots_allocated: held, slots_pending: missing }) => meter(held, held + missing, missing), "bar"],
  ["Held", (job) => number(job.slots_allocated), "number"],
  ["Missing", (job) => number(job.slots_pending || null), "number"],
  ["Resources", ({ used }) => (profileText(used) === "–" ? "–" : h("small", {}, profileText(used))), "untitled"],
  ["Age", (job) => duration(Date.now() - created(job)), "number"],
];

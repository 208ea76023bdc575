// The list of jobs.

import { list } from "../api.js";
import { h } from "../dom.js";
import { flinkCluster } from "../flink.js";
import { count, duration, number, profileText } from "../format.js";
import { href, matcher } from "../route.js";
import { badge, card, choice, empty, filter, heading, link, meter, rowLimit, table } from "../widgets.js";
import { progressBar } from "./batch.js";

/** @type {View<Api.Job[]>} */
export const jobs = {
  reloadsOn: ["show"],
  load: (route, onPartial) => list("/v1/jobs", { state: route.query.get("show") === "finished" ? "finished" : "running" }, onPartial),
  render: (all, route) => {
    const [show, matches] = [route.query.get("show") ?? "", matcher(route)];
    const found = all.filter((job) => matches(searchText(job)) && (show !== "waiting" || job.slots_pending > 0));
    found.sort((a, b) => b.slots_pending - a.slots_pending || b.slots_allocated - a.slots_allocated);
    const advice = all.length > 0 || show ? "None matches the filter." : ["Create one with ", h("code", {}, "slotkeeper jobs put NAME"), "."];
    return [
      heading("Jobs", count(found.length, "job"), filter(route, "Filter by id, name, owner, queue or batch status"),
        choice("show", show, [["", "Current"], ["waiting", "Waiting"], ["finished", "Finished"]])),
      card(null, found.length === 0 ? empty("No jobs", advice) : table(columns, found, rowLimit(route))),
    ];
  },
};

/** @param {Api.Job} job */
const searchText = ({ job_id: id, name, owner, queue, batch }) =>
  [id, name, owner && `owner=${owner}`, `queue=${queue}`, batch && `status=${batch.status}`].filter(Boolean).join(" ");

/** @param {Api.Job} job */
export const jobDetails = ({ name, owner }) => [name, owner && `by ${owner}`].filter(Boolean).join(" · ");

/** @param {Api.Job} job */
export const jobBadge = (job) => badge(job.end_reason ?? job.batch?.status ?? (job.slots_pending > 0 ? "waiting" : job.state));

/** @type {Column<Api.Job>[]} */
const columns = [
  ["Job", (job) => [link("jobs", job.job_id), flinkCluster(job.job_id) && h("span.chip", {}, "Flink"),
    jobDetails(job) && h("div", {}, h("small", {}, jobDetails(job)))]],
  ["State", jobBadge],
  ["Tasks", ({ batch }) => batch && [h("small", {}, `${number(batch.succeeded)} of ${number(batch.tasks)} succeeded`), progressBar(batch)], "nowrap"],
  ["Queue", (job) => h("a", { href: href("queues", "", { q: job.queue }) }, job.queue)],
  ["Priority", (job) => job.priority, "number"],
  ["Slots", ({ slots_allocated: held, slots_pending: missing }) => meter(held, held + missing, missing), "bar"],
  ["Held", (job) => number(job.slots_allocated), "number"],
  ["Missing", (job) => number(job.slots_pending || null), "number"],
  ["Resources", (job) => h("small", {}, profileText(job.used))],
  ["Age", (job) => duration(Date.now() - Date.parse(job.created_at)), "number"],
];

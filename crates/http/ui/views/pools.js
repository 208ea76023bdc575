// Pools and their workers.

import { list } from "../api.js";
import { h } from "../dom.js";
import { compareNames, count, date, duration, number, profileText } from "../format.js";
import { matcher } from "../route.js";
import { badge, card, chips, empty, facts, filter, fittedTable, heading, link, meter, rowLimit } from "../widgets.js";

/** @type {View<{all: Api.Pool[], workers: Api.Worker[]}>} */
export const pools = {
  // A worker's age changes without an event.
  showsStatus: true,
  load: async () => {
    const [all, workers] = await Promise.all([list("/v1/pools"), list("/v1/workers")]);
    return { all, workers: workers.sort((a, b) => compareNames(a.worker_id, b.worker_id)) };
  },
  render: ({ all, workers }, route) => {
    const matches = matcher(route);
    const found = workers.filter((worker) => matches(`${worker.worker_id} ${worker.pool} ${worker.state}`));
    const poolsFound = all.filter((pool) => matches(pool.name) || found.some((worker) => worker.pool === pool.name));
    const advice = all.length > 0 ? "None matches the filter." : "A pool starts workers when jobs lack slots, and stops idle ones.";
    return [
      heading("Pools", `${count(poolsFound.length, "pool")} · ${count(found.length, "worker")}`, filter(route, "Filter by pool, worker or state")),
      poolsFound.length === 0 ? card(null, empty("No pools", advice)) : [
        h("div.columns", {}, poolsFound.map(poolCard)),
        card("Workers", found.length === 0 ? empty("No workers", "They start on demand.") : fittedTable(workerColumns, found, rowLimit(route))),
      ],
    ];
  },
};

/** @param {Api.Pool} pool */
function poolCard({ name, template, workers, last_failure: failure, ...pool }) {
  const states = Object.entries(workers).filter(([, amount]) => amount > 0);
  const total = states.reduce((sum, [, amount]) => sum + amount, 0);
  return card([name, pool.deleting ? badge("deleting", "warn") : h("small", {}, `provider ${pool.provider}`)],
    h("span.gauge", {}, meter(workers.running, pool.max, total - workers.running), `${number(total)} of ${count(pool.max, "worker")}`),
    facts([
      ["Workers", states.map(([state, amount]) => `${number(amount)} ${state}`).join(" · ") || "none"],
      ["Each offers", [count(template.slots, "slot"), template.total_profile && ` · ${profileText(template.total_profile)}`]],
      ["Labels", Object.keys(template.labels).length > 0 && chips(template.labels)],
      ["Scaling", `${pool.thresholds ? "by thresholds" : "on demand"} · at least ${pool.min} · ${pool.spare} spare · idle for ${pool.idle_timeout}`],
      ["Cost per hour", pool.cost_per_hour > 0 && `${number(total * pool.cost_per_hour)} (${pool.cost_per_hour} each)`],
      ["Paused", pool.paused && "restored from a backup; see slotkeeper pools resume"],
      ["Next try", pool.retry_at && date(pool.retry_at)],
    ]),
    failure && h("p.notice.warn", {}, h("strong", {}, `Failed ${date(failure.at)}`), failure.cause));
}

/** @type {Column<Api.Worker>[]} */
const workerColumns = [
  ["Worker", (worker) => worker.worker_id, "nowrap"],
  ["Pool", (worker) => worker.pool],
  ["State", (worker) => badge(worker.state), "untitled"],
  ["TaskManager", (worker) => (worker.task_manager_id ? link("fleet", worker.task_manager_id) : "–")],
  ["Cause", (worker) => worker.cause ?? "–"],
  ["Age", (worker) => duration(Date.now() - Date.parse(worker.requested_at)), "number"],
];

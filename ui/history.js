// Samples the cluster's counts and this replica's metrics. The servers keep no history, so the plots begin when the page opens.

import { ApiError, hasStatus, send } from "./api.js";

const KEPT_MS = 10 * 60 * 1000;

export const status = {
  /** @type {"connecting" | "live" | "no_leader" | "unreachable"} */
  contact: "connecting",
  /** @type {Api.Overview | null} */
  overview: null,
  /** The replica that serves this page. */
  node: "",
  /** @type {Sample[]} oldest first */
  samples: [],
};

/**
 * The job of an ended batch stays `running` in the API, for its output.
 * @param {Api.Overview} overview
 */
export const currentJobs = ({ jobs_active: active, jobs, batches_ended: ended = 0 }) => active ?? jobs - ended;

/** @type {{time: number, totals: Map<string, number>} | null} */
let previous = null;
let mayReadMetrics = true;

/** Updates `status`. A value that could not be measured is NaN, which leaves a gap in its plot. */
export async function sample() {
  const time = Date.now();
  const values = { changes: NaN, requests: NaN, read: NaN, commit: NaN, sync: NaN, allocated: NaN, pending: NaN };
  try {
    if (mayReadMetrics) Object.assign(values, await sampleMetrics(time));
    const began = performance.now();
    const overview = await (await send("/v1/overview")).json();
    const percent = 100 / Math.max(1, overview.slots_total);
    Object.assign(values, { read: performance.now() - began, allocated: overview.slots_allocated * percent, pending: overview.pending_slots * percent });
    Object.assign(status, { overview, contact: "live" });
  } catch (error) {
    if (!(error instanceof ApiError) || ["unreachable", "unknown"].includes(error.problem.code)) status.contact = "unreachable";
    // A refusal of the token, or its rate limit, says nothing about the leader.
    else status.contact = error.status < 500 ? "live" : "no_leader";
  }
  if (status.contact === "no_leader") await readOwnOverview();
  status.samples = [...status.samples.filter((old) => old.time > time - KEPT_MS), { time, ...values }];
}

/**
 * Returns the rates since the previous sample, if there is one and the token's role may read the metrics.
 * @param {number} time
 */
async function sampleMetrics(time) {
  try {
    const response = await send("/metrics");
    const totals = sumByName(await response.text());
    // Behind a load balancer, two samples may come from different replicas.
    const node = response.headers.get("slotkeeper-node") ?? "";
    const before = node === status.node ? previous : null;
    previous = { time, totals };
    status.node = node;
    return before && rates(before.totals, totals, (time - before.time) / 1000);
  } catch (error) {
    if (!hasStatus(error, 403)) throw error;
    mayReadMetrics = false;
    return null;
  }
}

async function readOwnOverview() {
  const response = send("/v1/overview?consistency=stale");
  status.overview = await response.then((answer) => answer.json()).catch(() => status.overview);
}

/**
 * Adds up the series of each metric in Prometheus's text format.
 * @param {string} text
 */
function sumByName(text) {
  /** @type {Map<string, number>} */
  const totals = new Map();
  for (const [, name, value] of text.matchAll(/^slotkeeper_(\w+)(?:\{.*\})? (\S+)$/gm)) totals.set(name, (totals.get(name) ?? 0) + Number(value));
  return totals;
}

/**
 * @param {Map<string, number>} before
 * @param {Map<string, number>} now
 * @param {number} seconds
 */
function rates(before, now, seconds) {
  /** @param {string} name */
  const growth = (name) => {
    const difference = (now.get(name) ?? NaN) - (before.get(name) ?? NaN);
    // A restart resets the counters.
    return difference < 0 ? NaN : difference;
  };
  return {
    changes: growth("revision") / seconds,
    requests: growth("http_requests_total") / seconds,
    commit: (1000 * growth("round_duration_seconds_sum")) / growth("round_duration_seconds_count"),
    sync: (1000 * growth("log_sync_seconds_total")) / growth("log_syncs_total"),
  };
}

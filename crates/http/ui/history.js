// Samples the cluster's counts, its capacity and this replica's metrics. The servers keep no samples, so these begin when the page opens.

import { ApiError, hasStatus, list, mayOpen, read, send } from "./api.js";
import { takesWork } from "./grid.js";

const KEPT_MS = 10 * 60 * 1000;

export const status = {
  /** @type {Api.Overview | null} */
  overview: null,
  /** @type {Sample[]} oldest first */
  samples: [],
  /** @type {Record<Resource | "time", number>[]} the percentages that jobs hold, oldest first */
  utilisation: [],
};

/** @type {{time: number, node: string | null, totals: Map<string, number>} | null} */
let previous = null;
let mayReadMetrics = true;

/** Updates `status`. A value that could not be measured is NaN, which leaves a gap in its plot. */
export async function sample() {
  const time = Date.now();
  const values = { changes: NaN, requests: NaN, read: NaN, commit: NaN, sync: NaN };
  try {
    if (mayReadMetrics) Object.assign(values, await sampleMetrics(time));
    const began = performance.now();
    status.overview = await (await send("/v1/overview")).json();
    values.read = performance.now() - began;
  } catch (error) {
    // Without a leader, the server still has its own copy.
    if (error instanceof ApiError && error.status >= 500) status.overview = await read("/v1/overview").catch(() => status.overview);
  }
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
    const node = response.headers.get("slotkeeper-node");
    const before = node === previous?.node ? previous : null;
    previous = { time, node, totals };
    return before && rates(before.totals, totals, (time - before.time) / 1000);
  } catch (error) {
    if (!hasStatus(error, 403)) throw error;
    mayReadMetrics = false;
    return null;
  }
}

/**
 * Adds up the machines that the token sees, and extends `status.utilisation`.
 * @param {() => boolean} isWanted false ends the listing of a large fleet
 * @returns {Promise<Capacity | null>} null if it is no longer wanted
 */
export async function sampleCapacity(isWanted) {
  const seesFleet = mayOpen("fleet");
  /** @type {(Api.TaskManager & Api.Machine)[]} */
  const listed = seesFleet ? await list("/v1/task-managers", {}, isWanted) : (await read("/v1/machines")).items;
  if (!isWanted()) return null;

  const machines = listed.filter(({ state }) => !["lost", "pool"].includes(state)).map(seesFleet ? capacityOfTaskManager : capacityOfMachine);
  const [cores, memory, gpus] = [sumOf(machines, "cores"), sumOf(machines, "memory"), sumOf(machines, "gpus")];

  const newest = { time: Date.now(), cores: percentHeld(cores), memory: percentHeld(memory), gpus: percentHeld(gpus) };
  status.utilisation = [...status.utilisation.filter((old) => old.time > newest.time - KEPT_MS), newest];
  return { cores, memory, gpus };
}

/** @param {Supply} supply */
const percentHeld = ({ held, total }) => (100 * held) / total;

/** @type {(machines: Capacity[], resource: Resource) => Supply} */
const sumOf = (machines, resource) => machines.map((machine) => machine[resource]).reduce(
  (sum, one) => ({ total: sum.total + one.total, held: sum.held + one.held, free: sum.free + one.free, unavailable: sum.unavailable + one.unavailable }),
  supply(true));

/** @type {(isOpen: boolean, total?: number, rest?: number) => Supply} `rest` is what no job holds */
const supply = (isOpen, total = 0, rest = 0) => ({ total, held: total - rest, free: isOpen ? rest : 0, unavailable: isOpen ? 0 : rest });

/** @param {Api.TaskManager} taskManager */
function capacityOfTaskManager(taskManager) {
  const { total_profile: total, free_profile: rest, devices = [] } = taskManager;
  const isOpen = takesWork(taskManager);
  // A machine has its GPUs as an amount in its profile, or as devices.
  const cards = devices.filter(({ kind }) => kind === "gpu");
  return {
    cores: supply(isOpen, total.cpu_cores, rest.cpu_cores),
    memory: supply(isOpen, total.task_heap_memory, rest.task_heap_memory),
    gpus: cards.length > 0 ? supply(isOpen, cards.length, cards.reduce((sum, { free }) => sum + free, 0))
      : supply(isOpen, total.extended_resources?.gpu, rest.extended_resources?.gpu),
  };
}

/**
 * A machine with fixed slots is listed with the size of one slot, but with the free amounts of all.
 * @param {Api.Machine} machine
 */
function capacityOfMachine({ state, cpus, cpus_free: cpusFree, memory_bytes: memory, memory_free_bytes: memoryFree, gpus, gpus_free: gpusFree }) {
  const isOpen = state === "active";
  return {
    cores: supply(isOpen, cpus, Math.min(cpus, cpusFree)),
    memory: supply(isOpen, memory, Math.min(memory, memoryFree)),
    gpus: supply(isOpen, gpus, Math.min(gpus, gpusFree)),
  };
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

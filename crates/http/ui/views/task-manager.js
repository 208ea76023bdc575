// One TaskManager: its slots, resources and labels, with cordon and drain.

import { releaseAction, taskManagerActions } from "../actions.js";
import { mayOperate, path, readFromLeader } from "../api.js";
import { h } from "../dom.js";
import { amount, amounts, count, date, duration, number, resourceName } from "../format.js";
import { assignColours, colourOf, slotGrid } from "../grid.js";
import { href } from "../route.js";
import { badge, card, commandCell, chips, empty, facts, heading, link, logLink, meter, rowLimit, sentence, slotSize, table } from "../widgets.js";

/** @type {View<Api.TaskManager>} */
export const taskManager = {
  pollMs: 5000,
  load: (route) => readFromLeader(path`/v1/task-managers/${route.id}`),
  render: (machine, route) => {
    const { task_manager_id: id, state, problem, allocations, stuck_slots: stuck = [] } = machine;
    const health = healthOf(machine);
    assignColours(allocations.map((allocation) => allocation.job_id));
    return [
      heading([id, badge(state), health !== "healthy" && badge(health)],
        [h("a", { href: href("fleet") }, "Fleet"), ` · ${number(allocations.length)} of ${count(machine.slots_total, "slot")} held`],
        mayOperate() && taskManagerActions(machine)),
      problem && h("p.notice.bad", {}, h("strong", {}, "Problem"), sentence(problem)),
      h("div.columns", {},
        card("Use", slotGrid(machine, (allocation) => allocation.job_id), resources(machine), deviceUse(machine)),
        card("Details", details(machine))),
      stuck.length > 0 && card("Stuck slots",
        table([["Slot", (slot) => slot.slot_index], ["Why the work could not be stopped", (slot) => slot.detail]], stuck)),
      card("Allocations", allocations.length === 0 ? empty("No allocations", "No job holds a slot here.") : table([
        ["Job", (allocation) => [h("i.swatch", { class: colourOf(allocation.job_id) }), link("jobs", allocation.job_id)]],
        ...allocationColumns(mayOperate()),
      ], allocations, rowLimit(route))),
    ];
  },
};

/**
 * A machine that only some queues avoid is `healthy` in the API, and has a problem.
 * @param {Api.TaskManager} machine
 */
export const healthOf = ({ health, problem }) => (health === "healthy" && problem ? "quarantined" : health);

/** @param {number} share */
const percent = (share) => `${Math.round(share * 1000) / 10}\u00a0%`;

/** @param {Api.Allocation} allocation */
function allocationState({ state, unreachable, stopping, revoke_at: end }) {
  if (unreachable || stopping) return badge(unreachable ? "unreachable" : "stopping");
  return [badge(state), end && h("small", {}, ` until ${date(end)}`)];
}

/** @type {Column<Api.Allocation>[]} */
const readOnlyColumns = [
  ["Slot", (allocation) => allocation.slot_index, "number"],
  ["State", allocationState],
  ["Requirement", (allocation) => allocation.requirement ?? "–"],
  ["Resources", ({ profile, devices = [] }) => [slotSize(profile),
    ...devices.map(({ kind, id, share }) => ` · ${share < 1 ? `${percent(share)} of ` : ""}${kind} ${id}`)]],
  ["Process", ({ launch }) => commandCell(launch)],
  ["Token", (allocation) => h("span", { title: `Allocation ${allocation.allocation_id}` }, allocation.fencing_token), "number"],
  ["Output", (allocation) => allocation.launch && logLink(allocation.job_id, allocation, allocation.task?.batch ? allocation.task.index : undefined)],
];

/** @type {(mayRelease: boolean) => Column<Api.Allocation>[]} */
export const allocationColumns = (mayRelease) => (mayRelease ? [...readOnlyColumns, ["Action", releaseAction, "action"]] : readOnlyColumns);

/** @param {Api.TaskManager} machine */
function resources(machine) {
  const free = amounts(machine.free_profile);
  return facts([...amounts(machine.total_profile)].filter(([, total]) => total > 0).map(([resource, total]) => {
    const used = total - (free.get(resource) ?? 0);
    return [resourceName(resource), h("span.gauge", {}, meter(used, total), `${amount(resource, used)} of ${amount(resource, total)}`)];
  }));
}

/** @param {Api.TaskManager} machine */
function deviceUse({ devices = [] }) {
  return devices.length > 0 && facts(devices.map(({ kind, id, free }) =>
    [`${kind} ${id}`, h("span.gauge", {}, meter(1 - free, 1), `${percent(1 - free)} granted`)]));
}

/** @param {Api.TaskManager} machine */
function details(machine) {
  const { last_heartbeat_ago_ms: heard, enforces_limits: limits } = machine;
  const restricted = machine.labels["gpu.restricted"];
  return facts([
    ["Address", h("code", {}, machine.address)],
    ["Pool", machine.pool && h("a", { href: href("pools", "", { q: `"${machine.pool}"` }) }, machine.pool)],
    ["Labels", Object.keys(machine.labels).length > 0 && chips(machine.labels)],
    ["Launchers", machine.launchers?.join(", ")],
    ["CPU and memory limits", limits !== undefined && (limits ? "enforced" : badge("not enforced", "warn"))],
    ["GPU access", restricted && (restricted === "true" ? "only the cards of each slot" : badge("not restricted", "warn"))],
    ["Registered", `${date(machine.registered_at)}, epoch ${machine.epoch}`],
    ["Last heartbeat", typeof heard === "number" && `${duration(heard)} ago`],
    ["Drain deadline", machine.drain_deadline && date(machine.drain_deadline)],
    ["Lost since", machine.lost_since && date(machine.lost_since)],
    ["Exclusive to", machine.exclusive_to && link("jobs", machine.exclusive_to)],
  ]);
}

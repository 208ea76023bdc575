// The tree of queues, with each queue's use against its guarantee and its maximum, and the limits of its jobs.

import { list } from "../api.js";
import { h } from "../dom.js";
import { amount, amounts, amountText, bytes, count, number, resourceName } from "../format.js";
import { href, matcher } from "../route.js";
import { badge, card, choice, empty, filter, fittedTable, heading, percent, rowLimit } from "../widgets.js";

/** @typedef {{queue: Api.Queue, path: string[], used: number, guaranteed?: number, maximum?: number, hasChildren: boolean}} Row */

/** @type {View<Api.Queue[]>} */
export const queues = {
  // A waiting request causes no event.
  pollMs: 10000,
  load: () => list("/v1/queues"),
  render: (all, route) => {
    const [resource, matches] = [route.query.get("resource") ?? mostLimited(all), matcher(route)];
    const named = all.flatMap(({ used, guaranteed, maximum }) => [used, guaranteed, maximum].flatMap((profile) => [...amounts(profile)]));
    const resources = new Set(["slots", resource, ...named.filter(([, value]) => value > 0).map(([name]) => name)]);
    const rows = tree(all, resource).filter((row) => matches(row.path.join(" ")));
    const scale = rows.reduce((most, row) => Math.max(most, row.used, row.guaranteed ?? 0, row.maximum ?? 0), 0);
    const legend = [["c0", "used"], ["c1", "used above the guarantee"], ["guarantee", "guarantee"], ["maximum", "maximum"]];
    return [
      heading("Queues", count(rows.length, "queue"), filter(route, "Filter by name"),
        choice("resource", resource, [...resources].map((name) => [name, resourceName(name)]))),
      h("ul.legend", {}, legend.map(([style, label]) => h("li", {}, h("i.swatch", { class: style }), label))),
      card(null, rows.length === 0 ? empty("No queues", "None matches the filter.") : fittedTable([
        ["Queue", name, "nowrap"],
        ["Use", (row) => useBar(row, scale), "bar wide"],
        ["Used", (row) => amount(resource, row.used), "number"],
        ["Guarantee", ({ queue }) => ceilingCell(queue.guaranteed, resource), "number"],
        ["Maximum", ({ queue }) => ceilingCell(queue.maximum, resource), "number"],
        ["Weight", (row) => number(row.queue.weight), "number"],
        ["Jobs", jobsCell, "number"],
        ["Missing slots", (row) => number(row.queue.pending || null), "number"],
      ], rows, rowLimit(route))),
      limitsCard(rows.map(({ queue }) => queue), route),
    ];
  },
};

/**
 * The amount of the chosen resource, and below it those of the other resources.
 * @param {Api.Amounts} ceiling
 * @param {string} resource
 */
function ceilingCell(ceiling, resource) {
  const chosen = amounts(ceiling).get(resource);
  const others = [...amounts(ceiling)].filter(([name]) => name !== resource).map((part) => h("small.line", {}, amountText(part)));
  if (others.length === 0) return amount(resource, chosen);
  return [chosen !== undefined && amount(resource, chosen), others];
}

/**
 * The number includes the jobs of the queue's children, which the filter of the jobs would not find.
 * @param {Row} row
 */
function jobsCell({ queue, hasChildren }) {
  const text = number(queue.jobs_active || null);
  return queue.jobs_active > 0 && !hasChildren ? h("a", { href: href("jobs", "", { q: `queue=${queue.name}` }) }, text) : text;
}

/**
 * A maximum of 0 is a limit too.
 * @param {Api.Amounts | null | undefined} ceiling
 */
const ceilingText = (ceiling) => [...amounts(ceiling ?? {})].map(amountText).join(" · ") || "–";

/** @type {Column<Api.Queue & Api.QueueLimits>[]} */
const limitColumns = [
  ["Default time", (queue) => queue.time_default ?? "–", "number"],
  ["Maximum time", (queue) => queue.time_max ?? "–", "number"],
  // The server writes it in bytes, as in `1024B`.
  ["Default memory per core", ({ memory_per_core_default: size }) => (size ? bytes(parseInt(size, 10)) : "–"), "number"],
  ["Maximum per owner", (queue) => ceilingText(queue.owner_maximum)],
  ["Borrows at most", (queue) => ceilingText(queue.borrowing_limit)],
  ["Lends at most", (queue) => ceilingText(queue.lending_limit)],
  ["Running jobs at most", (queue) => number(queue.running_jobs_max), "number"],
  ["Missing slots at most", (queue) => number(queue.pending_max), "number"],
  ["Highest priority", (queue) => number(queue.priority_max), "number"],
  ["Work", (queue) => (queue.tasks_only ? "only tasks" : "–")],
];

/**
 * Leaves out the queues without a limit, and the limits that no queue has.
 * @param {Api.Queue[]} shown
 * @param {Route} route
 */
function limitsCard(shown, route) {
  const all = shown.map((queue) => ({ ...queue, ...queue.effective_limits }));
  const columns = limitColumns.filter(([, cell]) => all.some((queue) => cell(queue) !== "–"));
  const limited = all.filter((queue) => columns.some(([, cell]) => cell(queue) !== "–"));

  return limited.length > 0 && card(["Limits", h("small", {}, "including inherited ones on time, memory and owners")],
    fittedTable([["Queue", (queue) => queue.name, "name"], ...columns], limited, rowLimit(route)));
}

/**
 * The resource that most guarantees name, or else most maximums. Slots win a tie.
 * @param {Api.Queue[]} all
 */
function mostLimited(all) {
  /** @param {Api.Amounts[]} limits */
  const named = (limits) => limits.flatMap((limit) => [...amounts(limit)].filter(([, value]) => value > 0).map(([resource]) => resource));
  const guaranteed = named(all.map((queue) => queue.guaranteed));
  const times = new Map([["slots", 0]]);
  for (const resource of guaranteed.length > 0 ? guaranteed : named(all.map((queue) => queue.maximum))) times.set(resource, (times.get(resource) ?? 0) + 1);
  return [...times].sort((a, b) => b[1] - a[1])[0][0];
}

/**
 * Each queue, followed by its children.
 * @param {Api.Queue[]} all
 * @param {string} resource
 */
function tree(all, resource) {
  /** @type {Map<string | null, Api.Queue[]>} */
  const children = new Map();
  const shown = new Set(all.map((queue) => queue.name));
  for (const queue of all) {
    // A tenant does not see the queues above its own.
    const parent = shown.has(queue.parent ?? "") ? queue.parent : null;
    children.set(parent, [...(children.get(parent) ?? []), queue]);
  }
  /** @type {(parent: string | null, above: string[]) => Row[]} */
  const below = (parent, above) => (children.get(parent) ?? []).flatMap((queue) => {
    const [counted = 0, guaranteed, maximum] = [queue.used, queue.guaranteed, queue.maximum].map((profile) => amounts(profile).get(resource));
    // A limit on `gpu` also applies to devices.
    const used = counted + (resource === "gpu" ? (queue.used.extended_resources?.["gpu.millidevices"] ?? 0) / 1000 : 0);
    const path = [...above, queue.name];
    return [{ queue, path, used, guaranteed, maximum, hasChildren: children.has(queue.name) }, ...below(queue.name, path)];
  });
  return below(null, []);
}

/** @param {Row} row */
function name({ queue, path }) {
  return h("span.branch", { class: path.length > 1 && "child", style: { marginLeft: `${20 * Math.max(0, path.length - 2)}px` }, title: path.join(" / ") },
    queue.name, queue.state !== "running" && badge(queue.state));
}

/**
 * @param {Row} row
 * @param {number} scale
 */
function useBar({ used, guaranteed, maximum }, scale) {
  const within = Math.min(used, guaranteed ?? used);
  return h("span.meter.use", {},
    h("i", { style: { width: percent(within, scale) } }),
    h("i.c1", { style: { width: percent(used - within, scale) } }),
    guaranteed !== undefined && h("b.guarantee", { style: { left: percent(guaranteed, scale) } }),
    maximum !== undefined && h("b.maximum", { style: { left: percent(maximum, scale) } }));
}

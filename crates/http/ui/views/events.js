// The newest events.

import { h } from "../dom.js";
import { clock, date, plain, words } from "../format.js";
import { stream } from "../live.js";
import { matcher } from "../route.js";
import { card, chips, choice, empty, filter, fittedTable, heading, link, rowLimit, sentence, warning } from "../widgets.js";

const OWN_COLUMNS = ["id", "kind", "revision", "time", "job_id", "task_manager_id", "allocation_id"];

/** @type {Api.Event[]} */
let shown = [];

/** @type {View<null>} */
export const events = {
  load: async () => null,
  render: (_, route) => {
    const isPaused = route.query.get("updates") === "paused";
    if (!isPaused || shown.length === 0) shown = stream.events;
    const matches = matcher(route);
    const found = shown.filter((event) => matches(searchText(event)));
    const summary = stream.hasGaps ? ["Some events are left out here. ", h("code", {}, "slotkeeper events --follow"), " shows all."] : "Newest first";
    return [
      heading("Events", summary, filter(route, "Filter by kind, job or TaskManager"),
        choice("updates", isPaused ? "paused" : "", [["", "Live"], ["paused", "Paused"]])),
      card(null, found.length === 0 && shown.length > 0 ? empty("No events", "None matches the filter.") : eventTable(found, rowLimit(route))),
    ];
  },
};

/**
 * @param {Api.Event[]} rows
 * @param {number} [limit]
 */
export function eventTable(rows, limit) {
  const { problem } = stream;
  if (rows.length > 0) return [problem && warning("No new events arrive. ", sentence(problem)), fittedTable(eventColumns, rows, limit)];
  if (problem === null) return h("p.loading", {}, "Loading…");
  return problem ? empty("The events could not be loaded", sentence(problem)) : empty("No events", "Changes of the cluster appear here as they happen.");
}

/** @type {Column<Api.Event>[]} */
const eventColumns = [
  ["Time", (event) => h("time", { title: `${date(event.time)}, event ${event.id}` }, clock(event.time))],
  ["Event", (event) => words(event.kind), "nowrap untitled"],
  ["Job", (event) => event.job_id && link("jobs", event.job_id)],
  ["TaskManager", (event) => event.task_manager_id && link("fleet", event.task_manager_id)],
  ["Details", (event) => chips(details(event)), "untitled"],
];

/** @param {Api.Event} event */
function searchText(event) {
  return [event.kind, event.job_id, event.task_manager_id, event.allocation_id, ...Object.entries(details(event)).map((pair) => pair.join("="))].join(" ");
}

/** @param {Api.Event} event */
function details(event) {
  // The `cause` is exact. The `reason` beside it repeats it, or is only the nearest one for an exit and on a server of 0.7.0.
  const hidden = event.cause ? [...OWN_COLUMNS, "reason"] : OWN_COLUMNS;
  const members = Object.entries(event).filter(([name]) => !hidden.includes(name));
  return Object.fromEntries(members.map(([name, value]) => [name, typeof value === "string" ? plain(value) : JSON.stringify(value)]));
}

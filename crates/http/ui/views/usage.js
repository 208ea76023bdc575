// Past use: a plot by day, and a table that can be saved as CSV.

import { read } from "../api.js";
import { dayChart } from "../chart.js";
import { h } from "../dom.js";
import { save } from "../download.js";
import { duration, number } from "../format.js";
import { href, setQuery } from "../route.js";
import { card, choice, empty, heading, meter, rowLimit, table, warning } from "../widgets.js";

const DAY_MS = 86400000;

/** @typedef {"core_hours" | "gpu_hours" | "slot_hours"} Measure */
/** @typedef {Record<"days" | "listed" | "queues" | "owners", Api.Usage>} Answers the last two have no filter, and fill the menus */

/** @type {[Measure, string][]} */
const MEASURES = [["core_hours", "Core-hours"], ["gpu_hours", "GPU-hours"], ["slot_hours", "Slot-hours"]];
/** @type {[string, string][]} */
const RANGES = [["7d", "7 days"], ["30d", "30 days"], ["90d", "90 days"], ["365d", "365 days"]];
/** @type {[string, string][]} */
const GROUPS = [["queue", "Queue"], ["owner", "Owner"], ["day", "Day"]];
/** @type {Exclude<keyof Api.UsageRow, "key">[]} */
const CSV_FIGURES = ["slot_hours", "core_hours", "gpu_hours", "waits", "wait_mean_s", "wait_max_s", "cpu_used_share"];

/** @type {View<Answers>} */
export const usage = {
  restMs: 10000,
  pollMs: 30000,
  reloadsOn: ["since", "by", "queue", "owner"],
  load: loadAnswers,
  render: ({ days, listed, queues, owners }, route) => {
    const [measure, title] = chosen(MEASURES, route.query.get("measure") ?? defaultMeasure(queues));
    const total = days.rows.reduce((sum, row) => sum + row[measure], 0);
    return [
      heading("Usage", `${dayOf(days.since)} to ${dayOf(days.until)}, in UTC`,
        menu(route, "queue", "All queues", queues), menu(route, "owner", "All owners", owners),
        choice("since", chosen(RANGES, route.query.get("since"))[0], RANGES)),
      !days.is_complete && warning("The cluster has dropped the oldest days of this range, so the figures are too low."),
      h("section.card.chart", {},
        h("div.heading", {}, h("h2", {}, `${title} by day`, h("small", {}, `${hours(total)} in all`)), choice("measure", measure, MEASURES)),
        dayChart(title, everyDay(days, measure), hours)),
      card(null,
        h("div.heading", {}, choice("by", chosen(GROUPS, route.query.get("by"))[0], GROUPS, { rows: "" }),
          h("button", { onclick: () => save(`usage-by-${listed.by}-${dayOf(listed.until)}.csv`, [new Blob([csv(listed)])]) }, "Download CSV")),
        listed.rows.length === 0 ? empty("No use", "No job of this choice has held a slot in these days.") : usageTable(listed, measure, route)),
    ];
  },
};

/**
 * Jobs without a profile have no cores, so a plot of core-hours would be empty.
 * @param {Api.Usage} answer
 */
const defaultMeasure = ({ rows }) => (rows.length > 0 && rows.every((row) => row.core_hours === 0) ? "slot_hours" : "core_hours");

/**
 * The option that the address names, or else the first.
 * @template {string} T
 * @param {[T, string][]} options
 * @param {string | null} value
 */
const chosen = (options, value) => options.find(([known]) => known === value) ?? options[0];

/** @param {string | number} time */
const dayOf = (time) => new Date(time).toISOString().slice(0, 10);

/** @param {number} value */
const hours = (value) => (value > 0 && value < 0.005 ? "< 0.01" : value.toLocaleString("en", { minimumFractionDigits: 2, maximumFractionDigits: 2 }));

/** @param {number | null} seconds */
const wait = (seconds) => (seconds === null ? "–" : duration(1000 * seconds));

/**
 * @param {Route} route
 * @returns {Promise<Answers>}
 */
async function loadAnswers({ query }) {
  const [[since], [by]] = [chosen(RANGES, query.get("since")), chosen(GROUPS, query.get("by"))];
  const filters = Object.fromEntries([...query].filter(([name, value]) => value && ["queue", "owner"].includes(name)));
  /** @type {Map<string, Promise<any>>} equal questions are asked once */
  const asked = new Map();
  const [days, listed, queues, owners] = await Promise.all([{ by: "day", ...filters }, { by, ...filters }, { by: "queue" }, { by: "owner" }].map((question) => {
    const key = JSON.stringify(question);
    if (!asked.has(key)) asked.set(key, read("/v1/usage", { since, ...question }));
    return asked.get(key);
  }));
  return { days, listed, queues, owners };
}

/**
 * @param {Route} route
 * @param {string} parameter
 * @param {string} all the label of the choice without a filter
 * @param {Api.Usage} answer
 */
function menu(route, parameter, all, { rows }) {
  const value = route.query.get(parameter) ?? "";
  const names = [...new Set(["", value, ...rows.map(({ key }) => key)])].sort();
  /** @param {{target: HTMLSelectElement}} event */
  const onchange = (event) => setQuery({ [parameter]: names[event.target.selectedIndex], rows: "" });
  const selectedIndex = names.indexOf(value);
  /** @param {HTMLSelectElement} select its choice can be set only once it has its options */
  const ref = (select) => select.selectedIndex !== selectedIndex && Object.assign(select, { selectedIndex });
  return h("select", { "aria-label": `Filter by ${parameter}`, onchange, ref }, names.map((name) => h("option", {}, name || all)));
}

/**
 * The answer leaves out the days without use.
 * @param {Api.Usage} answer
 * @param {Measure} measure
 * @returns {[string, number][]}
 */
function everyDay({ since, until, rows }, measure) {
  const [first, values] = [Date.parse(since), new Map(rows.map((row) => [row.key, row[measure]]))];
  const length = Math.max(1, Math.floor((Date.parse(until) - first) / DAY_MS) + 1);
  return Array.from({ length }, (_, index) => dayOf(first + index * DAY_MS)).map((day) => [day, values.get(day) ?? 0]);
}

/**
 * @param {Api.Usage} answer
 * @param {Measure} measure
 * @param {Route} route
 */
function usageTable({ by, rows }, measure, route) {
  const sorted = [...rows].sort((a, b) => (by === "day" ? b.key.localeCompare(a.key) : b[measure] - a[measure]));
  const total = rows.reduce((sum, row) => sum + row[measure], 0);
  /** @param {Api.UsageRow} row */
  const name = ({ key }) => {
    if (key === "") return h("small", {}, "No owner");
    return by === "day" ? key : h("a", { href: href("usage", "", { ...Object.fromEntries(route.query), [by]: key }) }, key);
  };
  return table([
    [chosen(GROUPS, by)[1], name, "nowrap"],
    ["Share", (row) => meter(row[measure], total), "bar"],
    ...MEASURES.map(([key, title]) => /** @type {Column<Api.UsageRow>} */ ([title, (row) => hours(row[key]), "number"])),
    ["CPU used", ({ cpu_used_share: share }) => (share === null ? "–" : `${Math.round(100 * share)} %`), "number"],
    ["Waits", (row) => number(row.waits), "number"],
    ["Mean wait", (row) => wait(row.wait_mean_s), "number"],
    ["Longest wait", (row) => wait(row.wait_max_s), "number"],
  ], sorted, rowLimit(route));
}

/** @param {Api.Usage} answer */
function csv({ by, rows }) {
  const lines = [[by, ...CSV_FIGURES], ...rows.map((row) => [csvText(row.key), ...CSV_FIGURES.map((figure) => row[figure] ?? "")])];
  return lines.map((cells) => `${cells.join(",")}\r\n`).join("");
}

/**
 * A spreadsheet runs a cell that starts like a formula, also in quotes. An apostrophe makes it text.
 * @param {string} text
 */
function csvText(text) {
  const safe = /^[\s=+\-@]/.test(text) ? `'${text}` : text;
  return /[\s",;]/.test(safe) ? `"${safe.replaceAll("\"", "\"\"")}"` : safe;
}

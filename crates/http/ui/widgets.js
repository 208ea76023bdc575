// The parts that several views share.

import { mayOpen } from "./api.js";
import { Painter, spans } from "./colours.js";
import { h } from "./dom.js";
import { commandText, number, plain, profileSummary, profileText, setupCommand, words } from "./format.js";
import { href, setQuery } from "./route.js";

const ROWS = 100;
const ROWS_MAX = 5000;

/** @type {[string, string[]][]} */
const TONES = [
  ["good", ["active", "running", "leader", "healthy", "succeeded", "live", "stable", "serving"]],
  ["warn", ["cordoned", "draining", "pending", "suspect", "flapping", "candidate", "stopped", "requested", "starting", "stopping", "waiting", "retrying",
    "preparing", "saving", "switching", "deploying", "interrupted", "quarantined", "held", "waits_for_job", "waits_for_begin_date", "pulling", "paused",
    "setting_up", "incomplete", "updating", "outdated"]],
  ["bad", ["lost", "unreachable", "start_failed", "task_manager_lost", "slot_stuck", "failed", "unavailable", "restarting", "rolled_back", "unhealthy",
    "setup_failed", "never_fits", "never_ready", "crash_loop", "halted"]],
];

/**
 * A state, in the colour of its meaning.
 * @param {string} state
 * @param {string} [tone]
 */
export function badge(state, tone = TONES.find(([, states]) => states.includes(state))?.[0]) {
  return h("span.badge", { class: tone }, words(state));
}

/**
 * A text of the server, which puts names in backticks.
 * @param {string} text
 */
export const sentence = (text) => plain(text).split("`").map((part, index) => (index % 2 === 1 ? h("code", {}, part) : part));

/**
 * Why a process ended, and the end of its stderr.
 * @param {string | null | undefined} detail
 * @param {Pick<Api.Exit, "stderr_tail"> | null | undefined} exit
 */
export function endDetail(detail, exit) {
  return [detail && plain(detail), exit?.stderr_tail && h("div.stderr", {}, h("pre", {}, spans(new Painter().paint(exit.stderr_tail))))];
}

/**
 * The command of a launch in a table, and below it that of its set-up.
 * @param {Api.Allocation["launch"] | null} launch
 */
export function commandCell(launch) {
  if (!launch) return "–";
  const setup = setupCommand(launch);
  return [h("code.command", {}, commandText(launch)), setup && h("code.command", {}, h("small", {}, "Set-up: "), setup)];
}

/** @param {Api.Row} row */
export const rowName = ({ line, text }) => [`line ${line}`, text && [": ", h("code", {}, plain(text))]];

/** @param {Child[]} text */
export const warning = (...text) => h("p.notice.warn", {}, text);

/** The servers send these ids in place of a job that the token may not see. */
const HIDDEN_JOBS = new Set(["a-job-of-another-queue", "another-job"]);

/**
 * A link to an object, or only its name if the token may not open it.
 * @param {string} section
 * @param {string} id
 */
export function link(section, id) {
  if (section === "jobs" && HIDDEN_JOBS.has(id)) {
    return h("i", {}, id.replaceAll("-", " "));
  }
  return mayOpen(section) ? h("a", { href: href(section, id) }, id) : id;
}

/** @param {string} name */
export const queueLink = (name) => h("a", { href: href("queues", "", { q: name }) }, name);

/**
 * A job in a sentence.
 * @param {string} id
 */
export const jobPhrase = (id) => [!HIDDEN_JOBS.has(id) && "job ", link("jobs", id)];

/**
 * @param {number} task
 * @param {Route} route of the task's job
 */
export function taskLink(task, { id, query }) {
  return h("a", { href: href("jobs", id, { ...Object.fromEntries(query), task: String(task) }), title: `Attempts of task ${task}` }, task);
}

/**
 * A link to the output of one process, or to its error if it has failed.
 * @param {string} job
 * @param {{allocation_id: string, task_manager_id: string, exit?: Api.Exit | null, cause?: string | null}} process
 * @param {number} [task]
 */
export function logLink(job, { allocation_id: process, task_manager_id: on, exit, cause }, task) {
  const stream = cause === "setup_failed" ? "setup" : exit?.stderr_tail && exit.code !== 0 ? "stderr" : "";
  return h("a", { href: href("logs", job, { task: String(task ?? ""), process, on, stream }) }, "Logs");
}

/**
 * Links to the logs and the files of a task's newest attempt, or of the process that `query` names.
 * @param {string} job
 * @param {Record<string, string>} query
 */
export const outputLinks = (job, query) => [h("a", { href: href("logs", job, query) }, "Logs"), " ", h("a", { href: href("files", job, query) }, "Files")];

/**
 * @param {Child} title
 * @param {Child} summary
 * @param {Child[]} controls
 */
export function heading(title, summary, ...controls) {
  return h("header.heading", {}, h("div", {}, h("h1", {}, title), h("p", {}, summary)), h("div.controls", {}, controls));
}

/**
 * @param {Child} title
 * @param {Child[]} content
 */
export const card = (title, ...content) => h("section.card", {}, title !== null && h("h2", {}, title), content);

/**
 * @param {string} title
 * @param {Child[]} advice
 */
export const empty = (title, ...advice) => h("div.empty", {}, h("strong", {}, title), h("p", {}, advice));

/**
 * A large figure.
 * @param {string} label
 * @param {Child} value
 * @param {Child} note
 * @param {string} [target]
 */
export function tile(label, value, note, target) {
  return h(target ? "a.tile" : "div.tile", { href: target }, h("span", {}, label), h("strong", {}, value), h("small", {}, note));
}

/** @param {[string, Child][]} pairs those without a value are left out */
export function facts(pairs) {
  return h("dl", {}, pairs.filter(([, value]) => value || value === 0).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
}

/**
 * A profile in a table. It stays on one line, because a column beyond a phone's edge would wrap, and make every row high.
 * @param {Api.Amounts} profile
 */
export const slotSize = (profile) => h("span.nowrap", { title: profileText(profile) }, profileSummary(profile));

/** @param {Record<string, string>} labels */
export const chips = (labels) => h("span.chips", {}, Object.entries(labels).map(([key, value]) => h("span.chip", {}, `${key}=${value}`)));

/**
 * @param {number} part
 * @param {number} whole
 */
export const percent = (part, whole) => `${whole > 0 ? Math.min(100, (100 * part) / whole) : 0}%`;

/**
 * A bar of what is held, followed by what is missing.
 * @param {number} held
 * @param {number} whole
 * @param {number} [missing]
 */
export function meter(held, whole, missing = 0) {
  return h("span.meter", {}, h("i", { style: { width: percent(held, whole) } }), h("i.missing", { style: { width: percent(missing, whole) } }));
}

/**
 * The input for the filter `q`.
 * @param {Route} route
 * @param {string} label
 * @param {Record<string, string>} [resets] what typing also sets
 */
export function filter(route, label, resets = {}) {
  /** @param {{target: HTMLInputElement}} event */
  const oninput = (event) => setQuery({ ...resets, q: event.target.value, rows: "" });
  return h("input.filter", { type: "search", placeholder: label, "aria-label": label, maxlength: 256, value: route.query.get("q") ?? "", oninput });
}

/**
 * Buttons that set one parameter of the address.
 * @param {string} parameter
 * @param {string} chosen
 * @param {[string, string][]} options values and labels
 * @param {Record<string, string>} [resets] what each button also sets
 */
export function choice(parameter, chosen, options, resets = {}) {
  const buttons = options.map(([value, label]) =>
    h("button", { "aria-pressed": String(value === chosen), onclick: () => setQuery({ ...resets, [parameter]: value }) }, label));
  return h("div.choice", { role: "group", "aria-label": parameter }, buttons);
}

/**
 * How many items a view shows.
 * @param {Route} route
 * @param {number} [first]
 */
export const rowLimit = (route, first = ROWS) => Math.min(ROWS_MAX, Math.max(first, Number(route.query.get("rows")) || 0));

/**
 * Says how much of a list is shown, and offers more.
 * @param {number} shown
 * @param {number} total
 */
export function more(shown, total) {
  const button = h("button", { onclick: () => setQuery({ rows: String(2 * shown) }) }, "Show more");
  return shown < total && h("p.more", {}, `The first ${number(shown)} of ${number(total)}`, shown < ROWS_MAX && button);
}

/**
 * The links of a list that the server pages, which set the parameter `cursor`.
 * @param {Route} route
 * @param {string} [next] the cursor of the next page
 */
export function pageLinks({ section, id, query }, next) {
  /** @type {(label: string, cursor: string) => Tree} */
  const pageLink = (label, cursor) => h("a.button", { href: href(section, id, { ...Object.fromEntries(query), cursor }) }, label);
  return (query.has("cursor") || next) && h("p.more", {}, query.has("cursor") && pageLink("First page", ""), next && pageLink("Next page", next));
}

/**
 * @template T
 * @param {Column<T>[]} columns
 * @param {T[]} rows
 * @param {number} [limit]
 */
export function table(columns, rows, limit = rows.length) {
  const head = h("tr", {}, columns.map(([title, , style]) => h("th", { class: style, scope: "col" }, title)));
  /** @param {T} row */
  const cells = (row) => columns.map(([title, cell, style]) => {
    const content = cell(row);
    return h("td", { class: style, "data-title": title, "data-is-empty": content === "–" }, content);
  });
  const body = rows.slice(0, limit).map((row) => h("tr", {}, cells(row)));
  return [h("div.scroll", {}, h("table", {}, h("thead", {}, head), h("tbody", {}, body))), more(limit, rows.length)];
}

/**
 * A table that needs no scrolling: long names wrap, and on a narrow screen the cells of a row follow each other with their titles.
 * @template T
 * @param {Column<T>[]} columns the class `untitled` marks those that are clear without their title
 * @param {T[]} rows
 * @param {number} [limit]
 */
export const fittedTable = (columns, rows, limit) => h("div.fitted", {}, table(columns, rows, limit));

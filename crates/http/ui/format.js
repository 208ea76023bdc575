// Numbers, sizes and times as text.

const NUMBER = new Intl.NumberFormat("en", { maximumFractionDigits: 3 });
const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** The plain resources of a profile, with their names on the page. */
const RESOURCES = new Map([
  ["slots", "Slots"],
  ["cpu_cores", "CPU cores"],
  ["task_heap_memory", "Heap"],
  ["task_off_heap_memory", "Off-heap"],
  ["managed_memory", "Managed memory"],
  ["network_memory", "Network memory"],
]);

/* eslint-disable no-control-regex */
/** Colours and cursor moves; titles and links; short escapes; other control characters but tabs and line ends. */
const TERMINAL_CODES = /\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b\n]*(?:\x07|\x1b\\)|\x1b[ -/]*[0-~]|[\0-\x08\v\f\x0e-\x1f\x7f-\x9f]/g;
/** The start of such a code at the end of a text. */
export const UNFINISHED_CODE = /\x1b(?:\[[0-?]{0,64}|\][^\x07\x1b\n]{0,2048}\x1b?|[ -/]?)$/;
/* eslint-enable no-control-regex */

/** @param {string} text */
export const withoutCodes = (text) => text.replace(TERMINAL_CODES, "");

/**
 * What a program wrote for a terminal, without the codes that a browser draws as boxes.
 * @param {string} text
 */
export const plain = (text) => withoutCodes(text).replace(/\r\n?/g, "\n");

/** @param {string} text */
export const fromBase64 = (text) => Uint8Array.from(atob(text), (character) => character.charCodeAt(0));

/** @param {number | null | undefined} value */
export const number = (value) => (value === null || value === undefined ? "–" : NUMBER.format(value));

/** @param {number} value */
export const short = (value) => SHORT.format(value);

/**
 * @param {number} value
 * @param {string} noun
 */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {string} name a name of the API, such as `no_free_slot` */
export const words = (name) => (name === "max_duration" ? "time limit" : name.replaceAll("_", " "));

/** Compares names so that `tm-2` comes before `tm-10`. */
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;

/** @param {string} word */
export const quoted = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/**
 * A launcher and its arguments, quoted so that a shell reads the same words. The launcher `command` only runs its arguments.
 * @param {{launcher: string, args?: string[]}} launch
 */
export const commandText = ({ launcher, args = [] }) => (launcher === "command" ? args : [launcher, ...args]).map(quoted).join(" ");

/**
 * The shell command of a launch's set-up. It is empty if the launch has none.
 * @param {Api.Allocation["launch"] | null} launch
 * @returns {string}
 */
export const setupCommand = (launch) => JSON.parse(launch?.env?.["slotkeeper:setup"] ?? "{}").run ?? "";

/** @param {number} value */
export function bytes(value) {
  const power = Math.min(5, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return `${Number((value / 1024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

/** @param {number} milliseconds */
export function duration(milliseconds) {
  const seconds = Math.max(0, Math.round(milliseconds / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} d`;
}

/**
 * A duration that is exact enough to choose a time limit by.
 * @param {number} milliseconds
 */
export function fineDuration(milliseconds) {
  const seconds = milliseconds / 1000;
  if (seconds < 120) return `${short(seconds)} s`;
  return seconds < 7200 ? `${short(seconds / 60)} min` : `${short(seconds / 3600)} h`;
}

/** @param {string | number} time */
export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");

/** @param {string | number} time */
export const date = (time) => new Date(time).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" });

/**
 * The amounts that a profile, a use or a limit names, by resource.
 * @param {Api.Amounts} profile
 * @returns {Map<string, number>}
 */
export function amounts(profile) {
  const all = [...Object.entries(profile), ...Object.entries(profile.extended_resources ?? {})];
  return new Map(/** @type {[string, number][]} */ (all.filter(([, value]) => typeof value === "number")));
}

/** @param {string} resource */
const isMemory = (resource) => RESOURCES.has(resource) && resource.endsWith("_memory");

/** @param {string} resource */
export const resourceName = (resource) => RESOURCES.get(resource) ?? resource;

/**
 * @param {string} resource
 * @param {number | undefined} value
 */
export const amount = (resource, value) => (value && isMemory(resource) ? bytes(value) : number(value));

/** @param {[string, number]} part a resource and its amount */
export function amountText([resource, value]) {
  if (resource === "slots") return count(value, "slot");
  return resource === "cpu_cores" ? count(value, "core") : `${amount(resource, value)} ${RESOURCES.get(resource)?.toLowerCase() ?? resource}`;
}

/** @param {Api.Amounts} profile */
export function profileText(profile) {
  const parts = [...amounts(profile)].filter(([resource, value]) => value > 0 && resource !== "slots");
  return parts.map(amountText).join(" · ") || "–";
}

/**
 * As `profileText`, with the kinds of memory added up.
 * @param {Api.Amounts} profile
 */
export function profileSummary(profile) {
  const parts = [...amounts(profile)].filter(([resource, value]) => value > 0 && resource !== "slots");
  const memory = parts.reduce((sum, [resource, value]) => sum + (isMemory(resource) ? value : 0), 0);
  const others = parts.filter(([resource]) => !isMemory(resource)).map(amountText);
  return [...others, ...(memory > 0 ? [bytes(memory)] : [])].join(" · ") || "–";
}

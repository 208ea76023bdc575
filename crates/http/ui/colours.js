// Turns the colour codes of a terminal into styles, and lets progress bars redraw their lines. All other codes are dropped.

import { h } from "./dom.js";
import { withoutCodes } from "./format.js";

/** A colour, a move up, or a move to the start of the line. */
// eslint-disable-next-line no-control-regex
const KNOWN_CODE = /(\x1b\[(?:[\d;:]*m|\d{0,2}[AF]|[01]?G)|\r(?!\n))/;
/** The variables of the style sheet for black, red, green, yellow, blue, magenta, cyan and white. Each is readable in both themes. */
const NAMED = ["muted", "bad", "good", "warn", "accent", "magenta", "cyan", "text"];

/** @type {Map<number, Record<string, string>>} what each code without arguments changes */
const EFFECTS = new Map()
  .set(1, { fontWeight: "bold" }).set(2, { opacity: ".7" }).set(22, { fontWeight: "", opacity: "" })
  .set(3, { fontStyle: "italic" }).set(23, { fontStyle: "" })
  .set(4, { textDecoration: "underline" }).set(24, { textDecoration: "" })
  .set(39, { color: "" }).set(49, { backgroundColor: "" });

/** @typedef {{text: string, style?: Record<string, string>}} Run */

/** Remembers the style and the cursor from one piece of a log to the next. */
export class Painter {
  constructor() {
    /** @type {Record<string, string>} */
    this.style = {};
    /** How many lines at the end the next text replaces. They stay until it comes, so a bar's last state is shown. */
    this.staleLines = 0;
  }

  /**
   * @param {string} output it must not end within a code
   * @param {Run[]} [runs] the earlier output, which is changed and returned
   */
  paint(output, runs = []) {
    output.split(KNOWN_CODE).forEach((part, index) => {
      if (index % 2 === 0) this.write(withoutCodes(part).replaceAll("\r", ""), runs);
      else if (part.endsWith("m")) this.style = restyled(this.style, part.slice(2, -1));
      else this.staleLines = Math.max(1, this.staleLines) + (/[AF]$/.test(part) ? Number(part.slice(2, -1)) || 1 : 0);
    });
    return runs;
  }

  /**
   * @param {string} text
   * @param {Run[]} runs
   */
  write(text, runs) {
    // Above the last line, a line end only moves down.
    for (; this.staleLines > 1 && text.startsWith("\n"); this.staleLines--) text = text.slice(1);
    if (!text) return;
    if (!text.startsWith("\n")) dropLines(runs, this.staleLines);
    this.staleLines = 0;
    runs.push({ text, style: Object.values(this.style).some(Boolean) ? this.style : undefined });
  }
}

/**
 * @param {Run[]} runs
 * @param {number} lines how many to remove from the end
 */
function dropLines(runs, lines) {
  while (lines > 0 && runs.length > 0) {
    const [{ text, style }] = runs.splice(-1);
    const end = text.lastIndexOf("\n");
    if (end < 0) continue;
    lines--;
    runs.push({ text: text.slice(0, lines === 0 ? end + 1 : end), style });
  }
}

/** @param {Run[]} runs */
export const spans = (runs) => runs.map(({ text, style }) => (style ? h("span", { style }, text) : text));

/**
 * @param {Record<string, string>} before
 * @param {string} parameters such as `1;31`, `38;5;208` or `38:2::255:128:0`
 */
function restyled(before, parameters) {
  let style = { ...before };
  const rest = parameters.split(";", 64);
  while (rest.length > 0) {
    const [code, ...own] = String(rest.shift()).split(":").map(Number);
    const [decade, digit] = [Math.floor(code / 10), code % 10];
    let colour = "";
    if (code === 38 || code === 48) colour = extended(own.length > 0 ? own : rest.splice(0, rest[0] === "5" ? 2 : 4).map(Number));
    else if ([3, 4, 9, 10].includes(decade) && digit < 8) colour = named(digit);
    // The colour of an underline is not shown, and its arguments are no codes.
    else if (code === 58 && own.length === 0) rest.splice(0, rest[0] === "5" ? 2 : 4);
    else style = code === 0 ? {} : { ...style, ...EFFECTS.get(code === 4 && own[0] === 0 ? 24 : code) };
    // A background is only a tint, so that every text remains readable on it.
    if (colour && [4, 10].includes(decade)) style.backgroundColor = `color-mix(in srgb, ${colour} 22%, transparent)`;
    else if (colour) style.color = colour;
  }
  return style;
}

/** @param {number} index */
const named = (index) => `var(--${NAMED[index % 8]})`;

/**
 * The program does not know the theme, so a share of the text's own colour keeps white and black visible.
 * @param {number[]} levels red, green and blue
 */
const exact = (levels) => `color-mix(in srgb, rgb(${levels.join(" ")}) 65%, var(--text))`;

/** @param {number[]} values 5 and one of 256 colours, or 2 and three levels */
function extended([kind, ...values]) {
  const [index] = values;
  if (kind === 2 && values.length >= 3) return exact(values.slice(-3));
  if (kind !== 5 || !(index < 256)) return "";
  if (index < 16) return named(index);
  if (index >= 232) return exact(Array(3).fill(8 + 10 * (index - 232)));
  return exact([36, 6, 1].map((unit) => Math.floor((index - 16) / unit) % 6).map((step) => step && 55 + 40 * step));
}

// Turns the colour codes of a terminal into styles. All other codes are dropped.

import { h } from "./dom.js";
import { plain, withoutCodes } from "./format.js";

// eslint-disable-next-line no-control-regex
const COLOUR_CODE = /\x1b\[([\d;:]*)m/;
/** The variables of the style sheet for black, red, green, yellow, blue, magenta, cyan and white. Each is readable in both themes. */
const NAMED = ["muted", "bad", "good", "warn", "accent", "magenta", "cyan", "text"];

/** @type {Map<number, Record<string, string>>} what each code without arguments changes */
const EFFECTS = new Map()
  .set(1, { fontWeight: "bold" }).set(2, { opacity: ".7" }).set(22, { fontWeight: "", opacity: "" })
  .set(3, { fontStyle: "italic" }).set(23, { fontStyle: "" })
  .set(4, { textDecoration: "underline" }).set(24, { textDecoration: "" })
  .set(39, { color: "" }).set(49, { backgroundColor: "" });

/** @typedef {{text: string, style?: Record<string, string>}} Run */

/** Remembers the style from one piece of a log to the next. */
export class Painter {
  constructor() {
    /** @type {Record<string, string>} */
    this.style = {};
    this.isAfterReturn = false;
  }

  /**
   * @param {string} output it must not end within a code
   * @returns {Run[]}
   */
  paint(output) {
    return output.split(COLOUR_CODE).flatMap((part, index) => {
      if (index % 2 === 1) this.style = restyled(this.style, part);
      const visible = index % 2 === 0 && withoutCodes(part);
      if (!visible) return [];
      const text = plain(this.isAfterReturn ? visible.replace(/^\n/, "") : visible);
      this.isAfterReturn = visible.endsWith("\r");
      return [{ text, style: Object.values(this.style).some(Boolean) ? this.style : undefined }];
    });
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

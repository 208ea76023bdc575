// Plots of samples over time, and of amounts by day.

import { h } from "./dom.js";
import { clock, short } from "./format.js";

/** Samples further apart than this, as after a hidden tab, are not joined. The view of a large fleet rests for a minute. */
const GAP_MS = 90000;

/**
 * @template {string} Key
 * @param {string} title
 * @param {string} unit
 * @param {Record<Key | "time", number>[]} samples
 * @param {[Key, string][]} series keys and labels; the first is filled
 * @param {number} [topFixed] the upper end of the axis; higher values are drawn there, and the legend has their size
 */
export function chart(title, unit, samples, series, topFixed) {
  const end = samples[samples.length - 1]?.time ?? Date.now();
  const span = end - (samples.find((sample) => series.some(([key]) => Number.isFinite(sample[key])))?.time ?? end);
  const measured = series.map(([key, label], index) => ({ key, label, index, values: samples.map((sample) => sample[key]).filter(Number.isFinite) }));
  const shown = measured.filter(({ values }) => values.length > 0);
  const top = topFixed ?? roundUp(Math.max(2, ...shown.flatMap(({ values }) => values)));
  const lines = shown.map(({ key, index }) => {
    const runs = unbrokenRuns(samples, key).map((run) => run.flatMap((sample) => {
      const y = Math.max(0, 100 - (100 * sample[key]) / top);
      // Until the second sample, both ends of the axis are the same moment.
      return span === 0 ? [[0, y], [100, y]] : [[100 - (100 * (end - sample.time)) / span, y]];
    }));
    // The repeated first point makes a lone sample a dot.
    const line = runs.map((run) => `M${run[0]}L${run.join("L")}`).join("");
    const area = runs.map((run) => `M${run[0][0]},100L${run.join("L")}V100Z`).join("");
    return [index === 0 && h("path.area.c0", { d: area }), h("path.line", { class: `c${index}`, d: line })];
  });
  const legend = shown.map(({ label, index, values }) =>
    h("li", {}, h("i.swatch", { class: `c${index}` }), label, h("b", {}, short(Number(values[values.length - 1].toFixed(1))))));
  const rules = [0, 50, 100].map((y) => h("line", { x1: 0, x2: 100, y1: y, y2: y }));
  return h("section.card.chart", {},
    h("h2", {}, title, h("small", {}, unit)),
    h("ul.legend", {}, shown.length > 0 ? legend : h("li", {}, "Not measured yet")),
    h("div.plot", {},
      h("div.y", {}, [top, top / 2, 0].map((value) => h("span", {}, short(value)))),
      h("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": `${title} over time` }, rules, lines),
      h("div.x", {}, h("span", {}, clock(end - span)), h("span", {}, clock(end)))));
}

/**
 * A bar for each day.
 * @param {string} title
 * @param {[string, number][]} days at least one, oldest first
 * @param {(value: number) => string} text
 */
export function dayChart(title, days, text) {
  const top = roundUp(Math.max(...days.map(([, value]) => value)) || 1);
  const bars = days.map(([day, value]) =>
    h("span", { title: `${day}: ${text(value)}` }, value > 0 && h("i", { style: { height: `${(100 * value) / top}%` } })));
  return h("div.plot", {},
    h("div.y", {}, [top, top / 2, 0].map((value) => h("span", {}, short(value)))),
    h("div.days", { role: "img", "aria-label": `${title} by day` }, bars),
    h("div.x", {}, h("span", {}, days[0][0]), h("span", {}, days[days.length - 1][0])));
}

/**
 * @param {Record<string, number>[]} samples
 * @param {string} key
 */
function unbrokenRuns(samples, key) {
  /** @type {Record<string, number>[][]} */
  const runs = [];
  samples.forEach((sample, index) => {
    if (!Number.isFinite(sample[key])) return;
    const before = samples[index - 1];
    if (!before || !Number.isFinite(before[key]) || sample.time - before.time > GAP_MS) runs.push([]);
    runs[runs.length - 1].push(sample);
  });
  return runs;
}

/**
 * The next value whose half is also a round number.
 * @param {number} value
 */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 1.5, 2, 3, 4, 6, 8].find((step) => step * power >= value) ?? 10);
}

// Draws slots: as elements for one TaskManager, and on a canvas for a whole fleet.

import { h } from "./dom.js";
import { count } from "./format.js";
import { href } from "./route.js";

const COLOURS = 10;
/** The area that the map aims at, in pixels. */
const MAP_AREA = 400000;
/** Slots that a card of the fleet draws. */
export const CARD_SLOTS_MAX = 64;

/** @type {Map<string, number>} */
const colours = new Map();

/**
 * Gives the largest holders a colour each. A holder keeps its colour for as long as it is among them.
 * @param {string[]} holders the name for each held slot
 * @returns {[string, number][]} the holders with a colour, and their slots
 */
export function assignColours(holders) {
  /** @type {Map<string, number>} */
  const slots = new Map();
  for (const holder of holders) slots.set(holder, (slots.get(holder) ?? 0) + 1);
  const largest = [...slots].sort((a, b) => b[1] - a[1]).slice(0, COLOURS);
  for (const name of colours.keys()) if (!largest.some(([holder]) => holder === name)) colours.delete(name);
  for (const [holder] of largest.filter(([name]) => !colours.has(name))) {
    const taken = new Set(colours.values());
    colours.set(holder, [...Array(COLOURS).keys()].find((index) => !taken.has(index)) ?? 0);
  }
  return largest;
}

/**
 * The name of a holder's colour: a class, and a variable of the style sheet.
 * @param {string} holder
 */
export const colourOf = (holder) => (colours.has(holder) ? `c${colours.get(holder)}` : "other");

/**
 * Whether a request can get what no job holds there.
 * @param {Api.TaskManager} taskManager
 */
export const takesWork = ({ state, health, exclusive_to: holder }) => state === "active" && health !== "unhealthy" && !holder;

/**
 * One square for each slot, the held ones first and grouped by holder.
 * @param {Api.TaskManager} taskManager
 * @param {(allocation: Api.Allocation) => string} holderOf
 * @param {number} [limit]
 */
export function slotGrid(taskManager, holderOf, limit = Infinity) {
  const grouped = [...taskManager.allocations].sort((a, b) => colourOf(holderOf(a)).localeCompare(colourOf(holderOf(b))));
  const held = grouped.slice(0, limit).map((allocation) =>
    h("i", { class: `${colourOf(holderOf(allocation))} ${allocation.state}`, title: `${holderOf(allocation)} (${allocation.state})` }));
  const rest = Array.from({ length: Math.min(limit, taskManager.slots_total) - held.length },
    (_, index) => h(index < taskManager.slots_free ? "i.free" : "i.unavailable"));
  return h("span.slots", {}, held, rest, taskManager.slots_total > limit && h("small", {}, `+${taskManager.slots_total - limit}`));
}

/**
 * One square for each TaskManager, filled from below with its held slots.
 * @param {Api.TaskManager[]} taskManagers
 * @param {number} expected how many there will be when all pages have arrived
 * @param {(allocation: Api.Allocation) => string} holderOf
 */
export function fleetMap(taskManagers, expected, holderOf) {
  const step = Math.max(3, Math.min(26, Math.floor(Math.sqrt(MAP_AREA / expected))));
  /** @param {MouseEvent & {target: HTMLCanvasElement}} event */
  const under = ({ offsetX, offsetY, target }) => {
    const [column, columns] = [Math.floor(offsetX / step), Math.floor(target.clientWidth / step)];
    return column < columns ? taskManagers[Math.floor(offsetY / step) * columns + column] : undefined;
  };
  return h("canvas.map", {
    role: "img",
    "aria-label": `Map of ${count(taskManagers.length, "TaskManager")}`,
    ref: (/** @type {HTMLCanvasElement} */ canvas) => draw(canvas, taskManagers, step, holderOf),
    onmousemove: (/** @type {Parameters<typeof under>[0]} */ event) => {
      const found = under(event);
      event.target.title = found ? `${found.task_manager_id}: ${found.state}, ${found.allocations.length} of ${found.slots_total} held` : "";
    },
    onclick: (/** @type {Parameters<typeof under>[0]} */ event) => {
      const found = under(event);
      if (found) location.hash = href("fleet", found.task_manager_id);
    },
  });
}

/**
 * @param {HTMLCanvasElement} canvas
 * @param {Api.TaskManager[]} taskManagers
 * @param {number} step
 * @param {(allocation: Api.Allocation) => string} holderOf
 */
function draw(canvas, taskManagers, step, holderOf) {
  const columns = Math.max(1, Math.floor(canvas.clientWidth / step));
  const height = Math.ceil(taskManagers.length / columns) * step;
  const size = step - (step > 9 ? 2 : 1);
  canvas.style.height = `${height}px`;
  canvas.width = canvas.clientWidth * devicePixelRatio;
  canvas.height = height * devicePixelRatio;
  const context = /** @type {CanvasRenderingContext2D} */ (canvas.getContext("2d"));
  context.scale(devicePixelRatio, devicePixelRatio);
  /** @type {Map<string, string>} */
  const resolved = new Map();
  /** @type {(colour: string, x: number, y: number, tall: number) => void} */
  const fill = (colour, x, y, tall) => {
    if (!resolved.has(colour)) {
      canvas.style.color = `var(--${colour})`;
      resolved.set(colour, getComputedStyle(canvas).color);
    }
    context.fillStyle = resolved.get(colour) ?? "";
    context.fillRect(x, y, size, tall);
  };
  taskManagers.forEach((taskManager, index) => {
    const [x, y] = [(index % columns) * step, Math.floor(index / columns) * step];
    fill(taskManager.state === "lost" ? "bad" : "free", x, y, size);
    const held = taskManager.allocations.map((allocation) => colourOf(holderOf(allocation))).sort();
    const slot = size / taskManager.slots_total;
    for (const colour of new Set(held)) {
      const [first, end] = [held.indexOf(colour), held.lastIndexOf(colour) + 1];
      fill(colour, x, y + size - end * slot, (end - first) * slot);
    }
    if (taskManager.state !== "lost" && !takesWork(taskManager)) fill("text", x, y, Math.ceil(size / 4));
  });
}

// Follows the event stream, and keeps the newest events.
//
// A busy cluster has more events than a person can read. The page then closes the stream for a while, so that the server
// sends it at most EVENTS_PER_SECOND on average.

import { ApiError, read, send, sleep } from "./api.js";

const KEPT_MAX = 1000;
const EVENTS_PER_SECOND = 100;
const BURST = 2000;
const PAUSE_MS = 10000;
/** The server sends a line at least every 5 s. */
const SILENCE_MS = 12000;
/** Revisions of history that the page starts with. */
const HISTORY = 200;

export const stream = {
  /** @type {Api.Event[]} newest first */
  events: [],
  /** Whether the page has left events out. */
  hasGaps: false,
  isPaused: false,
  /** @type {string | null} why no events arrive; empty while they do, and null before the first answer */
  problem: null,
  /** How often an open stream has ended. */
  endCount: 0,
};

let after = "";
let allowance = { events: BURST, at: performance.now() };

/** Resolves once the tab is visible. A hidden tab sends no requests. */
export async function visible() {
  while (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
}

/**
 * Follows the stream for as long as the page is open.
 * @param {() => void} onEvents
 */
export async function follow(onEvents) {
  for (;;) {
    await visible();
    try {
      if (!after) after = String(Math.max(0, (await read("/v1/overview")).revision - HISTORY));
      await readStream(onEvents);
    } catch (error) {
      // The replica no longer has this place (410), or belongs to a new cluster that has not reached it (504).
      if (error instanceof ApiError && [410, 504].includes(error.status)) skipTo(stream.events.length > 0 ? "now" : "earliest");
      else setProblem(error instanceof ApiError ? error.message : "The connection to the server has broken.");
    }
    await sleep(stream.isPaused ? PAUSE_MS : 1000);
    stream.isPaused = false;
  }
}

/** @param {string} problem */
function setProblem(problem) {
  if (problem === stream.problem) return;
  stream.problem = problem;
  dispatchEvent(new Event("redraw"));
}

/** @param {string} place */
function skipTo(place) {
  after = place;
  if (place === "now") stream.hasGaps = true;
}

/** @param {() => void} onEvents */
async function readStream(onEvents) {
  const connection = new AbortController();
  const watch = () => setTimeout(() => connection.abort(), SILENCE_MS);
  let silence = watch();
  let isOpen = false;
  try {
    const response = await send(`/v1/events?after=${after}`, { signal: connection.signal });
    const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
    isOpen = true;
    let rest = "";
    while (!stream.isPaused && !document.hidden) {
      const { done, value } = await reader.read();
      if (done) return;
      clearTimeout(silence);
      silence = watch();
      const lines = (rest + value).split("\n");
      rest = lines.pop() ?? "";
      if (take(lines) > 0) onEvents();
      setProblem("");
    }
  } finally {
    clearTimeout(silence);
    connection.abort();
    if (isOpen) stream.endCount++;
  }
}

/**
 * Stores the events in `lines`, and returns their number.
 * @param {string[]} lines
 */
function take(lines) {
  /** @type {Api.Event[]} */
  const events = [];
  for (const line of lines) {
    if (line.startsWith(": after ")) after = line.slice(8);
    if (!line.startsWith("data: ")) continue;
    const event = JSON.parse(line.slice(6));
    events.push(event);
    after = event.id;
  }
  stream.events = events.reverse().concat(stream.events).slice(0, KEPT_MAX);
  const now = performance.now();
  const earned = ((now - allowance.at) / 1000) * EVENTS_PER_SECOND;
  allowance = { events: Math.min(BURST, allowance.events + earned) - events.length, at: now };
  if (allowance.events < 0) {
    allowance.events = 0;
    stream.isPaused = true;
    skipTo("now");
  }
  return events.length;
}

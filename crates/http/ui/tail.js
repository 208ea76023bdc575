// Follows one log of one process, and keeps its end.

import { ApiError, TIMEOUT_MS, messageOf, processPath, send, sleep, streamQuery } from "./api.js";
import { Painter } from "./colours.js";
import { UNFINISHED_CODE, bytes, fromBase64 } from "./format.js";
import { visible } from "./live.js";

const FIRST_LINES = 500;
const CHARACTERS_MAX = 256 * 1024;
/** Beyond so many runs, the older half becomes one run without colours. */
const RUNS_MAX = 4000;
const PAUSE_MS = 200;
const RETRY_MS = 2000;

export class Tail {
  /**
   * @param {string} job
   * @param {Api.Process} process
   * @param {Api.LogStream} stream
   */
  constructor(job, process, stream) {
    this.process = process;
    this.stream = stream;
    this.target = processPath(job, process, "logs", streamQuery(stream));
    /** @type {import("./colours.js").Run[]} each becomes a node, so that new output does not clear a selection */
    this.runs = [];
    this.painter = new Painter();
    /** Whether there was output before the first run. */
    this.isCut = false;
    /** The output that was asked for, and that the agent no longer had. */
    this.removedBytes = 0;
    /** The start of a terminal code that the next piece completes. */
    this.unfinished = "";
    /** @type {"connecting" | "live" | "retrying" | "ended" | "unavailable"} */
    this.state = "connecting";
    this.error = "";
    /** @type {Api.LogPiece | null} */
    this.last = null;
    this.decoder = new TextDecoder();
    this.request = new AbortController();
    this.isClosed = false;
  }

  /** A browser has few connections to a server, so the waiting request must end too. */
  close() {
    this.isClosed = true;
    this.request.abort();
  }

  /** @param {() => void} onChange */
  async follow(onChange) {
    while (this.state !== "ended" && this.state !== "unavailable") {
      await visible();
      if (this.isClosed) return;
      try {
        this.take(await this.next());
      } catch (error) {
        const isFinal = error instanceof ApiError && [400, 401, 403, 404, 410, 422].includes(error.status);
        this.state = isFinal ? "unavailable" : "retrying";
        this.error = messageOf(error);
      }
      onChange();
      await sleep(this.error ? RETRY_MS : PAUSE_MS);
    }
  }

  /** @returns {Promise<Api.LogPiece>} */
  async next() {
    const { last } = this;
    // It skips what it could not keep, and so never falls behind a fast writer.
    const place = last ? `offset=${Math.max(last.next_offset, last.size - CHARACTERS_MAX)}` : `tail=${FIRST_LINES}`;
    this.request = new AbortController();
    const timeout = setTimeout(() => this.request.abort(), TIMEOUT_MS);
    try {
      return await (await send(`${this.target}&${place}&wait=${this.state === "live" ? 5 : 0}s`, { signal: this.request.signal })).json();
    } finally {
      clearTimeout(timeout);
    }
  }

  /** @param {Api.LogPiece} piece */
  take(piece) {
    if (!this.last) this.isCut = piece.offset > 0;
    else if (piece.offset > this.last.next_offset) {
      this.runs.push({ text: `${this.decoder.decode()}\n[${bytes(piece.offset - this.last.next_offset)} left out]\n` });
      this.painter = new Painter();
      this.unfinished = "";
    }
    this.removedBytes += piece.removed_bytes ?? 0;
    const text = this.unfinished + this.decoder.decode(fromBase64(piece.data), { stream: !piece.ended });
    this.unfinished = piece.ended ? "" : UNFINISHED_CODE.exec(text)?.[0] ?? "";
    this.painter.paint(text.slice(0, text.length - this.unfinished.length), this.runs);
    this.trim();
    Object.assign(this, { last: piece, state: piece.ended ? "ended" : "live", error: "" });
  }

  trim() {
    let { runs } = this;
    if (runs.length > RUNS_MAX) runs = [{ text: runs.slice(0, -RUNS_MAX / 2).map((run) => run.text).join("") }, ...runs.slice(-RUNS_MAX / 2)];
    const length = runs.reduce((sum, run) => sum + run.text.length, 0);
    if (length > CHARACTERS_MAX) {
      // Cutting more than the excess lets many appends pass before the next new layout.
      let excess = length - 0.75 * CHARACTERS_MAX;
      while (runs[0].text.length <= excess) excess -= runs.splice(0, 1)[0].text.length;
      runs[0] = { ...runs[0], text: runs[0].text.slice(excess) };
      this.isCut = true;
    }
    this.runs = runs;
  }
}

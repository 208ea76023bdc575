// Follows one log of one process, and keeps its end.

import { ApiError, TIMEOUT_MS, messageOf, path, send, sleep } from "./api.js";
import { UNFINISHED_CODE, bytes, plain } from "./format.js";
import { visible } from "./live.js";

const FIRST_LINES = 500;
const CHARACTERS_MAX = 256 * 1024;
const PIECES_MAX = 2000;
const PAUSE_MS = 200;
const RETRY_MS = 2000;

export class Tail {
  /**
   * @param {string} job
   * @param {Api.Process} process
   * @param {boolean} isStderr
   */
  constructor(job, process, isStderr) {
    this.process = process;
    this.isStderr = isStderr;
    this.target = path`/v1/jobs/${job}/processes/${process.allocation_id}/logs?task_manager_id=${process.task_manager_id}&stderr=${String(isStderr)}`;
    /** @type {string[]} each becomes a text node, so that new output does not clear a selection */
    this.pieces = [];
    /** Whether there was output before the first piece. */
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
      this.append(`${this.decoder.decode()}\n[${bytes(piece.offset - this.last.next_offset)} left out]\n`);
      this.unfinished = "";
    }
    this.removedBytes += piece.removed_bytes ?? 0;
    const data = Uint8Array.from(atob(piece.data), (character) => character.charCodeAt(0));
    const text = this.unfinished + this.decoder.decode(data, { stream: !piece.ended });
    this.unfinished = piece.ended ? "" : UNFINISHED_CODE.exec(text)?.[0] ?? "";
    this.append(plain(text.slice(0, text.length - this.unfinished.length)));
    Object.assign(this, { last: piece, state: piece.ended ? "ended" : "live", error: "" });
  }

  /** @param {string} text */
  append(text) {
    if (text) this.pieces.push(text);
    const length = this.pieces.reduce((sum, piece) => sum + piece.length, 0);
    // Cutting more than the excess lets many appends pass before the next new layout.
    if (length > CHARACTERS_MAX) Object.assign(this, { pieces: [this.pieces.join("").slice(-0.75 * CHARACTERS_MAX)], isCut: true });
    else if (this.pieces.length > PIECES_MAX) this.pieces = [this.pieces.join("")];
  }
}

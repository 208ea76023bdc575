// Saves a file or a log of a process. A link could not carry the token, so the page collects the pieces itself.

import { messageOf, processPath, sendPatiently, streamQuery } from "./api.js";
import { h } from "./dom.js";
import { bytes, fromBase64 } from "./format.js";
import { sentence } from "./widgets.js";

/** The browser holds the whole file before it saves it. */
const BYTES_MAX = 1 << 30;
const URL_KEPT_MS = 60000;
const UNSYNCED = "The machine restarted before the file was synced.";

/** @typedef {{data: Blob, left: number, gap?: string}} Piece `left` counts the bytes that follow, and `gap` says what is missing */
/** @typedef {{name: string, text: string, tone: string, isRunning: boolean}} Download */

/** @type {Download | null} */
let current = null;

/** @param {Download | null} next */
function show(next) {
  current = next;
  dispatchEvent(new Event("download"));
}

/** The progress of the download, or what went wrong. It stays when the view changes. */
export function downloadNotice() {
  return current && h("p.notice", { class: current.tone, id: "download" }, h("b", {}, current.name), ": ", sentence(current.text),
    h("button", { onclick: () => show(null) }, current.isRunning ? "Stop" : "Close"));
}

/**
 * @param {string} name of the saved file
 * @param {() => AsyncGenerator<Piece>} pieces
 */
export function downloadButton(name, pieces) {
  return h("button", { disabled: current?.isRunning, title: `Save as ${name}`, onclick: () => download(name, pieces()) }, "Download");
}

/**
 * @param {string} name
 * @param {AsyncGenerator<Piece>} pieces
 */
async function download(name, pieces) {
  const own = { name, text: "Downloading…", tone: "good", isRunning: true };
  const parts = [];
  let size = 0;
  let firstGap = "";
  show(own);
  try {
    for await (const { data, left, gap = "" } of pieces) {
      if (current !== own) return;
      parts.push(data);
      size += data.size;
      firstGap ||= gap;
      if (size + left > BYTES_MAX) throw new Error(`The page saves at most ${bytes(BYTES_MAX)}. Use \`slotkeeper cp\` or \`slotkeeper logs\`.`);
      show(Object.assign(own, { text: `${bytes(size)} of ${bytes(size + left)}` }));
    }
    if (current !== own) return;
    // A part must not pass for the whole once the notice is closed.
    save(firstGap ? `${name}.incomplete` : name, parts);
    show(firstGap ? { name, text: `Not whole. ${firstGap} The rest is saved as \`${name}.incomplete\`.`, tone: "bad", isRunning: false } : null);
  } catch (error) {
    if (current === own) show({ name, text: `Not saved. ${messageOf(error)}`, tone: "bad", isRunning: false });
  }
}

/**
 * @param {string} name
 * @param {Blob[]} parts
 */
export function save(name, parts) {
  // With this type, no browser shows a user's file as a page of this origin.
  const url = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), URL_KEPT_MS);
}

/**
 * The pieces of one version of a file.
 * @param {string} job
 * @param {Api.Process} process
 * @param {string} path
 * @returns {AsyncGenerator<Piece>}
 */
export async function* filePieces(job, process, path) {
  const listing = await (await sendPatiently(processPath(job, process, "files", { path }))).text();
  // A version has 64 bits, which a number would round.
  const { size, version, unsynced } = JSON.parse(listing.replace(/"version":\s*(\d+)/g, "\"version\":\"$1\"")).file;
  if (unsynced) yield { data: new Blob(), left: size, gap: UNSYNCED };
  for (let offset = 0; offset < size;) {
    const data = await (await sendPatiently(processPath(job, process, "content", { path, version, offset: String(offset) }))).blob();
    if (data.size === 0) throw new Error("The file has become shorter.");
    offset += data.size;
    yield { data, left: size - offset };
  }
}

/**
 * The pieces of a log, up to where it ends when they are first asked for.
 * @param {string} job
 * @param {Api.Process} process
 * @param {Api.LogStream} stream
 * @returns {AsyncGenerator<Piece>}
 */
export async function* logPieces(job, process, stream) {
  for (let offset = 0, end = Infinity; offset < end;) {
    /** @type {Api.LogPiece} */
    const piece = await (await sendPatiently(processPath(job, process, "logs", { ...streamQuery(stream), offset: String(offset) }))).json();
    end = Math.min(end, piece.size);
    if (piece.next_offset <= offset && offset < end) throw new Error("A part of the log cannot be read.");
    yield { data: new Blob([fromBase64(piece.data)]), left: Math.max(0, end - piece.next_offset), gap: gapIn(piece) };
    offset = piece.next_offset;
  }
}

/** @param {Api.LogPiece} piece */
function gapIn(piece) {
  if (piece.lost) return `${bytes(piece.lost.bytes)} could not be written.`;
  if (piece.file_missing) return "No process has started, or the file was deleted.";
  if (piece.unsynced) return UNSYNCED;
  // A service's log always holds only its latest output.
  return piece.removed_bytes && !piece.of_service ? `Rotation has removed ${bytes(piece.removed_bytes)}.` : "";
}

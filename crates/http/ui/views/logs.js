// The live output of one launched process of a job.

import { spans } from "../colours.js";
import { h } from "../dom.js";
import { downloadButton, logPieces } from "../download.js";
import { bytes, words } from "../format.js";
import { href } from "../route.js";
import { Tail } from "../tail.js";
import { badge, card, choice, heading, link, rowName, sentence, warning } from "../widgets.js";
import { limitText } from "./failures.js";
import { chosen, failureOf, loadProcesses, noProcess, processControls, processWarnings } from "./processes.js";

/** @type {Api.LogStream[]} */
const STREAMS = ["stdout", "stderr", "setup"];

/** @type {Tail | null} */
let tail = null;

/** @type {View<import("./processes.js").Listing>} */
export const logs = {
  reloadsOn: ["task"],
  // Each listing asks the job's agents.
  restMs: 3000,
  pollMs: 15000,
  load: ({ id, query }) => loadProcesses(id, query),
  render: (listing, route) => {
    const { id, query } = route;
    const process = chosen(listing, query, tail?.process);
    const failure = failureOf(listing, process);
    const stream = STREAMS.find((name) => name === query.get("stream")) ?? defaultStream(process, failure);
    const offered = STREAMS.filter((name) => name !== "setup" || listing.hasSetup || stream === "setup");
    if (process?.allocation_id !== tail?.process.allocation_id || stream !== tail?.stream) open(process ? new Tail(id, process, stream) : null);
    return [
      heading(["Logs", tail && badge(tail.state)], [h("a", { href: href("jobs") }, "Jobs"), " · ", link("jobs", id)],
        processControls(listing, process, route, "files"),
        choice("stream", stream, offered.map((name) => [name, name])),
        process && downloadButton(fileName(id, process, stream), () => logPieces(id, process, stream))),
      card(null, failure && failureNotice(failure, listing.batch), processWarnings(listing), tail ? output(tail) : noProcess("No output", listing)),
    ];
  },
  leave: () => open(null),
};

/**
 * A failed attempt opens on stderr, unless that is empty. A log that is open stays when its task fails.
 * @param {Api.Process | undefined} process
 * @param {Api.Attempt | undefined} failure
 * @returns {Api.LogStream}
 */
function defaultStream(process, failure) {
  if (failure?.cause === "setup_failed") return "setup";
  if (failure?.outcome !== "failed") return "stdout";
  if (!tail || tail.process.allocation_id !== process?.allocation_id) return "stderr";
  return tail.stream === "stderr" && tail.last?.size !== 0 ? "stderr" : "stdout";
}

/**
 * @param {Api.Attempt} attempt
 * @param {Api.Batch | null} batch
 */
function failureNotice(attempt, batch) {
  const { task, outcome, cause, exit_code: code, signal } = attempt;
  const row = batch?.failures.find((failure) => failure.task === task)?.row;
  const exit = cause === "exited" && (signal === null ? `exit status ${code ?? "unknown"}` : `signal ${signal}`);
  const end = attempt.out_of_memory ? "out of memory" : exit || words(cause ?? outcome);
  const limit = limitText(attempt);
  return h("p.notice", { class: outcome === "failed" ? "bad" : "warn" }, `Attempt ${attempt.attempt} of task ${task}`, row && [" (", rowName(row), ")"],
    ` ${outcome === "failed" ? "failed" : "was stopped"}: ${limit ? `it reached ${limit}` : end}.`);
}

/** @type {(job: string, process: Api.Process, stream: Api.LogStream) => string} */
const fileName = (job, { task, allocation_id: id }, stream) => `${job}-${task ? `${task.index}-${task.attempt}` : id}.${stream}.log`;

/** @param {Tail | null} next */
function open(next) {
  tail?.close();
  tail = next;
  tail?.follow(() => {
    const log = document.getElementById("log");
    const wasAtEnd = log && log.scrollHeight - log.scrollTop - log.clientHeight < 20;
    dispatchEvent(new Event("redraw"));
    if (wasAtEnd) log.scrollTop = log.scrollHeight;
  });
}

/** @param {Tail} shown */
function output({ error, isCut, runs, state, process, stream, removedBytes, last }) {
  const isSetup = stream === "setup";
  const name = isSetup ? "the set-up's output" : stream;
  const emptyText = isSetup ? "This process has no output of the set-up. The first one on each machine has it." : `The process wrote nothing to ${stream}.`;
  const gaps = [
    removedBytes > 0 && `Rotation has removed ${bytes(removedBytes)} of ${name}, or a file of it was deleted.`,
    last?.lost && `${bytes(last.lost.bytes)} of ${name} could not be written, as on a full disk. The first gap is at byte ${last.lost.first_offset}.`,
    last?.file_missing && `The file of ${name} is missing: no process has started, or it was deleted.`,
  ].filter(Boolean);
  const command = `slotkeeper logs ${process.allocation_id}${stream === "stdout" ? "" : ` --${stream}`}`;
  return [
    error !== "" && h("p.notice", { class: state === "retrying" ? "warn" : "bad", role: "alert" }, sentence(error)),
    gaps.map((gap) => warning(gap)),
    isCut && h("small", {}, "Earlier output is left out here. Download and ", h("code", {}, command), " have all that is kept."),
    state === "ended" && last?.size === 0 && gaps.length === 0 && h("small", {}, emptyText),
    !isSetup && runs.length === 0 && last?.other_stream_has_output && h("small", {}, `There is output in ${stream === "stderr" ? "stdout" : "stderr"}.`),
    h("pre", { id: "log", role: "log", "aria-label": "Output", tabindex: 0 }, spans(runs)),
  ];
}

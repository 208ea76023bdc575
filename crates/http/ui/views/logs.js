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
    const isStderr = query.has("stream") ? query.get("stream") === "stderr" : prefersStderr(process, failure);
    if (process?.allocation_id !== tail?.process.allocation_id || isStderr !== tail?.isStderr) open(process ? new Tail(id, process, isStderr) : null);
    return [
      heading(["Logs", tail && badge(tail.state)], [h("a", { href: href("jobs") }, "Jobs"), " · ", link("jobs", id)],
        processControls(listing, process, route, "files"),
        choice("stream", isStderr ? "stderr" : "stdout", [["stdout", "stdout"], ["stderr", "stderr"]]),
        process && downloadButton(fileName(id, process, isStderr), () => logPieces(id, process, isStderr))),
      card(null, failure && failureNotice(failure, listing.batch), processWarnings(listing), tail ? output(tail) : noProcess("No output", listing)),
    ];
  },
  leave: () => open(null),
};

/**
 * A failed attempt opens on stderr, unless that is empty. A log that is open stays when its task fails.
 * @param {Api.Process | undefined} process
 * @param {Api.Attempt | undefined} failure
 */
function prefersStderr(process, failure) {
  if (failure?.outcome !== "failed") return false;
  if (!tail || tail.process.allocation_id !== process?.allocation_id) return true;
  return tail.isStderr && tail.last?.size !== 0;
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

/** @type {(job: string, process: Api.Process, isStderr: boolean) => string} */
const fileName = (job, { task, allocation_id: id }, isStderr) =>
  `${job}-${task ? `${task.index}-${task.attempt}` : id}.${isStderr ? "stderr" : "stdout"}.log`;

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
function output({ error, isCut, runs, state, process, isStderr, removedBytes, last }) {
  const [stream, other] = isStderr ? ["stderr", "stdout"] : ["stdout", "stderr"];
  const gaps = [
    removedBytes > 0 && `Rotation has removed ${bytes(removedBytes)} of ${stream}, or a file of it was deleted.`,
    last?.lost && `${bytes(last.lost.bytes)} of ${stream} could not be written, as on a full disk. The first gap is at byte ${last.lost.first_offset}.`,
    last?.file_missing && `The file of ${stream} is missing: no process has started, or it was deleted.`,
  ].filter(Boolean);
  const command = `slotkeeper logs ${process.allocation_id}${isStderr ? " --stderr" : ""}`;
  return [
    error !== "" && h("p.notice", { class: state === "retrying" ? "warn" : "bad", role: "alert" }, sentence(error)),
    gaps.map((gap) => warning(gap)),
    isCut && h("small", {}, "Earlier output is left out here. Download and ", h("code", {}, command), " have all that is kept."),
    state === "ended" && last?.size === 0 && gaps.length === 0 && h("small", {}, `The process wrote nothing to ${stream}.`),
    runs.length === 0 && last?.other_stream_has_output && h("small", {}, `There is output in ${other}.`),
    h("pre", { id: "log", role: "log", "aria-label": "Output", tabindex: 0 }, spans(runs)),
  ];
}

// What a batch asked for, and what its tasks used.

import { h } from "../dom.js";
import { bytes, commandText, count, fineDuration, number, quoted, setupCommand } from "../format.js";
import { card, facts, link, table, warning } from "../widgets.js";

/** @param {number} millis */
const cores = (millis) => count(millis / 1000, "core");

/** @param {Api.Size} requested */
const isDefaultSlot = (requested) => requested.cpu_millis === 0 && requested.memory_bytes === 0;

/** @param {Api.Size} size */
export function sizeText({ cpu_millis: cpu, memory_bytes: memory, max_duration: time }) {
  return [cpu > 0 && cores(cpu), memory > 0 && bytes(memory), time].filter(Boolean).join(" · ");
}

/** @param {{env_files?: Record<string, unknown>}} work */
export const secretNames = (work) => Object.keys(work.env_files ?? {}).join(", ");

/**
 * What each task asks for, without its time limit.
 * @param {Api.Size} requested
 */
export const taskSize = (requested) => (isDefaultSlot(requested) ? "default slot" : sizeText({ ...requested, max_duration: undefined }));

/** @param {Api.Batch} batch */
export function submissionCard(batch) {
  const { launch, requested, devices = {}, table_format: format } = batch;
  const variables = Object.entries(launch?.env ?? {}).filter(([name]) => !name.startsWith("slotkeeper:"));
  /** @type {(tag: string, text: string | undefined) => Child} */
  const literal = (tag, text) => text && h(tag, {}, text);
  return card("Submission", facts([
    ["Command", literal("pre", launch && commandText(launch))],
    ["Set-up", literal("pre", setupCommand(launch))],
    ["Image", literal("code", launch?.env?.["slotkeeper:image"])],
    ["Variables", literal("pre", variables.map(([name, value]) => `${name}=${quoted(value)}`).join("\n"))],
    ["Secrets", secretNames(batch)],
    ["Each task", [taskSize(requested), ...Object.entries(devices).map(([kind, wanted]) => `${number(wanted)} ${kind}`)].join(" · ")],
    ["Time limit", requested.max_duration],
    ["Table", format && (format === "csv" ? "a task for each row of a CSV file" : "a task for each line of a file")],
    ["Indexes", batch.array],
    ["Input from", batch.input_from?.map((id, index) => [index > 0 && ", ", link("jobs", id)])],
    ["Retries", batch.retries],
    ["Stops after", batch.max_failures && count(batch.max_failures, "failed task")],
    ["Notifications", batch.notify?.join(", ")],
    ["Results", literal("code", batch.results?.join(" "))],
    ["Required results", literal("code", batch.required_results?.join(" "))],
  ]));
}

/**
 * @param {Api.Batch} batch
 * @param {Api.BatchUsage | null | undefined} usage
 */
export function usedCard({ requested }, usage) {
  if (!usage?.tasks) return null;
  /** @type {{name: string, limit: (size: Api.Size, unset: string) => string, used?: Api.Spread, text: (value: number) => string}[]} */
  const rows = [
    { name: "CPU", limit: ({ cpu_millis: cpu }, unset) => (cpu ? cores(cpu) : unset), used: usage.cpu_millis, text: cores },
    { name: "Processor time", limit: () => "–", used: usage.cpu_ms, text: fineDuration },
    { name: "Peak memory", limit: ({ memory_bytes: memory }, unset) => (memory ? bytes(memory) : unset), used: usage.memory_peak_bytes, text: bytes },
    { name: "Duration", limit: (size) => size.max_duration ?? "no limit", used: usage.duration_ms, text: fineDuration },
  ];
  const stopped = [
    usage.out_of_memory > 0 && `${count(usage.out_of_memory, "task")} ran out of memory`,
    usage.timed_out > 0 && `${count(usage.timed_out, "task")} ran out of time`,
  ].filter(Boolean);
  return card(["Requested and used", h("small", {}, `from ${count(usage.tasks, "task")} that ended`)],
    table([
      ["Each task", ({ name, used }) => [name, used && used.tasks < usage.tasks && h("small", {}, ` of ${count(used.tasks, "task")}`)]],
      ["Requested", ({ limit }) => limit(requested, isDefaultSlot(requested) ? "default slot" : "no limit"), "number"],
      ["Granted", ({ limit }) => (usage.granted ? limit(usage.granted, "no limit") : "–"), "number"],
      ["Median", ({ used, text }) => (used ? text(used.median) : "–"), "number"],
      ["Maximum", ({ used, text }) => (used ? text(used.max) : "–"), "number"],
    ], rows),
    stopped.length > 0 && warning(`${stopped.join(" and ")}, so the true need is higher than shown.`));
}

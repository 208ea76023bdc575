// One run of a pipeline: its stages, and what each waits for.

import { runActions } from "../actions.js";
import { hasStatus, mayChange, path, read } from "../api.js";
import { h } from "../dom.js";
import { date, number, words } from "../format.js";
import { href } from "../route.js";
import { badge, card, endDetail, heading, link, outputLinks, percent, rowName } from "../widgets.js";
import { loadFailed } from "./failures.js";

const CONDITIONS = new Map([["after", "succeeds"], ["after_any", "ends"], ["after_failure", "fails"], ["after_any_failure", "fails"]]);
const FAILED_STAGES_READ_MAX = 5;

/** @typedef {{run: Api.Pipeline, firstJob: Api.Job | null, failures: Map<string, Api.FailedAttempt | undefined>}} RunData */

/**
 * @param {string} id
 * @returns {Promise<Api.Pipeline | null>}
 */
export function findRun(id) {
  return read(path`/v1/pipelines/${id}`).catch((error) => (hasStatus(error, 404) ? null : Promise.reject(error)));
}

/**
 * A run can have the id of a job that has finished.
 * @param {string} id
 * @returns {Promise<Api.Job | Api.Pipeline>}
 */
export async function findJobOrRun(id) {
  try {
    const job = await read(path`/v1/jobs/${id}`);
    return job.state === "running" ? job : await findRun(id) ?? job;
  } catch (error) {
    return (hasStatus(error, 404) && await findRun(id)) || Promise.reject(error);
  }
}

/**
 * A run has its owner, its date and its failures only in its jobs.
 * @param {Api.Pipeline} run
 * @returns {Promise<RunData>}
 */
export async function loadRun(run) {
  const { job_id: id } = run.stages.find((stage) => stage.status) ?? mainStage(run);
  const failures = new Map();
  for (const { job_id: job } of run.stages.filter(({ status }) => status === "failed").slice(0, FAILED_STAGES_READ_MAX)) {
    failures.set(job, await latestFailure(path`/v1/jobs/${job}`).catch(() => undefined));
  }
  return { run, failures, firstJob: await read(path`/v1/jobs/${id}`).catch(() => null) };
}

/** @param {string} job the job's path */
async function latestFailure(job) {
  /** @type {Api.Batch} */
  const batch = await read(`${job}/batch`);
  const failed = await loadFailed(job, batch);
  return batch.failures.find(({ task }) => failed.some(({ index }) => index === task));
}

/** @param {{stage: string}} stage */
export const isHidden = ({ stage }) => stage === "a stage of another queue";

/**
 * The stage whose output says most about the run.
 * @param {Api.Pipeline} run
 */
export function mainStage({ stages }) {
  const visible = stages.filter((stage) => !isHidden(stage));
  /** @param {string} status */
  const having = (status) => visible.filter((stage) => stage.status === status);
  return having("failed")[0] ?? having("running")[0] ?? having("succeeded").at(-1) ?? visible[0] ?? stages[0];
}

/** @param {RunData} data */
export function renderRun({ run, firstJob, failures }) {
  const { pipeline_id: id, stages, schedule } = run;
  const origin = [schedule && [" · a run of schedule ", link("schedules", schedule)], firstJob?.owner && ` · by ${firstJob.owner}`];
  return [
    heading([id, statusBadge(run)],
      [h("a", { href: href("jobs") }, "Jobs"), origin, firstJob && ` · created ${date(firstJob.created_at)}`],
      firstJob && mayChange(firstJob) && !stages.some(isHidden) && runActions(run)),
    card("Stages", h("ol.steps", {}, steps(stages).map((step, index) =>
      h("li", {}, h("small", {}, `Step ${index + 1}`), step.map((stage) => stageBox(stage, failures.get(stage.job_id))))))),
  ];
}

/**
 * Puts each stage into the step after the last one that it waits for. A stage waits only for earlier stages.
 * @param {Api.PipelineStage[]} stages
 */
function steps(stages) {
  /** @type {Api.PipelineStage[][]} */
  const all = [];
  /** @type {Map<string, number>} */
  const stepOf = new Map();
  for (const stage of stages) {
    const step = Math.max(-1, ...(stage.waits_for ?? []).map((awaited) => stepOf.get(awaited.stage) ?? -1)) + 1;
    stepOf.set(stage.stage, step);
    (all[step] ??= []).push(stage);
  }
  return all;
}

/**
 * @param {Api.PipelineStage} stage
 * @param {Api.FailedAttempt} [failure]
 */
function stageBox(stage, failure) {
  const { job_id: job, status, tasks, waits_for: awaited = [] } = stage;
  return h("div.stage", {},
    h("h3", {}, stageLink(stage), !isHidden(stage) && statusBadge(stage)),
    awaited.length > 0 && h("div.conditions", {}, h("small", {}, "Starts once"), stageConditions(stage)),
    tasks && status !== "skipped" ? taskCounts(tasks, stage.succeeded ?? 0, stage.failed ?? 0) : null,
    failure && h("div.cause", {},
      h("p", {}, `Task ${failure.task}`, failure.row && [" · ", rowName(failure.row)], " ", badge(failure.cause, "bad")),
      endDetail(failure.detail, failure.exit)),
    status && !["waiting", "skipped"].includes(status) && h("p", {}, outputLinks(job, {})));
}

/** @type {(tasks: number, succeeded: number, failed: number) => Child} */
const taskCounts = (tasks, succeeded, failed) => [
  h("span.meter.progress", {}, h("i.succeeded", { style: { width: percent(succeeded, tasks) } }), h("i.failed", { style: { width: percent(failed, tasks) } })),
  h("small", {}, `${number(succeeded)} of ${number(tasks)} succeeded`, failed > 0 && `, ${number(failed)} failed`),
];

/** @param {Api.PipelineStage} stage */
export const stageLink = (stage) => (isHidden(stage) ? h("i", {}, stage.stage) : h("a", { href: href("jobs", stage.job_id) }, stage.stage));

/** @param {{status: string | null}} work a run or a stage */
export const statusBadge = ({ status }) => (status ? badge(status) : h("small", {}, "deleted"));

/** @param {Api.PipelineStage | Api.ScheduledJob} stage */
export const stageConditions = ({ waits_for: awaited = [] }) => conditionLines(awaited, ({ stage }) => h("b", {}, stage));

/**
 * One line for each condition, all of which must hold. Those with `after_any_failure` share a line, because one of them is enough.
 * @template {{condition: string}} T
 * @param {T[]} dependencies
 * @param {(dependency: T) => Child} nameOf
 * @param {(dependency: T) => Child} [stateOf]
 */
export function conditionLines(dependencies, nameOf, stateOf) {
  /** @param {T} one */
  const phrase = (one) => [nameOf(one), ` ${CONDITIONS.get(one.condition) ?? words(one.condition)}`, stateOf && [" ", stateOf(one)]];
  const alternatives = dependencies.filter(({ condition }) => condition === "after_any_failure");
  const required = dependencies.filter(({ condition }) => condition !== "after_any_failure");

  return [
    required.map((one) => h("p", {}, phrase(one))),
    alternatives.length > 0 && h("p", {}, alternatives.map((one, index) => [index > 0 && " or ", phrase(one)])),
  ];
}

/**
 * The run and the schedule of a job, for its heading.
 * @param {Api.RunOfBatch} run
 */
export const originLinks = ({ id, stage, schedule }) => [
  stage && [` · stage ${stage} of run `, link("jobs", id)],
  schedule && [" · schedule ", link("schedules", schedule)],
];

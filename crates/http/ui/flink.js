// Relates jobs to Flink clusters.

import { h } from "./dom.js";

/**
 * The name of a job's Flink cluster, if it has one.
 * @param {string} jobId
 */
export const flinkCluster = (jobId) => /^flink\.([\w-]{1,64})\.(?:jobmanagers|taskmanagers|controller)$/.exec(jobId)?.[1];

/**
 * A button for the leading JobManager, if there is one that accepts a browser. The server gives only HTTP addresses.
 * @param {Api.FlinkStatus} cluster
 */
export const webUiButton = ({ web_ui: address, web_ui_needs_key: needsKey }) =>
  address && !needsKey &&
  h("a.button.primary", { href: address, target: "_blank", rel: "noopener noreferrer" }, "Open Flink's web UI");

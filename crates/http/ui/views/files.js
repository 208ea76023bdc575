// The working directory of one launched process, or its results in the store.

import { hasStatus, messageOf, processPath, send } from "../api.js";
import { h } from "../dom.js";
import { downloadButton, filePieces } from "../download.js";
import { bytes } from "../format.js";
import { href } from "../route.js";
import { card, empty, heading, link, sentence, table, warning } from "../widgets.js";
import { chosen, failureOf, loadProcesses, noProcess, processControls, processWarnings } from "./processes.js";

/**
 * @typedef {object} FilesData
 * @property {import("./processes.js").Listing} listing
 * @property {Api.Process | undefined} process
 * @property {string[]} folders the parts of the path
 * @property {Api.FileListing} [found]
 * @property {string} [problem] why nothing was found
 */

/** @type {View<FilesData>} */
export const files = {
  reloadsOn: ["task", "process", "path", "cursor"],
  // Each listing asks the job's agents.
  restMs: 3000,
  pollMs: 15000,
  load: async ({ id, query }) => {
    const listing = await loadProcesses(id, query);
    const [process, cursor] = [chosen(listing, query), query.get("cursor")];
    const data = { listing, process, folders: (query.get("path") ?? "").split("/").filter(Boolean) };
    if (!process) return data;
    try {
      return { ...data, found: await (await send(processPath(id, process, "files", { path: data.folders.join("/"), ...(cursor && { cursor }) }))).json() };
    } catch (error) {
      if (hasStatus(error, 403)) throw error;
      return { ...data, problem: messageOf(error) };
    }
  },
  render: ({ listing, process, folders, found, problem }, route) => [
    heading("Files", [h("a", { href: href("jobs") }, "Jobs"), " · ", link("jobs", route.id)], processControls(listing, process, route, "logs")),
    card(null,
      processWarnings(listing),
      process?.result_problem && warning(
        failureOf(listing, process) ? "This attempt did not succeed, and lacks a result: " : "The store lacks a result: ",
        sentence(process.result_problem)),
      process?.store_pending && h("small", {}, "The results still wait on their machine for the store."),
      process ? h("p", {}, place(route, "Working directory", []), folders.map((name, index) => [" / ", place(route, name, folders.slice(0, index + 1))]))
        : noProcess("No files", listing),
      problem && h("p.notice.bad", { role: "alert" }, sentence(problem)),
      process && found && entries(found, process, folders, route)),
  ],
};

/**
 * @param {Route} route
 * @param {string} label
 * @param {string[]} folders
 * @param {string} [cursor]
 */
function place({ id, query }, label, folders, cursor = "") {
  return h("a", { href: href("files", id, { ...Object.fromEntries(query), path: folders.join("/"), cursor }) }, label);
}

/**
 * @param {Api.FileListing} found
 * @param {Api.Process} process
 * @param {string[]} folders
 * @param {Route} route
 */
function entries({ file, items, next_cursor: next, only_results: isStored }, process, folders, route) {
  const [rows, parent] = file.kind === "directory" ? [items, folders] : [[file], folders.slice(0, -1)];
  /** @param {string} name */
  const download = (name) => downloadButton(name, () => filePieces(route.id, process, [...parent, name].join("/")));
  return [
    isStored && h("small", {}, "These files come from the store, which keeps only the job's results."),
    rows.length === 0 ? empty("No files", "The folder is empty.") : table([
      ["Name", ({ name, kind }) => (kind === "directory" ? place(route, `${name}/`, [...parent, name]) : name), "wrap"],
      ["Size", ({ kind, size }) => (kind === "file" ? bytes(size) : "–"), "number"],
      ["", ({ name, kind }) => (kind === "file" ? download(name) : kind !== "directory" && h("small", {}, "no regular file")), "action"],
    ], rows),
    (route.query.has("cursor") || next) && h("p.more", {},
      route.query.has("cursor") && place(route, "First page", folders), next && place(route, "Next page", folders, next)),
  ];
}

// Watches the servers, and moves the page to another server when its own has died.
//
// The API refuses calls from other origins, so the page cannot stay and call another server. It loads the other servers'
// icons instead, which its policy allows, and opens the same view on the first that answers.

import { read, session, sleep } from "./api.js";
import { stream, visible } from "./live.js";

const POLL_MS = 500;
const TIMEOUT_MS = 3000;
/** A token stays behind at a move, so a page that has one waits this long for a restart. */
const PATIENCE_MS = 3000;
/** The members hash their state for their list, so a slow list is read less often. */
const LIST_REST = { factor: 100, minMs: 2000, maxMs: 10000 };

export const servers = {
  /** @type {"connecting" | "live" | "no_leader" | "unreachable"} */
  contact: "connecting",
  /** @type {Api.Readiness | null} of the server that serves this page */
  own: null,
  /** @type {Api.Cluster | null} as that server sees it */
  cluster: null,
};

/** @type {Set<string>} the other servers that have answered this browser since the contact was lost */
const answering = new Set();
let lastAnswerAt = performance.now();
let isLeaving = false;
/** @type {string | null | undefined} */
let firstClusterId;

/** @param {string} address */
function viewAt(address) {
  const { theme } = document.documentElement.dataset;
  return `${location.protocol}//${address}/ui/${theme ? `?theme=${theme}` : ""}${location.hash}`;
}

/** The other servers that answer, each with the address of the current view there. */
export const livingServers = () => [...answering].sort().map((address) => ({ address, url: viewAt(address) }));

/** @param {Api.Cluster} cluster */
export function countVoters({ members }) {
  const voters = members.filter(({ role }) => role === "voter");
  return { total: voters.length, up: voters.filter(({ state }) => state !== "unreachable").length, needed: Math.floor(voters.length / 2) + 1 };
}

/**
 * Keeps `servers` up to date for as long as the page is open.
 * @param {() => boolean} isListShown
 * @param {(isListNew: boolean) => void} onUpdate
 */
export async function watchServers(isListShown, onUpdate) {
  // A quick restart of the server shows only in the end of the event stream.
  const standing = () => [servers.contact, servers.own?.leader_id, stream.endCount].join();
  let standingOfList = "";
  let listDueAt = 0;
  while (!session.refusal) {
    await visible();
    // One failed request may be the fault of its connection.
    const own = await readiness() ?? await readiness();
    if (own) lastAnswerAt = performance.now();
    servers.own = own ?? servers.own;
    servers.contact = !own ? "unreachable" : own.ready ? "live" : "no_leader";
    if (own?.ready) answering.clear();
    else probeOthers();

    const began = performance.now();
    const isDue = standing() !== standingOfList || (began >= listDueAt && (isListShown() || !own?.ready || !servers.cluster));
    standingOfList = standing();
    if (own && isDue) {
      servers.cluster = await read("/v1/cluster").catch(() => servers.cluster);
      reloadIfNewCluster();
      listDueAt = began + Math.min(LIST_REST.maxMs, Math.max(LIST_REST.minMs, LIST_REST.factor * (performance.now() - began)));
    }
    onUpdate(isDue);
    await sleep(POLL_MS);
  }
}

/** The events and the samples that the page has collected belong to one cluster. */
function reloadIfNewCluster() {
  const id = servers.cluster?.cluster_id;
  firstClusterId ??= id;
  if (id && id !== firstClusterId) location.reload();
}

/**
 * The server answers this from memory. It needs no token, so it does not use up a token's rate limit.
 * @returns {Promise<Api.Readiness | null>} null without an answer, or with a proxy's
 */
async function readiness() {
  const timeout = new AbortController();
  setTimeout(() => timeout.abort(), TIMEOUT_MS);
  const answer = await fetch("../readyz", { cache: "no-store", signal: timeout.signal }).then((response) => response.json()).catch(() => null);
  return typeof answer?.ready === "boolean" ? answer : null;
}

function probeOthers() {
  const addresses = servers.cluster?.members.map((member) => member.api_addr) ?? [];
  const own = location.host.replace(/^localhost:/, "127.0.0.1:");
  // `slotkeeper dashboard` finds a living server itself. Behind a proxy or a tunnel, the addresses may mean other machines to this browser.
  if (session.isForwarded || !addresses.includes(own)) return;
  addresses.filter((address) => address !== own).forEach(async (address) => {
    if (await answers(address)) answering.add(address);
    else answering.delete(address);
    if (answering.has(address) && shouldMove()) {
      isLeaving = true;
      location.replace(viewAt(address));
    }
  });
}

function shouldMove() {
  const isPatient = session.token !== "" && performance.now() - lastAnswerAt < PATIENCE_MS;
  // An open confirmation may be about to report the outcome of a write.
  return servers.contact === "unreachable" && !isLeaving && !isPatient && !document.querySelector("#confirm[open]");
}

/**
 * Whether the dashboard is served at `address`.
 * @param {string} address
 * @returns {Promise<boolean>}
 */
function answers(address) {
  return new Promise((resolve) => {
    const image = new Image();
    image.onload = () => resolve(true);
    image.onerror = () => resolve(false);
    image.src = `${location.protocol}//${address}/ui/icon.svg?${Date.now()}`;
    // An empty source ends the request, with an error.
    setTimeout(() => image.setAttribute("src", ""), TIMEOUT_MS);
  });
}

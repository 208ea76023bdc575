// Moves the page to another replica when its own has died.
//
// The API refuses calls from other origins, so the page cannot stay and call another replica. It loads the other replicas'
// icons instead, which its policy allows, and opens the same view on the first that answers.

import { read, session } from "./api.js";

/** A restart or a short network fault passes within this time. */
const PATIENCE_MS = 3000;
const PROBE_TIMEOUT_MS = 3000;

/** @type {string[]} */
let addresses = [];
let lastAnswerAt = performance.now();

const ownAddress = () => location.host.replace(/^localhost:/, "127.0.0.1:");

/** The other replicas, each with the address of the current view there. */
export function otherReplicas() {
  const others = addresses.filter((address) => address !== ownAddress());
  return others.map((address) => ({ address, url: `${location.protocol}//${address}/ui/${location.hash}` }));
}

/**
 * Call this after each attempt to reach the page's replica.
 * @param {boolean} hasAnswered
 */
export async function watchReplica(hasAnswered) {
  // `slotkeeper dashboard` finds a living server itself, and at a member's address the page would have no token.
  if (session.isForwarded) return;
  if (hasAnswered) {
    lastAnswerAt = performance.now();
    if (addresses.length === 0) await learnAddresses();
    return;
  }
  // Behind a proxy or a tunnel, the members' addresses may mean other machines to this browser.
  const isDirect = addresses.includes(ownAddress());
  // An open confirmation may be about to report the outcome of a write.
  if (!isDirect || performance.now() - lastAnswerAt < PATIENCE_MS || document.querySelector("#confirm[open]")) return;
  const living = await Promise.any(otherReplicas().map(({ url }) => probe(url))).catch(() => null);
  if (living) location.replace(new URL(location.hash, living));
}

async function learnAddresses() {
  /** @type {Api.Cluster | null} */
  const cluster = await read("/v1/cluster").catch(() => null);
  addresses = cluster?.members.map((member) => member.api_addr) ?? [];
}

/**
 * Resolves with `url` if the dashboard is served there.
 * @param {string} url
 * @returns {Promise<string>}
 */
function probe(url) {
  return new Promise((resolve, reject) => {
    const image = new Image();
    image.onload = () => resolve(url);
    image.onerror = reject;
    image.src = new URL(`icon.svg?${Date.now()}`, url).href;
    setTimeout(reject, PROBE_TIMEOUT_MS);
  });
}

// Calls the API of the replica that served the page.

import { words } from "./format.js";

export const TIMEOUT_MS = 15000;
const TRIES = 8;
/** How long reads wait for the revision of this page's last write. */
const READ_OWN_WRITE_MS = 10000;
const RARELY_MS = 10000;
// `slotkeeper dashboard` also writes these two.
const TOKEN_KEY = "token";
const FORWARDED_KEY = "forwarded";
const TOKEN_PATTERN = /^[!-~]+$/;

/** The other tabs at this address. */
const tabs = new BroadcastChannel("session");

let lastWrite = { revision: 0, at: -Infinity };

export const session = {
  token: stored(TOKEN_KEY),
  /** Whether `slotkeeper dashboard` passes this tab's requests on. */
  isForwarded: stored(FORWARDED_KEY) !== "",
  /** @type {Api.Identity | null} */
  identity: null,
  /** @type {ApiError | null} the answer that demanded a sign-in */
  refusal: null,
};

/** @param {string} key */
function stored(key) {
  try {
    return sessionStorage.getItem(key) ?? "";
  } catch {
    // A browser that blocks storage can still show a cluster without tokens.
    return "";
  }
}

/**
 * Checks a token, keeps it for this tab, and starts the page again with it.
 * @param {string} token
 */
export async function signIn(token) {
  if (!TOKEN_PATTERN.test(token)) throw new Error("A token has only visible ASCII characters, and no blanks.");
  await sendWith(token, "/v1/whoami", {});
  sessionStorage.setItem(TOKEN_KEY, token);
  location.reload();
}

/**
 * Signs in the new tabs of `slotkeeper dashboard`, whose URL works only once. The token stays out of `localStorage`, which would outlive
 * the command. A token that the user has typed stays in its tab, because behind a proxy other applications can share the address.
 */
export function shareSessionWithTabs() {
  tabs.onmessage = ({ data }) => {
    const token = stored(TOKEN_KEY);
    if (data.kind === "ask" && token && session.isForwarded && !session.refusal) {
      tabs.postMessage({ kind: "answer", token });
    } else if (data.kind === "answer" && !token) {
      sessionStorage.setItem(TOKEN_KEY, data.token);
      sessionStorage.setItem(FORWARDED_KEY, "true");
      location.reload();
    } else if (data.kind === "sign_out" && session.isForwarded) {
      forgetToken();
    }
  };
  if (!session.token) tabs.postMessage({ kind: "ask" });
}

/** Asks once whose token the page has. Without a token, or without an answer, it is null. */
export async function identify() {
  if (session.token) session.identity ??= await read("/v1/whoami").catch(() => null);
  return session.identity;
}

/**
 * The owner of the jobs that a token creates.
 * @param {Api.Identity} identity
 */
export const ownerOf = ({ user, name }) => user ?? name;

/** A caller without a token is an admin. A token has no role until the server has named it. */
const role = () => (session.token ? session.identity?.role ?? "" : "admin");

export const mayOperate = () => ["admin", "operator"].includes(role());

/**
 * Whether the token may read a section's list, by the table in `tests/drills/roles.txt`.
 * @param {string} section
 */
export function mayOpen(section) {
  if (["fleet", "pools"].includes(section)) return mayOperate() || role() === "viewer";
  return section === "cluster" || role() !== "worker";
}

/**
 * Among tenants, only its owner changes a person's job or schedule. Any owner counts as a person unless the server says otherwise.
 * @param {Api.Job | Api.Schedule} object
 */
export function mayChange({ owner, owner_only: isOwnerOnly = Boolean(owner) }) {
  if (session.identity?.role !== "tenant") return mayOperate();
  return !isOwnerOnly || owner === ownerOf(session.identity);
}

export function signOut() {
  // Another tab would otherwise sign this one in again.
  if (session.isForwarded) tabs.postMessage({ kind: "sign_out" });
  forgetToken();
}

/** The reload also drops everything that the page has read. */
function forgetToken() {
  sessionStorage.removeItem(TOKEN_KEY);
  location.reload();
}

/** A refused or unanswered request. */
export class ApiError extends Error {
  /**
   * @param {number} status 0 if the server did not answer
   * @param {Api.Problem} problem
   */
  constructor(status, problem) {
    super(asSentence(problem));
    this.status = status;
    this.problem = problem;
  }
}

/**
 * The server writes a detail in lower case, without a full stop, and after the name of the wrong field.
 * @param {Api.Problem} problem
 */
function asSentence({ detail, field }) {
  const text = field && detail.startsWith(`${field}: `) ? `The ${words(field)} is not valid${detail.slice(field.length)}` : detail;
  return text.replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase()).replace(/\.?$/, ".");
}

/** @param {number} milliseconds */
export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/**
 * A template tag that escapes the names in a path.
 * @param {TemplateStringsArray} parts
 * @param {string[]} names
 */
export const path = (parts, ...names) => String.raw(parts, ...names.map(encodeURIComponent));

/**
 * The path of the logs, the files or a file's content of one process.
 * @param {string} job
 * @param {Api.Process} process
 * @param {"logs" | "files" | "content"} part
 * @param {Record<string, string>} query
 */
export function processPath(job, { allocation_id: id, task_manager_id }, part, query) {
  return `${path`/v1/jobs/${job}/processes/${id}/${part}`}?${new URLSearchParams({ task_manager_id, ...query })}`;
}

/** @type {(stream: Api.LogStream) => Record<string, string>} */
export const streamQuery = (stream) => (stream === "stdout" ? {} : { [stream]: "true" });

/**
 * Sends one request. After a 401 the page sends no more until a sign-in.
 * @param {string} target
 * @param {RequestInit} [options]
 */
export async function send(target, options = {}) {
  if (session.refusal) throw session.refusal;
  try {
    return await sendWith(session.token, target, options);
  } catch (error) {
    if (hasStatus(error, 401)) {
      session.refusal = /** @type {ApiError} */ (error);
      dispatchEvent(new Event("refused"));
    }
    throw error;
  }
}

/**
 * Paths are relative to the page, so a proxy may add a prefix.
 * @param {string} token
 * @param {string} target
 * @param {RequestInit} options
 */
async function sendWith(token, target, options) {
  const headers = new Headers(options.headers);
  if (token) headers.set("authorization", `Bearer ${token}`);
  const timeout = new AbortController();
  setTimeout(() => timeout.abort(), TIMEOUT_MS);
  const response = await fetch(`..${target}`, { cache: "no-store", signal: timeout.signal, ...options, headers }).catch(() => {
    throw new ApiError(0, { code: "unreachable", detail: "The server does not answer." });
  });
  if (response.ok) return response;
  const fallback = { code: "unknown", detail: `The server answered with status ${response.status}.` };
  throw new ApiError(response.status, { ...fallback, ...(await response.json().catch(() => ({}))) });
}

/**
 * Reads this replica's own copy, which costs the leader nothing and works without one.
 * @param {string} target
 * @param {Record<string, string>} [query]
 * @returns {Promise<any>}
 */
export async function read(target, query = {}) {
  const parameters = new URLSearchParams({ ...query, consistency: "stale" });
  if (performance.now() - lastWrite.at < READ_OWN_WRITE_MS) parameters.set("min_revision", String(lastWrite.revision));
  return (await send(`${target}?${parameters}`)).json();
}

/**
 * Reads from the leader, which alone knows heartbeats, waiting requests and the rows of tables. Without a leader, reads this replica's copy.
 * @param {string} target
 * @param {Record<string, string>} [query]
 * @returns {Promise<any>}
 */
export async function readFromLeader(target, query) {
  try {
    return await (await send(query ? `${target}?${new URLSearchParams(query)}` : target)).json();
  } catch (error) {
    if (error instanceof ApiError && error.status >= 500) return read(target, query);
    throw error;
  }
}

/**
 * Reads all pages of a list.
 * @param {string} target
 * @param {Record<string, string>} [query]
 * @param {(items: any[]) => boolean} [goOn] gets the items so far before each further page; false ends the listing
 * @returns {Promise<any[]>}
 */
export async function list(target, query = {}, goOn = () => true) {
  // A short first page gives a quick first view.
  let page = await read(target, { ...query, limit: "250" });
  let items = page.items;
  while (page.next_cursor && goOn(items)) {
    page = await read(target, { ...query, limit: "1000", cursor: page.next_cursor });
    items = items.concat(page.items);
  }
  return items;
}

/**
 * For questions that cost the leader or the agents much, or can take long. No view waits for them.
 * The returned function gives the last answer for `key`, asks again if that is old, and then redraws the page.
 * @template T
 * @returns {(key: string, ask: () => Promise<T>) => T | undefined} `ask` must not fail
 */
export function rarely() {
  /** @type {{key: string, dueAt: number, answer?: T}} */
  let last = { key: "", dueAt: 0 };
  return (key, ask) => {
    if (key !== last.key) last = { key, dueAt: 0 };
    const [asked, began] = [last, performance.now()];
    if (began >= asked.dueAt && !document.hidden) {
      asked.dueAt = Infinity;
      ask().then((answer) => {
        Object.assign(asked, { answer, dueAt: Math.max(began + RARELY_MS, 2 * performance.now() - began) });
        dispatchEvent(new Event("redraw"));
      });
    }
    return asked.answer;
  };
}

/**
 * Sends a write. All tries share one idempotency key, so it takes effect once, also across a leader change.
 * @param {string} target
 * @param {object} [body]
 * @param {"POST" | "PATCH" | "DELETE"} [method]
 */
export async function write(target, body = {}, method = "POST") {
  const key = `ui-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;
  const headers = { "content-type": "application/json", "idempotency-key": key };
  const response = await sendPatiently(target, { method, headers, body: method === "DELETE" ? null : JSON.stringify(body) });
  lastWrite = { revision: Number(response.headers.get("slotkeeper-revision")), at: performance.now() };
}

/**
 * Repeats a request whose failure may pass.
 * @param {string} target
 * @param {RequestInit} [options]
 */
export async function sendPatiently(target, options) {
  for (let tries = 1; ; tries++) {
    try {
      return await send(target, options);
    } catch (error) {
      const mayPass = error instanceof ApiError && (error.status === 0 || error.status >= 500 || error.problem.retryable);
      if (!mayPass || tries === TRIES) throw error;
      await sleep(error.problem.retry_after_ms ?? 250 * tries);
    }
  }
}

/**
 * @param {unknown} error
 * @param {number} status
 */
export const hasStatus = (error, status) => error instanceof ApiError && error.status === status;

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

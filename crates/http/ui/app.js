// The frame of the dashboard: navigation, keys, and when the current view is loaded again.

import { hasStatus, identify, mayOpen, messageOf, session, shareSessionWithTabs, signIn, signOut, sleep } from "./api.js";
import { byId, h, render } from "./dom.js";
import { downloadNotice } from "./download.js";
import { countVoters, livingServers, servers, watchServers } from "./failover.js";
import { number, words } from "./format.js";
import { sample, status } from "./history.js";
import { follow, visible } from "./live.js";
import { currentRoute, href } from "./route.js";
import { openSearch } from "./search.js";
import { cluster } from "./views/cluster.js";
import { events } from "./views/events.js";
import { files } from "./views/files.js";
import { fleet } from "./views/fleet.js";
import { flinkItem, flinkList } from "./views/flink.js";
import { jobOrRun } from "./views/job.js";
import { jobs } from "./views/jobs.js";
import { logs } from "./views/logs.js";
import { pools } from "./views/pools.js";
import { queues } from "./views/queues.js";
import { schedule, schedules } from "./views/schedules.js";
import { taskManager } from "./views/task-manager.js";
import { usage } from "./views/usage.js";
import { empty, sentence } from "./widgets.js";

/** After a load, the page rests this many times as long as the load took. A large or slow cluster is thus asked less often. */
const REST_FACTOR = 20;
const REST_MAX_MS = 60000;
const RETRY_MS = 2000;
const TICK_MS = 200;

/** @type {Section[]} */
const SECTIONS = [
  { name: "cluster", title: "Cluster", list: cluster, icon: "M6 1.5h4v4H6zM1.5 10.5h4v4h-4zM10.5 10.5h4v4h-4zM8 5.5V8M3.5 10.5V8h9v2.5" },
  { name: "fleet", title: "Fleet", list: fleet, item: taskManager, icon: "M2 2h5v5H2zM9 2h5v5H9zM2 9h5v5H2zM9 9h5v5H9z" },
  { name: "queues", title: "Queues", list: queues, icon: "M2 3h12M4 3v10h10M4 8h7" },
  { name: "jobs", title: "Jobs", list: jobs, item: jobOrRun, icon: "M4 2.5v11L13 8z" },
  { name: "pools", title: "Pools", list: pools, icon: "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3" },
  { name: "events", title: "Events", list: events, icon: "M1.5 8h3l2-5 3 10 2-5h3" },
  { name: "flink", title: "Flink", list: flinkList, item: flinkItem, icon: "M1.5 3.5h3L9 8h5.5M1.5 12.5h3L9 8M12 5.5L14.5 8 12 10.5" },
  { name: "usage", title: "Usage", list: usage, icon: "M2 14h12M4 11.5V8M8 11.5v-9M12 11.5v-6" },
  { name: "schedules", title: "Schedules", list: schedules, item: schedule, icon: "M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2zM8 4.5V8l2.5 1.5" },
];

/** @type {Section[]} They are reached from a job, so the sidebar leaves them out. */
const OF_A_JOB = [
  { name: "logs", title: "Logs", list: jobs, item: logs, icon: "" },
  { name: "files", title: "Files", list: jobs, item: files, icon: "" },
];

/** @type {View<null>} */
const notFound = { load: async () => null, render: () => empty("There is no such page", h("a", { href: href("cluster") }, "Go to the cluster")) };

const NOT_LOADED = { isLoading: false, isStale: false, isUrgent: false, loadedAt: 0, loadMs: 0, restUntil: 0 };

/** @type {Page} */
let page = { key: "", view: notFound, ...NOT_LOADED };
let signInError = "";

function navigate() {
  const route = currentRoute();
  const section = [...SECTIONS, ...OF_A_JOB].find(({ name }) => name === route.section);
  const view = (route.id ? section?.item : section?.list) ?? notFound;
  const key = JSON.stringify([route.section, route.id]);
  document.title = [route.id, section?.title, "Slotkeeper"].filter(Boolean).join(" · ");
  const parameter = view.reloadsOn?.map((name) => route.query.get(name)).join();
  if (key !== page.key || parameter !== page.parameter) {
    const isSameView = key === page.key;
    if (!isSameView) page.view.leave?.();
    page = { key, parameter, view, data: isSameView ? page.data : undefined, ...NOT_LOADED };
    if (!isSameView) {
      render(byId("main"));
      byId("main").focus();
      scrollTo(0, 0);
    }
    load(page);
  }
  showFrame();
  showView();
}

/** @param {Page} loading */
async function load(loading) {
  const began = performance.now();
  const isFirst = loading.data === undefined;
  Object.assign(loading, { isLoading: true, isStale: false, isUrgent: false });
  /** @param {unknown} partial */
  const onPartial = (partial) => {
    if (isFirst && loading === page) {
      loading.data = partial;
      showView();
    }
    return loading === page;
  };
  try {
    await identify();
    loading.data = await loading.view.load(currentRoute(), onPartial);
    loading.error = undefined;
    const loadMs = performance.now() - began;
    // The quicker of two loads counts, so that one wait for an election does not freeze the view.
    const rest = Math.min(REST_MAX_MS, REST_FACTOR * Math.min(loadMs, loading.loadMs));
    loading.loadMs = loadMs;
    loading.restUntil = performance.now() + Math.max(loading.view.restMs ?? 1000, rest);
  } catch (error) {
    const isFinal = hasStatus(error, 404) || hasStatus(error, 403);
    Object.assign(loading, { error, data: isFinal ? undefined : loading.data, isStale: !isFinal, restUntil: performance.now() + RETRY_MS });
  }
  Object.assign(loading, { isLoading: false, loadedAt: performance.now() });
  if (loading !== page) return;
  showFrame();
  showView();
}

function loadIfDue() {
  const now = performance.now();
  const isOld = now - page.loadedAt > (page.view.pollMs ?? Infinity);
  const isDue = page.isUrgent || ((page.isStale || isOld) && now >= page.restUntil);
  if (isDue && !page.isLoading && !document.hidden) load(page);
}

async function keepSampling() {
  for (;;) {
    await visible();
    const [began, revision] = [performance.now(), status.overview?.revision];
    await sample();
    if (!session.identity && await identify()) showView();
    const rest = servers.contact === "live" ? Math.min(10000, Math.max(2000, REST_FACTOR * (performance.now() - began))) : 1000;
    // This covers the changes that the event stream leaves out.
    if (revision !== undefined && status.overview?.revision !== revision) page.isStale = true;
    showFrame();
    if (page.view.showsStatus) showView();
    await sleep(rest);
  }
}

function showView() {
  const { view, data, error } = page;
  if (session.refusal) render(byId("main"), signInForm());
  else if (data !== undefined) render(byId("main"), view.render(data, currentRoute()));
  else if (error) render(byId("main"), empty(titleOf(error), sentence(messageOf(error))));
  else render(byId("main"), h("p.loading", {}, "Loading…"));
}

/** @param {unknown} error */
function titleOf(error) {
  if (hasStatus(error, 403)) return "Your role may not read this view";
  return hasStatus(error, 404) ? "Not found" : "This view could not be loaded";
}

function askForToken() {
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  if (session.token) signInError ||= "The token has expired or was revoked.";
  showFrame();
  showView();
  byId("main").querySelector("input")?.focus();
}

function signInForm() {
  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  const onsubmit = (event) => {
    event.preventDefault();
    signIn(String(new FormData(event.target).get("token")).trim()).catch((error) => {
      signInError = messageOf(error);
      showView();
    });
  };
  return h("form.card.sign-in", { onsubmit },
    h("h1", {}, "Sign in"),
    h("p", {}, "This cluster needs a token. An administrator makes one with ", h("code", {}, "slotkeeper tokens create"), "."),
    h("p", {}, "After ", h("code", {}, "slotkeeper login"), ", ", h("code", {}, "slotkeeper dashboard"), " opens this page signed in."),
    h("label", {}, "Token", h("input", { name: "token", type: "password", autocomplete: "off", required: true, maxlength: 4096 })),
    signInError !== "" && h("p.notice.bad", { role: "alert" }, sentence(signInError)),
    h("button.primary", {}, "Sign in"));
}

function showFrame() {
  const brand = h("a.brand", { href: href("cluster") }, h("img", { src: "icon.svg", alt: "" }), "Slotkeeper");
  render(byId("sidebar"), brand, !session.refusal && sidebar());
  render(byId("notices"), !session.refusal && [notices(), downloadNotice()]);
}

function sidebar() {
  const { contact, own } = servers;
  // The counts cover the whole cluster, of which a tenant's views show only a part.
  const overview = session.identity?.role === "tenant" ? null : status.overview;
  const counts = new Map([["fleet", overview?.task_managers.total], ["queues", overview?.queues], ["jobs", overview?.jobs_active]]);
  const links = SECTIONS.map(({ name, title, icon }, index) => mayOpen(name)
    && h("a", { href: href(name), "aria-current": name === currentRoute().section && "page", "aria-keyshortcuts": index + 1, title: `Key ${index + 1}` },
      h("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: icon })),
      title,
      typeof counts.get(name) === "number" && h("small", {}, number(counts.get(name)))));
  const tone = { connecting: "", live: "good", no_leader: lostMajority() ? "bad" : "warn", unreachable: "bad" }[contact];
  return [
    mayOpen("jobs") && h("button.find", { onclick: openSearch }, "Search", h("kbd", {}, "/")),
    h("nav", {}, links),
    session.token !== "" && h("div", { id: "identity" },
      h("span", {}, h("b", {}, session.identity?.name), h("small", {}, session.identity?.role)),
      h("button", { onclick: signOut }, "Sign out")),
    h("footer", {},
      h("span.badge", { id: "contact", class: tone }, words(contact), own && ` · server ${own.node_id}`),
      h("button", { onclick: switchTheme, title: "Key t" }, "Theme")),
  ];
}

/** The counts of voters, if too few are up to elect a leader. */
function lostMajority() {
  const voters = servers.contact === "no_leader" && servers.cluster && countVoters(servers.cluster);
  return voters && voters.up < voters.needed && voters;
}

function notices() {
  const links = livingServers().map(({ address, url }) => h("a", { href: url }, address));
  /** @type {(tone: string, title: string, ...text: Child[]) => Tree} */
  const notice = (tone, title, ...text) => h("p.notice", { class: tone }, h("strong", {}, title), text);
  const advice = ["The data may be old. ", links.length > 0 && ["These servers answer:", links]];
  const voters = lostMajority();
  if (voters) return outage(voters, links);
  if (servers.contact === "unreachable" && session.isForwarded) {
    return notice("bad", "No server answers.", advice, "Check that ", h("code", {}, "slotkeeper dashboard"), " still runs.");
  }
  if (servers.contact === "unreachable") return notice("bad", "This server does not answer.", advice);
  if (servers.contact === "no_leader") return notice("warn", "This server has no contact with a leader.", advice);
  return [
    page.error !== undefined && page.data !== undefined && notice("warn", "The last reload failed.", sentence(messageOf(page.error))),
    // The cluster still works without that member.
    status.overview?.alarms.map(({ code, detail }) => notice(code === "member_unreachable" ? "warn" : "bad", words(code), sentence(detail))),
  ];
}

/**
 * @param {ReturnType<typeof countVoters>} voters
 * @param {Tree[]} links to the servers that answer this browser
 */
function outage({ up, total, needed }, links) {
  const silent = servers.cluster?.members.filter(({ role, state }) => role === "voter" && state === "unreachable") ?? [];
  const names = silent.map(({ node_id: id, api_addr: address }) => `server ${id} (${address})`).join(", ");
  return h("section", { id: "outage" },
    h("h2", {}, `The majority is lost: ${up} of ${total} servers up, ${needed} needed`),
    h("p", {}, h("b", {}, "No writes succeed, "), "so no slot is granted or released. Nothing that was stored is lost. This page shows the last known state."),
    h("p", {}, h("b", {}, "Launched work runs until its lease ends, "), "or longer with ", h("code", {}, "keep_for"),
      ". It is then frozen, and goes on if the servers return within ", h("code", {}, "frozen_max"), " (2 minutes by default)."),
    h("p", {}, h("b", {}, "Start these again with their disks: "), names, ". If they run, check the network between the servers. Use ",
      h("code", {}, "slotkeeper recover"), " only if the disks are lost for good."),
    links.length > 0 && h("p", {}, "This server may only be cut off. These servers answer your browser:", links));
}

function switchTheme() {
  const theme = document.documentElement.dataset.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
  setTheme(theme === "dark" ? "light" : "dark");
}

/** @param {string} theme */
function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  showView();
  localStorage.setItem("theme", theme);
}

/** Each server has its own storage, so a page that moves brings its theme in the address. */
function restoreTheme() {
  const brought = new URLSearchParams(location.search).get("theme");
  if (brought) history.replaceState(null, "", location.pathname + location.hash);

  const theme = brought ?? localStorage.getItem("theme");
  if (theme === "light" || theme === "dark") setTheme(theme);
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || session.refusal || document.querySelector("dialog[open]")) return;
  if (event.target instanceof HTMLInputElement || event.target instanceof HTMLSelectElement) {
    if (event.key === "Escape") byId("main").focus();
    return;
  }
  const section = SECTIONS[Number(event.key) - 1];
  if (section && mayOpen(section.name)) location.hash = href(section.name);
  else if (event.key === "/" && mayOpen("jobs")) openSearch();
  else if (event.key === "f") byId("main").querySelector("input")?.focus();
  else if (event.key === "t") switchTheme();
  else return;
  event.preventDefault();
}

addEventListener("download", () => {
  showFrame();
  showView();
});
addEventListener("hashchange", navigate);
addEventListener("keydown", onKey);
addEventListener("redraw", showView);
addEventListener("refused", askForToken);
addEventListener("resize", showView);
addEventListener("written", () => Object.assign(page, { isUrgent: true }));
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", showView);
shareSessionWithTabs();
navigate();
setInterval(loadIfDue, TICK_MS);
keepSampling();
watchServers(() => page.view === cluster && session.identity?.role !== "tenant", (isListNew) => {
  showFrame();
  if (isListNew && page.view === cluster) showView();
});
follow(() => {
  page.isStale = true;
});
// Last, because a browser that blocks storage throws here.
restoreTheme();

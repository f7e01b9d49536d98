// The frame around the views: addresses, navigation, sign-in, keys.

import * as api from "./api.js";
import { clients } from "./clients.js";
import { connectors } from "./connectors.js";
import { closeDialogs } from "./dialog.js";
import { h, render } from "./dom.js";
import { group } from "./group.js";
import { groups } from "./groups.js";
import { attention, watchHealth } from "./health.js";
import { keyHelp, listenToKeys } from "./keys.js";
import { overview } from "./overview.js";
import { address, button, empty, mark, status, toast } from "./parts.js";
import { query } from "./query.js";
import { queues } from "./queues.js";
import { me, rightsInWords } from "./permissions.js";
import { search } from "./search.js";
import { signInPage } from "./login.js";
import { topic } from "./topic.js";
import { topics } from "./topics.js";
import { changePassword, users } from "./users.js";
import { View, rest, visible } from "./view.js";

const VIEWS = { overview, topics, groups, queues, connectors, clients, query, users };
const TITLES = { overview: "Overview", topics: "Topics", groups: "Groups", queues: "Queues", connectors: "Connectors",
  clients: "Clients", query: "TessariQL", users: "Users" };

/** `ready`: the store answers this person. If not, it wants a sign-in, or there is a problem. */
const state = { ready: false, signIn: false, problem: null, version: null, hasEnded: false, isLeaving: false };
let view, body, shown;

/** The scroll position and the orders of tables at each entry of the browser's history. The newest are kept. */
const visits = new Map();
const KEPT_VISITS = 100;
/** `returning`: the scroll position to restore once the view is tall enough, and until when to try. */
let visit, returning;
history.scrollRestoration = "manual";

View.prototype.address = address;

function route() {
  const [path, search] = location.hash.replace(/^#\/?/, "").split("?");
  const parts = path.split("/").filter(Boolean).map((part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  });
  return { path: parts.length ? parts : ["overview"], query: Object.fromEntries(new URLSearchParams(search)) };
}

function openView() {
  view?.end();
  view = new View({ ...route(), orders: visit.orders }, draw);
  body = null;
  const [first, ...rest] = view.path;
  const open = first === "topics" && rest.length >= 3 ? topic : first === "groups" && rest.length ? group
    : Object.hasOwn(VIEWS, first) ? VIEWS[first] : null;
  if (state.ready) {
    body = open?.(view) ??
      (() => empty("There is no such page", h("p", null, h("a", { href: "#/overview" }, "Go to the overview"))));
  }
  document.title = `${rest.length ? rest.at(rest.length > 3 ? 2 : -1) : TITLES[first] ?? "?"} · tessaridb`;
  draw();
}

/** Opens the view that the address names, as it was left if the user has come back to it. */
function enter() {
  closeDialogs();
  if (visit) visit.top = scrollY;
  if (!history.state) history.replaceState(Math.random(), "");
  const earlier = visits.get(history.state);
  visit = earlier ?? { orders: {} };
  visits.set(history.state, visit);
  if (visits.size > KEPT_VISITS) visits.delete(visits.keys().next().value);
  returning = earlier && { top: earlier.top, until: Date.now() + 3000 };
  openView();
  if (!body || shown === view.path.join()) return;
  shown = view.path.join();
  if (!earlier) scrollTo(0, 0);
  // Screen readers begin with the new page, not behind the link.
  (document.querySelector("main [autofocus]") ?? document.querySelector("h1"))?.focus({ preventScroll: true });
}

function userMenu() {
  if (!api.session.user) return h("a", { class: "open-store", href: "#/users",
    title: "Authentication is off: anyone who can connect has all permissions" }, "open store");
  return h("details", { class: "menu" }, h("summary", { title: api.session.user }, api.session.user),
    h("div", null, h("p", null, me.user && rightsInWords(me.user)),
      button("Change password", () => changePassword(me.user)), button("Sign out", leave)));
}

/** Signs out, and forgets everything that the page has shown. */
async function leave() {
  state.isLeaving = true;
  try {
    await api.signOut();
    location.reload();
  } catch (error) {
    state.isLeaving = false;
    toast(`You are still signed in. ${error.message}. Try again.`, "critical");
  }
}

function draw() {
  const [first] = view.path;
  const frame = document.body;
  const late = view.trouble ?? watching?.trouble;
  if (state.signIn) return render(frame, signInPage(signedIn, draw, state));
  render(frame,
    h("a", { class: "skip", href: "#main", onclick: (event) =>
      (event.preventDefault(), document.querySelector("h1")?.focus()) }, "Skip to the content"),
    h("header", { class: "bar" },
      h("a", { class: "brand", href: "#/overview", "aria-label": "tessaridb, overview" }, mark(),
        h("b", null, "tessaridb")),
      h("nav", { "aria-label": "Views" }, Object.entries(TITLES).map(([name, title]) =>
        h("a", { key: name, href: `#/${name}`, "aria-current": name === first && "page" }, icon(name),
          h("span", null, title)))),
      button([icon("search"), h("span", null, "Search"), h("kbd", null, "/")], search,
        { class: "search", "aria-label": "Search", "aria-keyshortcuts": "/" }),
      attention(), userMenu()),
    late && h("p", { class: "banner", role: "alert" }, trouble(late)),
    h("main", { id: "main", "data-view": first }, content()),
    h("div", { id: "toasts", role: "status", popover: "manual" }),
    h("footer", { class: "foot" }, state.version && `tessaridb ${state.version}`, button("Shortcuts", keyHelp),
      h("kbd", null, "?")));
  if (!returning) return;
  scrollTo(0, returning.top);
  if (scrollY >= returning.top - 1 || Date.now() > returning.until) returning = null;
}

function content() {
  if (state.problem) return empty("This member is not ready", h("p", null, state.problem),
    h("p", { class: "dim" }, "The page retries automatically."));
  if (!view.failure) return body?.();
  const refused = view.failure.status === 403;
  return empty(refused ? "Permission denied" : "This cannot be shown", h("p", null, view.failure.message),
    refused && me.user && h("p", { class: "dim" }, `You are signed in as ${me.user.name}. `,
      h("a", { href: "#/users" }, "See your permissions")),
    h("p", null, h("a", { href: address(view.path.slice(0, 1)) },
      `Back to ${TITLES[view.path[0]] ?? "the overview"}`)));
}

/** The other members serve the same page. A session is one member's, so they ask for the password again. */
function trouble(error) {
  const others = (api.last.node?.members ?? []).map((one) => one.http_at ?? one.clients_at)
    .filter((at) => /^[\w.:[\]-]+$/.test(at ?? "") && at !== location.host);
  return [
    status("warning", `${error.message}. What you see may be out of date. Trying again.`),
    !error.status && others.length > 0 && h("span", null, " Or go to ", others.map((at, number) =>
      [number > 0 && ", ", h("a", { href: `${location.protocol}//${at}/${location.hash}` }, at)])),
  ];
}

const ICONS = {
  overview: "M2 2h5v5H2zM9 2h5v5H9zM2 9h5v5H2zM9 9h5v5H9z",
  topics: "M2 3.5h12M2 8h12M2 12.5h8",
  groups: "M2 13c0-3 2-4 4-4s4 1 4 4M6 6.5a2 2 0 1 0 0-4 2 2 0 0 0 0 4M11 9c2 0 3 1.5 3 4M10.5 6.5a2 2 0 0 0 0-4",
  queues: "M2 5v6M5 5v6M8 5v6M10.5 8H14M12 6l2 2-2 2",
  connectors: "M6 2v4M10 2v4M4 6h8v2a4 4 0 0 1-8 0zM8 12v2.5",
  clients: "M2 3h12v8H2zM8 11v3M5 14h6",
  query: "M3 4l4 4-4 4M8 12.5h5",
  search: "M7 12a5 5 0 1 0 0-10 5 5 0 0 0 0 10M11 11l3.5 3.5",
  users: "M3 14c0-3 2-5 5-5s5 2 5 5M8 7a2.5 2.5 0 1 0 0-5 2.5 2.5 0 0 0 0 5",
};
const icon = (name) => h("svg", { class: "icon", viewBox: "0 0 16 16", "aria-hidden": "true" },
  h("path", { d: ICONS[name] }));

/** Learns who uses the page, then opens the view. */
async function start() {
  try {
    const { version } = await api.store();
    me.user = await api.me();
    Object.assign(state, { ready: true, signIn: false, problem: null, version });
    watch();
  } catch (error) {
    const signIn = error.status === 401;
    Object.assign(state, { ready: false, signIn, problem: signIn ? null : error.message });
  }
  enter();
  if (!state.problem) return;
  await rest(3000, view.signal);
  await visible(view.signal);
  start();
}

let watching;
/** Keeps the state of the store and the user's rights current in every view. */
function watch() {
  watching?.end();
  watching = new View({}, () => view.draw());
  watchHealth(watching);
  // These have their own view, because their errors say nothing about the store's health.
  const quiet = new View({}, () => view.draw());
  watching.signal.addEventListener("abort", () => quiet.end());
  quiet.every(5000, () => api.load(quiet.signal).catch(() => delete api.last.load));
  quiet.every(5000, readRights, 5000);
  // For the addresses of the other members, if this one stops.
  api.node().catch(() => {});
}

async function readRights() {
  const before = rightsOf(me.user);
  me.user = await api.me(watching.signal);
  if (rightsOf(me.user) !== before) openView();
}

const rightsOf = (user) => user && rightsInWords(user);

api.session.ended = (hadSession) => {
  state.hasEnded ||= hadSession;
  if (!state.ready || state.isLeaving) return;
  view.end();
  watching.end();
  state.ready = false;
  start();
};

/** Goes on where the session ended. Another user must not see what the last one saw. */
function signedIn() {
  if (state.version && me.user?.name !== api.session.user) location.reload();
  else start();
}
addEventListener("hashchange", enter);
addEventListener("click", ({ target }) => document.querySelectorAll(".menu[open]").forEach((menu) => {
  if (!menu.contains(target)) menu.open = false;
}));
addEventListener("keydown", ({ key }) => {
  const menu = key === "Escape" && document.querySelector(".menu[open]");
  if (!menu) return;
  menu.open = false;
  menu.querySelector("summary").focus();
});
listenToKeys({ search });
enter();
start();

// TessariQL: an editor, the results as tables, and what was run before.

import * as api from "./api.js";
import { Drawing, h } from "./dom.js";
import { editor } from "./editor.js";
import { seconds } from "./format.js";
import { button, copy, dim, isPlain, note, source, title } from "./parts.js";
import { expandable, headerList, json, record } from "./record.js";
import { name, topicName } from "./tessariql.js";
import { exported } from "./value.js";

const KEPT = 50;

/** Kept while the page is open. `running` cancels the script that runs. */
const state = { text: null, results: null, running: null };

/** Scripts may have the contents of records. So only this tab keeps them, for each user, until the user signs out. */
const storageKey = (what) => `tessaridb.${what}.${api.session.user ?? ""}`;
const recalled = (what) => JSON.parse(sessionStorage.getItem(storageKey(what)));
for (const key of Object.keys(localStorage)) if (key.startsWith("tessaridb.history.")) localStorage.removeItem(key);

function keep(what, value) {
  try {
    sessionStorage.setItem(storageKey(what), JSON.stringify(value));
  } catch {
    // It is larger than the browser allows. An older script must not pass for it.
    sessionStorage.removeItem(storageKey(what));
  }
}

const hasPassword = (text) => /pass(word|hash)/i.test(text);
const history = () => recalled("history") ?? [];
const keepScript = () => keep("script", hasPassword(state.text) ? "" : state.text);

function remember(text) {
  if (!hasPassword(text)) keep("history", [text, ...history().filter((one) => one !== text)].slice(0, KEPT));
}

/** The store counts bytes, the page characters. */
function characters(text, [start, end]) {
  const bytes = new TextEncoder().encode(text), decoder = new TextDecoder();
  return [start, end].map((at) => decoder.decode(bytes.subarray(0, at)).length);
}

export function query(view) {
  // For completion.
  Promise.allSettled([api.topics(view.signal), api.groups(view.signal)]).then(() => view.draw());
  state.text ??= recalled("script") ?? "INFO FOR TOPICS";
  // A script may end after the user has left this view and come back.
  state.view = view;
  const run = async () => {
    const text = state.text.trim() && state.text;
    if (!text || state.running) return;
    const started = performance.now(), running = new AbortController();
    Object.assign(state, { running, problem: null, mark: null, words: [], results: null });
    view.draw();
    try {
      state.results = withRecords(await api.run(text, running.signal));
      state.took = (performance.now() - started) / 1000;
      remember(text);
    } catch (error) {
      const mark = error.span && characters(text, error.span);
      const line = mark ? `Line ${text.slice(0, mark[0]).split("\n").length}: ` : "";
      Object.assign(state, {
        problem: line + api.failure(running.signal.aborted ? new Error("You have stopped waiting") : error),
        mark: text === state.text ? mark : null,
        results: error.results?.length ? withRecords(error.results) : null,
      });
    }
    state.running = null;
    state.view.draw();
  };
  const recall = (text) => {
    Object.assign(state, { text, mark: null });
    keepScript();
    view.draw();
    document.querySelector("#script").focus();
  };
  const runInstead = (text) => {
    recall(text);
    run();
  };
  const old = (text) => button(source(text.length > 200 ? `${text.slice(0, 200)}…` : text), (event) => {
    event.target.closest("details").open = false;
    recall(text);
  });
  return () => {
    const past = history();
    return [
      title("TessariQL"),
      editor(view, state, run, keepScript),
      h("p", { class: "run" },
        button(state.running ? "Running…" : "Run", run, { class: "primary", disabled: Boolean(state.running) }),
        state.running ? button("Cancel", () => state.running.abort()) : h("kbd", null, "Ctrl Enter"),
        past.length > 0 && h("details", { class: "menu history" }, h("summary", null, "History"),
          h("ul", null, past.map((text) => h("li", { key: text }, old(text))))),
        state.results && !state.problem && h("small", null, seconds(state.took))),
      state.problem && h("p", { class: "problem", role: "alert" }, state.problem),
      !state.results && !state.problem && !state.running &&
        h("section", { class: "starts", "aria-label": "Examples" },
          examples().map((text) => button(source(text), () => recall(text)))),
      state.results && h("section", { "aria-label": "Results" },
        state.problem && note("The results of the statements before the error:"),
        state.results.map((result, at) => h("article", { key: at }, shown(result, runInstead, () => view.draw())))),
    ];
  };
}

/** Something to begin with, about this store. */
function examples() {
  const largest = (api.last.topics ?? []).reduce((a, b) => (Number(b.messages) > Number(a?.messages ?? 0) ? b : a),
    null);
  const topic = largest && (isPlain(largest) ? name(largest.name) : topicName(largest));
  const about = largest ? [`READ FROM ${topic} LAST 10`,
    `READ FROM ${topic} SINCE 1h WHERE value CONTAINS 'error'`,
    `INFO FOR TOPIC ${topic}`] : [];
  return [...about, "INFO FOR GROUPS", "INFO FOR NODE", "INFO FOR HEALTH"];
}

const withRecords = (results) => results.map((result) =>
  ({ ...result, records: result.records?.map(({ value: one, kafka }) => ({ ...one, ...record({ ...one, kafka }) })) }));

function shown(result, runInstead, redraw) {
  if (result.kind === "done") return note("Done");
  const rows = result.records?.map((one) => flat(one, redraw)) ?? result.value;
  return [
    rows?.length === 0 ? note(result.records ? "No messages" : "Nothing") : value(rows),
    (result.notes ?? []).map(({ message, rest }) => [note(message),
      rest && h("p", null, button("Read the rest", () => runInstead(rest)))]),
    h("p", { class: "actions" }, button("Copy as JSON", () => copy(json(result.records?.map(asJson) ?? result.value)))),
  ];
}

const placeOf = ({ partition, position, appended }) =>
  ({ ...(partition !== undefined && { partition }), position, appended });

/** A message as a row. */
function flat(message, redraw) {
  const { key, value, headers, isTooLarge } = message;
  return {
    ...placeOf(message),
    ...(key.kind !== "null" && { key: h("div", { class: "cell" }, expandable(key, "Key", redraw)) }),
    value: isTooLarge ? dim("too large to show")
      : h("div", { class: "cell long" }, expandable(value, "Value", redraw)),
    ...(headers.length > 0 && { headers: headerList(headers, redraw) }),
  };
}

function asJson(message) {
  const { key, value, headers, timestamp, fields, isTooLarge } = message;
  if (isTooLarge) return placeOf(message);
  if (fields !== undefined) return { ...placeOf(message), value: fields };
  return { ...placeOf(message), timestamp, key: exported(key), value: exported(value),
    headers: headers.map((one) => ({ key: one.name, value: exported(one.value) })) };
}

const isObject = (one) => Boolean(one) && Object.getPrototypeOf(one) === Object.prototype;

/** A value as people read it: objects as tables, everything else as text. */
function value(one, depth = 0) {
  if (one instanceof Drawing) return one;
  if (Array.isArray(one) && one.length && one.every(isObject)) {
    const names = [...new Set(one.flatMap(Object.keys))];
    return h("div", { class: "scroll", tabindex: depth ? null : "0" }, h("table", null,
      h("thead", null, h("tr", null, names.map((name) => h("th", { scope: "col", class: looks(one[0][name]) }, name)))),
      h("tbody", null, one.map((row) => h("tr", null, names.map((name) =>
        h("td", { class: looks(row[name]) }, value(row[name], depth + 1))))))));
  }
  if (isObject(one)) {
    return h("table", { class: "fields" }, h("tbody", null, Object.entries(one).map(([name, inner]) =>
      h("tr", null, h("th", { scope: "row" }, name), h("td", null, value(inner, depth + 1))))));
  }
  if (Array.isArray(one)) return one.map((part) => (typeof part === "string" ? part : json(part))).join(", ") || "–";
  return one === undefined || one === null ? dim("–") : h("span", { class: "exact" }, String(one));
}

/** The class of a cell: numbers are aligned, short texts are not broken. */
const looks = (one) =>
  ({ number: "num", bigint: "num", string: one?.length < 40 ? "short" : "cell long" }[typeof one?.valueOf?.()]);

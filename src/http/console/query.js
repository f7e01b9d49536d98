// TessariQL: an editor, the results as tables, and what was run before.

import * as api from "./api.js";
import { Drawing, h } from "./dom.js";
import { editor } from "./editor.js";
import { seconds } from "./format.js";
import { button, copy, dim, isPlain, note, source, title } from "./parts.js";
import { brief, json, record } from "./record.js";
import { name, topicName } from "./tessariql.js";

const KEPT = 50;
/** Each user of this browser has one. */
const historyKey = () => `tessaridb.history.${api.session.user ?? ""}`;

/** Kept while the page is open. */
const state = { text: "INFO FOR TOPICS", results: null };

function history() {
  try {
    return JSON.parse(localStorage.getItem(historyKey())) ?? [];
  } catch {
    return [];
  }
}

/** Scripts with passwords are not kept. */
function remember(text) {
  if (/pass(word|hash)/i.test(text)) return;
  localStorage.setItem(historyKey(), JSON.stringify([text, ...history().filter((one) => one !== text)].slice(0, KEPT)));
}

/** The store counts bytes, the page characters. */
function characters(text, [start, end]) {
  const bytes = new TextEncoder().encode(text), decoder = new TextDecoder();
  return [start, end].map((at) => decoder.decode(bytes.subarray(0, at)).length);
}

export function query(view) {
  // For completion.
  Promise.allSettled([api.topics(view.signal), api.groups(view.signal)]).then(() => view.draw());
  const run = async () => {
    const text = state.text.trim() && state.text;
    if (!text || state.busy) return;
    const started = performance.now();
    Object.assign(state, { busy: true, problem: null, mark: null, words: [], results: null });
    view.draw();
    try {
      state.results = await api.run(text);
      state.took = (performance.now() - started) / 1000;
      remember(text);
    } catch (error) {
      state.problem = api.failure(error);
      state.mark = error.span && characters(text, error.span);
    }
    state.busy = false;
    view.draw();
  };
  const recall = (text) => {
    Object.assign(state, { text, mark: null });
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
      editor(view, state, run),
      h("p", { class: "run" },
        button(state.busy ? "Running…" : "Run", run, { class: "primary", disabled: state.busy }),
        h("kbd", null, "Ctrl Enter"),
        past.length > 0 && h("details", { class: "menu history" }, h("summary", null, "History"),
          h("ul", null, past.map((text) => h("li", { key: text }, old(text))))),
        state.results && !state.problem && h("small", null, seconds(state.took))),
      state.problem && h("p", { class: "problem", role: "alert" }, state.problem),
      !state.results && !state.problem && !state.busy &&
        h("section", { class: "starts", "aria-label": "Examples" },
          examples().map((text) => button(source(text), () => recall(text)))),
      state.results && h("section", { "aria-label": "Results" },
        state.results.map((result, at) => h("article", { key: at }, shown(result, runInstead)))),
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

function shown(result, runInstead) {
  if (result.kind === "done") return note("Done");
  const rows = result.kind === "records" ? result.records.map(flat) : result.value;
  return [
    rows?.length === 0 ? note(result.kind === "records" ? "No messages" : "Nothing") : value(rows),
    (result.notes ?? []).map(({ message, rest }) => [note(message),
      rest && h("p", null, button("Read the rest", () => runInstead(rest)))]),
    h("p", { class: "actions" }, button("Copy as JSON", () => copy(json(result.records ?? result.value)))),
  ];
}

/** A message as a row. */
function flat({ value: message }) {
  const { key, value, headers } = record(message);
  const { partition, position, appended } = message;
  return {
    ...(partition !== undefined && { partition }), position, appended,
    ...(key.kind !== "null" && { key: key.text.length < 40 ? h("span", { class: "short" }, brief(key)) : brief(key) }),
    value: brief(value),
    ...(headers.length > 0 &&
      { headers: h("span", null, headers.map((one) => [`${one.name}: `, brief(one.value), " "])) }),
  };
}

const isObject = (one) => one !== null && typeof one === "object" && !Array.isArray(one) && !(one instanceof Drawing);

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
  return one === undefined || one === null ? dim("–") : String(one);
}

/** The class of a cell: numbers are aligned, short texts are not broken. */
const looks = (one) => ({ number: "num", bigint: "num", string: one?.length < 40 && "short" }[typeof one]);

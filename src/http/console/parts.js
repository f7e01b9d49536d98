// The parts that views are made of.

import { last } from "./api.js";
import { h, render } from "./dom.js";
import { tokens } from "./tessariql.js";

const TILES = [[0, 0, 1], [1, 0, 0.45], [2, 0, 1], [0, 1, 0.45], [1, 1, 1], [2, 1, 0.45], [1, 2, 1], [2, 2, 1]];
/** The sign of the store: tiles of a mosaic. */
export const mark = () => h("svg", { class: "mark", viewBox: "0 0 23 23", "aria-hidden": "true" },
  TILES.map(([x, y, opacity]) => h("rect", { x: x * 8, y: y * 8, width: 7, height: 7, opacity })));

/** The address of a view in this page. */
export function address(path, query = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== null && value !== "");
  const search = new URLSearchParams(given).toString();
  return `#/${path.map(encodeURIComponent).join("/")}${search && `?${search}`}`;
}

/** The heading of a view. It takes the focus when the view opens. */
export const title = (...text) => h("h1", { tabindex: "-1" }, ...text);
/** A sentence in the place of something that is not there. */
export const note = (...text) => h("p", { class: "note" }, ...text);
/** Text of less weight. */
export const dim = (...text) => h("span", { class: "dim" }, ...text);

export const link = (path, ...inside) => h("a", { href: address(path) }, ...inside);
export const topicPath = (topic, ...more) => ["topics", topic.namespace, topic.database, topic.name, ...more];
/** A topic's own name in the name that a group has for it. */
export const ownName = (name) => (last.store?.kafka_plain_names ? name : name.split(".").slice(2).join(".") || name);
/** Whether Kafka clients know the topic by its own name alone. */
export const isPlain = (topic) => last.store?.kafka_plain_names === `${topic.namespace}.${topic.database}`;
const prefix = (topic) => (isPlain(topic) ? "" : `${topic.namespace}.${topic.database}.`);
/** A topic's name as Kafka clients write it. */
export const clientName = (topic) => prefix(topic) + topic.name;
/** The same, with namespace and database less prominent. */
export const topicLabel = (topic) => (isPlain(topic) ? topic.name : [dim(prefix(topic)), h("wbr"), topic.name]);

/** Where Kafka clients reach the node that serves this page. `undefined` if it has no port for them. */
export function ownKafkaAddress() {
  const { host, port } = last.store?.kafka_listener ?? {};
  return port && `${host?.includes(":") ? `[${host}]` : host ?? location.hostname}:${port}`;
}

/** A state with its colour and its word, so that neither is needed alone. */
export const status = (level, ...text) => h("span", { class: `status ${level}` }, ...text);

export const facts = (...pairs) =>
  h("dl", { class: "facts" },
    pairs.map((pair) => pair && h("div", { key: pair[0] }, h("dt", null, pair[0]), h("dd", null, pair[1]))));

export const empty = (title, ...text) => h("div", { class: "empty" }, h("h2", null, title), ...text);

export const button = (text, onclick, props) => h("button", { type: "button", onclick, ...props }, text);

/** TessariQL with its colours. */
export const source = (text) =>
  [...tokens(text)].map(({ text, kind }) => (kind ? h("span", { class: `ql-${kind}` }, text) : text));

/** The options of a list, each a value or `[value, text]`. */
export const options = (all) => all.map((one) => (Array.isArray(one) ? one : [one, one]))
  .map(([value, text]) => h("option", { key: value, value }, text));

/** Says something, also to screen readers. Good news stays for a moment, and anything else until it is dismissed. */
export function toast(text, level = "ok") {
  const place = document.querySelector("#toasts");
  if (!place) return;
  const all = (place.all ??= new Set());
  const dismiss = () => (all.delete(one), draw());
  const one = () => h("p", { key, class: level }, status(level, text), level !== "ok" && button("Dismiss", dismiss));
  const key = Math.random(), draw = () => render(place, [...all].map((drawing) => drawing()));
  all.add(one);
  draw();
  // In front of a dialog.
  place.hidePopover();
  place.showPopover();
  if (level === "ok") setTimeout(dismiss, 5000);
}

export async function copy(text, what = "Copied") {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Browsers keep the clipboard from pages without TLS.
    const area = Object.assign(document.createElement("textarea"), { value: text });
    (document.querySelector("dialog[open]") ?? document.body).append(area);
    area.select();
    document.execCommand("copy");
    area.remove();
  }
  toast(what);
}

/** A table that sorts by its columns. A column: `{ title, cell, by, class }`, where `by` answers what to sort by.
 * `sort`: the first order, as the column's number, negative for descending, counted from 1. */
export function table(view, { name, label, columns, rows, key, sort = 1 }) {
  const order = view.orders;
  const by = order[name] ?? sort;
  const { by: value } = columns[Math.abs(by) - 1];
  const compare = (a, b) => {
    const [x, y] = [value(a), value(b)];
    // What is not known comes last in both directions.
    if (x === undefined || y === undefined) return (x === undefined) - (y === undefined);
    return (x < y ? -1 : x > y ? 1 : 0) * Math.sign(by);
  };
  const sorted = value ? [...rows].sort(compare) : rows;
  const most = order[`${name}.most`] ?? 200;
  const turn = (number) => () => {
    // Numbers begin with the largest.
    const first = columns[number - 1].class?.includes("num") ? -number : number;
    order[name] = Math.abs(by) === number ? -by : first;
    view.draw();
  };
  const head = ({ title, by: sorts, class: looks }, at) => {
    const direction = Math.abs(by) === at + 1 && sorts && (by > 0 ? "ascending" : "descending");
    return h("th", { scope: "col", class: looks, "aria-sort": direction || null },
      sorts ? h("button", { type: "button", onclick: turn(at + 1) }, title) : title);
  };
  return h("div", { class: "scroll", role: "region", "aria-label": label, tabindex: "0" }, h("table", null,
    h("thead", null, h("tr", null, columns.map(head))),
    h("tbody", null, sorted.slice(0, most).map((row) =>
      h("tr", { key: key(row) }, columns.map((column) => h("td", { class: column.class }, column.cell(row))))))),
  sorted.length > most && button(`Show all ${sorted.length}`, () => {
    order[`${name}.most`] = Infinity;
    view.draw();
  }));
}

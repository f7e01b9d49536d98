// Search: one field that leads to every topic, group, queue, user, member and view.

import * as api from "./api.js";
import { open } from "./dialog.js";
import { h } from "./dom.js";
import { mayManageUsers } from "./permissions.js";
import { address, clientName, topicPath } from "./parts.js";

const MOST = 12;
const VIEWS = [["Overview", "overview"], ["Topics", "topics"], ["Groups", "groups"], ["Queues", "queues"],
  ["Connectors", "connectors"], ["Clients", "clients"], ["TessariQL", "query"], ["Users and grants", "users"]];

function places() {
  const { topics = [], groups = [], queues = [], users = [], node } = api.last;
  return [
    ...topics.map((one) =>
      ({ kind: "topic", text: clientName(one), own: one.name, to: address(topicPath(one)) })),
    ...groups.map((one) =>
      ({ kind: "group", text: one.name, to: address(["groups", one.name], { in: one.namespace }) })),
    ...[...new Set(queues.map((one) => one.name))]
      .map((name) => ({ kind: "queue", text: name, to: address(["queues"], { find: name }) })),
    ...users.map(({ name }) => ({ kind: "user", text: name, to: address(["users"], { find: name }) })),
    ...(node?.members ?? [])
      .map((one) =>
        ({ kind: "member", text: one.name ?? one.at ?? "this node",
          to: address(["overview"], { member: one.name ?? one.node }) })),
    ...VIEWS.map(([text, path]) => ({ kind: "view", text, to: address([path]) })),
  ];
}

/** The places that have all words, the best matches first. */
function find(wanted) {
  const words = wanted.toLowerCase().split(/\s+/).filter(Boolean);
  const rank = ({ text, own = text }) => {
    const [full, short] = [text, own].map((name) => name.toLowerCase()), first = words[0] ?? "";
    return [text === wanted.trim(), words.includes(full), words.includes(short), full.startsWith(first),
      short.startsWith(first), /\W/.test(full[full.indexOf(first) - 1] ?? ""), true].indexOf(true);
  };
  const found = places().filter(({ text, kind }) =>
    words.every((word) => `${kind} ${text}`.toLowerCase().includes(word)));
  return found.sort((a, b) => rank(a) - rank(b));
}

export function search() {
  if (document.querySelector("dialog[open]")) return;
  let found = find(""), chosen = 0;
  const go = (one) => {
    dialog.close();
    if (one) location.hash = one.to;
  };
  const type = (event) => {
    found = find(event.target.value);
    chosen = 0;
    dialog.draw();
  };
  const move = (event) => {
    const by = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const count = Math.min(found.length, MOST);
    if (by) chosen = (chosen + by + count) % count || 0;
    else if (event.key === "Enter") go(found[chosen]);
    else return;
    event.preventDefault();
    dialog.draw();
  };
  const dialog = open(() => [
    h("input", {
      type: "search", role: "combobox", "aria-label": "Search", "aria-expanded": "true", "aria-controls": "found",
      "aria-activedescendant": found.length ? `found-${chosen}` : null,
      placeholder: "Topic, group, queue, user or member",
      autofocus: true, spellcheck: "false", oninput: type, onkeydown: move,
    }),
    h("ul", { id: "found", role: "listbox", "aria-label": "Found" }, found.slice(0, MOST).map((one, at) =>
      h("li", { key: one.to, id: `found-${at}`, role: "option", "aria-selected": String(at === chosen),
        onclick: () => go(one) },
        h("span", null, one.text), h("small", null, one.kind)))),
    found.length > MOST && h("p", { class: "dim" }, `${found.length - MOST} more. Type more of the name.`),
    !found.length && h("p", { class: "dim" }, "Nothing has this name."),
  ], { name: "palette" });
  // What the page knows may be old.
  for (const request of [api.topics(), api.groups(), api.queues(), mayManageUsers() && api.users()]) {
    Promise.allSettled([request]).then(() => {
      found = find(dialog.element.querySelector("input").value);
      dialog.draw();
    });
  }
}

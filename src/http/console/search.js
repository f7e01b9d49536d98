// Search: one field that leads to every topic, group, member and view.

import * as api from "./api.js";
import { open } from "./dialog.js";
import { h } from "./dom.js";
import { address, clientName, topicPath } from "./parts.js";

const VIEWS = [["Overview", "overview"], ["Topics", "topics"], ["Groups", "groups"], ["Queues", "queues"],
  ["Connectors", "connectors"], ["Clients", "clients"], ["TessariQL", "query"], ["Users and grants", "users"]];

function places() {
  const { topics = [], groups = [], node } = api.last;
  return [
    ...topics.map((one) =>
      ({ kind: "topic", text: clientName(one), to: address(topicPath(one)) })),
    ...groups.map((one) =>
      ({ kind: "group", text: one.name, to: address(["groups", one.name], { in: one.namespace }) })),
    ...(node?.members ?? [])
      .map((one) =>
        ({ kind: "member", text: one.name ?? one.at ?? "this node",
          to: address(["overview"], { member: one.name ?? one.node }) })),
    ...VIEWS.map(([text, path]) => ({ kind: "view", text, to: address([path]) })),
  ];
}

/** The places that have all words, those that begin with the first one first. */
function find(wanted) {
  const words = wanted.toLowerCase().split(/\s+/).filter(Boolean);
  const rank = ({ text }) => {
    const at = text.toLowerCase().indexOf(words[0] ?? "");
    return at === 0 || /\W/.test(text[at - 1]) ? 0 : 1;
  };
  const found = places().filter(({ text, kind }) =>
    words.every((word) => `${kind} ${text}`.toLowerCase().includes(word)));
  return found.sort((a, b) => rank(a) - rank(b)).slice(0, 12);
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
    if (by) chosen = (chosen + by + found.length) % found.length || 0;
    else if (event.key === "Enter") go(found[chosen]);
    else return;
    event.preventDefault();
    dialog.draw();
  };
  const dialog = open(() => [
    h("input", {
      type: "search", role: "combobox", "aria-label": "Search", "aria-expanded": "true", "aria-controls": "found",
      "aria-activedescendant": found.length ? `found-${chosen}` : null, placeholder: "Topic, group, member or view",
      autofocus: true, spellcheck: "false", oninput: type, onkeydown: move,
    }),
    h("ul", { id: "found", role: "listbox", "aria-label": "Found" }, found.map((one, at) =>
      h("li", { key: one.to, id: `found-${at}`, role: "option", "aria-selected": String(at === chosen),
        onclick: () => go(one) },
        h("span", null, one.text), h("small", null, one.kind)))),
    !found.length && h("p", { class: "dim" }, "Nothing has this name."),
  ], { name: "palette" });
  // What the page knows may be old.
  Promise.allSettled([api.topics(), api.groups()]).then(() => {
    found = find(dialog.element.querySelector("input").value);
    dialog.draw();
  });
}

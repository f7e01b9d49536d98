// The keyboard: everything that the mouse can do in lists and between views.

import { open } from "./dialog.js";
import { h } from "./dom.js";
import { button } from "./parts.js";

const GO = { o: "overview", t: "topics", g: "groups", w: "queues", c: "connectors", l: "clients", q: "query",
  u: "users" };

const HELP = [
  ["/", "Search"],
  ["g o", "Overview"], ["g t", "Topics"], ["g g", "Groups"], ["g w", "Queues"], ["g c", "Connectors"],
  ["g l", "Clients"], ["g q", "TessariQL"], ["g u", "Users"],
  ["j", "Next row"], ["k", "Previous row"], ["Enter", "Open the row"],
  ["n", "New topic, message, user"], ["f", "Go to the filter"],
  ["Ctrl Enter", "Run a script"], ["Esc", "Close"], ["?", "This help"],
];

export const keyHelp = () => open((dialog) => [
  h("h2", null, "Keyboard shortcuts"),
  h("dl", { class: "keys" }, HELP.map(([keys, text]) =>
    h("div", null, h("dt", null, keys.split(" ").map((key) => h("kbd", null, key))), h("dd", null, text)))),
  h("footer", null, button("Close", dialog.close)),
], { name: "wide-dialog" });

/** Moves the focus to the next row's link or button. */
function step(by) {
  const rows = [...document.querySelectorAll("main tbody tr")].map((row) => row.querySelector("a, button"))
    .filter(Boolean);
  const at = rows.findIndex((one) => one.closest("tr").contains(document.activeElement));
  rows[at < 0 ? (by > 0 ? 0 : rows.length - 1) : Math.min(rows.length - 1, Math.max(0, at + by))]?.focus();
}

export function listenToKeys({ search }) {
  let going = -Infinity;
  document.addEventListener("keydown", (event) => {
    const { key, target } = event;
    if (event.ctrlKey || event.metaKey || event.altKey || event.isComposing) return;
    if (target.closest("input, textarea, select, dialog") || !document.querySelector("main")) return;
    const went = event.timeStamp - going < 1500 && GO[key];
    going = !went && key === "g" ? event.timeStamp : -Infinity;
    const acts = {
      "/": search,
      "?": keyHelp,
      j: () => step(1),
      k: () => step(-1),
      f: () => document.querySelector("main [data-filter]")?.focus(),
      n: () => document.querySelector("main [data-new]")?.click(),
    };
    if (!went && !acts[key]) return;
    event.preventDefault();
    if (went) location.hash = `#/${went}`;
    else acts[key]();
  });
}

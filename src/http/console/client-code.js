// The dialog that shows how to use a topic from Python, kcat or Java.

import * as api from "./api.js";
import { open } from "./dialog.js";
import { h } from "./dom.js";
import { button, copy, clientName } from "./parts.js";
import { LANGUAGES, snippet } from "./snippets.js";

const CHOSEN = "tessaridb.language";

/** Where Kafka clients connect, and how they sign in. */
function client() {
  const known = (api.last.node?.members ?? []).map((one) => one.kafka_at).filter(Boolean);
  return {
    // The guess is the default port of this member.
    at: known.join(",") || `${location.hostname}:9092`,
    user: api.session.user,
    tls: location.protocol === "https:",
  };
}

const text = (value) => ({ kind: "text", text: value, bytes: new TextEncoder().encode(value) });
const EXAMPLE = { key: text("c-17"), value: text("120.00"), headers: [] };

/** `topic`: `{ namespace, database, name }`. `record`: one to produce again. */
export function clientCode(topic, record) {
  const name = clientName(topic);
  let language = localStorage.getItem(CHOSEN), produces = true;
  if (!LANGUAGES[language]) language = "python";
  const choice = (label, chosen, act) => button(label, () => {
    act();
    localStorage.setItem(CHOSEN, language);
    dialog.draw();
  }, { "aria-pressed": String(chosen) });
  const dialog = open((self) => {
    const code = snippet(language, name, produces ? record ?? EXAMPLE : null, client());
    return [
      h("h2", null, record ? "Produce this message again" : `Use ${topic.name} from a client`),
      h("div", { class: "choices" },
        !record && h("span", { role: "group", "aria-label": "What to do" },
          choice("Produce", produces, () => (produces = true)),
          choice("Consume", !produces, () => (produces = false))),
        h("span", { role: "group", "aria-label": "Client" }, Object.entries(LANGUAGES).map(([key, title]) =>
          choice(title, key === language, () => (language = key))))),
      h("pre", { class: "statement code", tabindex: "0", "aria-label": "Code" }, code),
      api.session.user && h("p", { class: "dim" }, "Put your password into the variable KAFKA_PASSWORD."),
      h("footer", null, button("Close", self.close),
        button("Copy", () => copy(code), { class: "primary", autofocus: true })),
    ];
  }, { name: "wide-dialog" });
}

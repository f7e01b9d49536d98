// The dialog that shows how to use a topic from Python, kcat or Java.

import * as api from "./api.js";
import { open } from "./dialog.js";
import { h } from "./dom.js";
import { InputError, refuse } from "./input.js";
import { cut } from "./marks.js";
import { button, copy, clientName, isPlain, note, ownKafkaAddress } from "./parts.js";
import { copyCaveat } from "./record.js";
import { LANGUAGES, snippet } from "./snippets.js";
import { fromText } from "./value.js";

const CHOSEN = "tessaridb.language";
const SHOWN_CODE = 20_000;
const EXAMPLE = { key: fromText("c-17"), value: fromText("120.00"), headers: [] };

/** Where Kafka clients connect to reach a topic, and how they sign in. */
function client(topic) {
  const { kafka_listener: listener, kafka_plain_names: plain } = api.last.store;
  if (!isPlain(topic) && api.last.topics?.some((one) => isPlain(one) && one.name === clientName(topic))) {
    refuse(`Your Kafka clients get another topic under this name, which is in ${plain}. For this one, sign in as a ` +
      `user whose scope is the database ${topic.namespace}.${topic.database}.`);
  }
  const others = listener?.name ? [] : (api.last.node?.members ?? []).map((one) => one.kafka_at);
  const at = [...new Set([ownKafkaAddress(), ...others])].filter(Boolean).join(",");
  if (!at) refuse("This node has no port for Kafka clients. Start it with --kafka HOST:PORT.");
  return { at, user: api.session.user, tls: listener?.tls ?? location.protocol === "https:" };
}

/** `topic`: `{ namespace, database, name }`. `record`: one to produce again. */
export async function clientCode(topic, record) {
  if (api.last.store.kafka_plain_names && !isPlain(topic)) await Promise.allSettled([api.topics()]);
  let language = localStorage.getItem(CHOSEN), produces = true;
  if (!LANGUAGES[language]) language = "python";
  const choice = (label, chosen, act) => button(label, () => {
    act();
    localStorage.setItem(CHOSEN, language);
    dialog.draw();
  }, { "aria-pressed": String(chosen) });
  const written = () => {
    try {
      return { code: snippet(language, clientName(topic), produces ? record ?? EXAMPLE : null, client(topic)) };
    } catch (error) {
      if (error instanceof InputError) return { reason: error.message };
      throw error;
    }
  };
  const dialog = open((self) => {
    const { code, reason } = written();
    return [
      h("h2", null, record ? "Produce this message again" : `Use ${topic.name} from a client`),
      note(record && copyCaveat(record)),
      h("div", { class: "choices" },
        !record && h("span", { role: "group", "aria-label": "What to do" },
          choice("Produce", produces, () => (produces = true)),
          choice("Consume", !produces, () => (produces = false))),
        h("span", { role: "group", "aria-label": "Client" }, Object.entries(LANGUAGES).map(([key, title]) =>
          choice(title, key === language, () => (language = key))))),
      code ? h("pre", { class: "statement code", tabindex: "0", "aria-label": "Code" }, cut(code, SHOWN_CODE))
        : h("p", { class: "problem", role: "alert" }, reason),
      note(code && api.session.user && "Put your password into the variable KAFKA_PASSWORD."),
      h("footer", null, button("Close", self.close),
        button("Copy", () => copy(code), { class: "primary", autofocus: true, disabled: !code })),
    ];
  }, { name: "wide-dialog" });
}

// Forms that declare, alter and drop a topic.

import * as api from "./api.js";
import { confirm, form } from "./dialog.js";
import { milliseconds } from "./format.js";
import { duration, refuse, size, wholeNumber } from "./input.js";
import { address, toast, topicPath } from "./parts.js";
import { me } from "./permissions.js";
import { name, topicName } from "./tessariql.js";

const KEEP = [["", "Every message"], ["on", "The newest of each key (compacted)"]];
const same = (a, b) => (a ? milliseconds(a) : 0) === (b ? milliseconds(b) : 0);

const retention = (text) => (/^\s*forever\s*$/i.test(text) ? "NONE" : duration(text));
const atLeast = (least) => (text) =>
  (wholeNumber(text) < least ? refuse(`it must be at least ${least}`) : Number(wholeNumber(text)));
/** Reads a name, of which `rule` says what `pattern` allows. */
const matching = (pattern, rule) => (text) => (pattern.test(text.trim()) ? text.trim() : refuse(rule));

/** `known`: the topics there are. Their databases are proposed. */
export function declareTopic(known) {
  const used = known.map((one) => `${one.namespace}.${one.database}`);
  const times = (database) => used.filter((one) => one === database).length;
  // The one with most topics is the likely one.
  const databases = [...new Set(used)].sort((a, b) => times(b) - times(a));
  const scope = me.user?.on?.replaceAll("`", "");
  const plain = scope ? undefined : api.last.store?.kafka_plain_names;
  const inside = scope?.includes(".") ? scope : plain ?? databases[0] ?? (scope ? `${scope}.main` : "main.main");
  form({
    title: "New topic",
    submit: "Declare",
    fields: [
      { name: "name", label: "Name", required: true, autofocus: true, placeholder: "payments",
        parse: api.last.store?.kafka_plain_names
          ? matching(/^[\w.-]{1,249}$/, "use up to 249 letters, digits, dots, _ and -")
          : matching(/^[\w-]{1,200}$/, "use up to 200 letters, digits, _ and -") },
      { name: "database", label: "Database", required: true, value: inside, among: databases,
        parse: matching(/^[\w-]+\.[\w-]+$/, "write it as namespace.database, with letters, digits, _ and -"),
        hint: "As namespace.database. What is missing is declared, too." },
      { name: "partitions", label: "Partitions", inputmode: "numeric", parse: atLeast(1), value: "3", required: true,
        hint: "Limits how many consumers of a group share the work. Can grow later." },
      { name: "compact", label: "Store", options: KEEP },
      { name: "key", label: "Key field", placeholder: "no field", when: (values) => values.compact,
        hint: "TessariQL's CREATE and Redis clients need it. Kafka clients send their own keys." },
      { name: "by", label: "Partition by", placeholder: "no field",
        when: (values) => values.partitions !== "1" && !values.compact,
        hint: "Optional. TessariQL puts messages with the same value of this field into the same partition. Kafka " +
          "clients use the key." },
      { name: "retain", label: "Keep messages for", placeholder: "the default", parse: retention,
        when: (values) => !values.compact,
        hint: "Such as 12h, 7 days or forever. Without a default retention, empty means forever." },
    ],
    script({ name: called, database, partitions, compact, key, by, retain }) {
      const [namespace, inner] = database.split(".");
      const field = compact ? key : partitions > 1 && by;
      const spread = partitions > 1 || field ? ` PARTITIONS ${partitions}${field ? ` BY ${name(field)}` : ""}` : "";
      const full = topicName({ namespace, database: inner, name: called });
      // A new topic gets the default retention, which only ALTER removes.
      const kept = retain === "NONE" ? `;\nALTER TOPIC ${full} RETAIN NONE` : retain && ` RETAIN ${retain}`;
      const topic = `DEFINE TOPIC ${full}${spread}${compact ? " COMPACT" : kept}`;
      if (databases.includes(database) || database === scope || database === plain) return topic;
      const outer = scope === namespace ? "" : `DEFINE NAMESPACE IF NOT EXISTS ${name(namespace)};\n`;
      return `${outer}USE NAMESPACE ${name(namespace)};\nDEFINE DATABASE IF NOT EXISTS ${name(inner)};\n${topic}`;
    },
    done(_, { name: called, database }) {
      const [namespace, inner] = database.split(".");
      toast(`${called} is ready`);
      location.hash = address(topicPath({ namespace, database: inner, name: called }));
    },
  });
}

/** `info`: what `INFO FOR TOPIC` says. */
export function alterTopic(topic, info, done) {
  form({
    title: `Settings of ${topic.name}`,
    submit: "Change",
    fields: [
      { name: "partitions", label: "Partitions", inputmode: "numeric", parse: atLeast(info.partitions), required: true,
        value: String(info.partitions),
        hint: "Can only grow. Later messages of a key may then go to another partition." },
      { name: "compact", label: "Store", options: KEEP, value: info.compact ? "on" : "",
        hint: "Compaction deletes older messages of each key. Messages without a key stay." },
      { name: "retain", label: "Keep messages for", value: info.retain ?? "", placeholder: "forever",
        parse: retention },
      { name: "retain_bytes", label: "Keep at most, in each partition", parse: size, hint: "A size such as 10 GB.",
        value: String(info.retain_bytes ?? ""), placeholder: "no limit" },
      { name: "max_bytes", label: "Message size limit", parse: size,
        value: String(info.max_bytes ?? "") },
    ],
    script({ partitions, compact, retain, retain_bytes: bytes, max_bytes: most }) {
      const changes = [
        partitions !== info.partitions && `PARTITIONS ${partitions}`,
        Boolean(compact) !== Boolean(info.compact) && (compact ? "COMPACT" : "COMPACT NONE"),
        !same(retain, info.retain) && `RETAIN ${retain || "NONE"}`,
        String(bytes) !== String(info.retain_bytes ?? "") && `RETAIN BYTES ${String(bytes) || "NONE"}`,
        String(most) !== String(info.max_bytes ?? "") && `MAX BYTES ${String(most) || "NONE"}`,
      ].filter(Boolean).map((change) => `ALTER TOPIC ${topicName(topic)} ${change}`);
      if (!changes.length) refuse("Nothing is changed yet.");
      return changes.length > 1 ? `BEGIN;\n${changes.join(";\n")};\nCOMMIT` : changes[0];
    },
    done() {
      toast("Changed");
      done();
    },
  });
}

export const dropTopic = (topic) => confirm({
  title: `Drop ${topic.name}`,
  text: "Deletes the topic and all its messages, on every member. This cannot be undone.",
  word: topic.name,
  submit: "Drop the topic",
  script: `DROP TOPIC ${topicName(topic)}`,
  done() {
    toast(`Dropped ${topic.name}`);
    location.hash = "#/topics";
  },
});

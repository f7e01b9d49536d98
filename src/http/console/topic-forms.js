// Forms that declare, alter and drop a topic.

import * as api from "./api.js";
import { confirm, form } from "./dialog.js";
import { milliseconds } from "./format.js";
import { address, toast, topicPath } from "./parts.js";
import { me } from "./permissions.js";
import { name, topicName } from "./tessariql.js";

const DURATION = "(\\d+(ms|s|m|h|d|w))+";
const KEEP = [["", "Every message"], ["on", "The newest of each key (compacted)"]];
const same = (a, b) => (a ? milliseconds(a) : 0) === (b ? milliseconds(b) : 0);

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
        pattern: api.last.store?.kafka_plain_names ? "[A-Za-z0-9._\\-]{1,249}" : "[A-Za-z0-9_\\-]{1,200}" },
      { name: "database", label: "Database", required: true, value: inside, among: databases,
        pattern: "[A-Za-z0-9_\\-]+\\.[A-Za-z0-9_\\-]+",
        hint: "As namespace.database. What is missing is declared, too." },
      { name: "partitions", label: "Partitions", type: "number", min: 1, value: "3", required: true,
        hint: "Limits how many consumers of a group share the work. Can grow later." },
      { name: "compact", label: "Store", options: KEEP },
      { name: "key", label: "Key field", placeholder: "no field", when: (values) => values.compact,
        hint: "TessariQL's CREATE and Redis clients need it. Kafka clients send their own keys." },
      { name: "by", label: "Partition by", placeholder: "no field",
        when: (values) => values.partitions > 1 && !values.compact,
        hint: "Optional. TessariQL puts messages with the same value of this field into the same partition. Kafka " +
          "clients use the key." },
      { name: "retain", label: "Keep messages for", placeholder: "the default", pattern: DURATION,
        when: (values) => !values.compact,
        hint: "Such as 12h or 7d. Without a default retention, empty means forever." },
    ],
    script({ name: called, database, partitions, compact, key, by, retain }) {
      const [namespace, inner, ...more] = database.split(".");
      if (!called || !inner || more.length) return null;
      const field = compact ? key : partitions > 1 && by;
      const spread = partitions > 1 || field ? ` PARTITIONS ${partitions}${field ? ` BY ${name(field)}` : ""}` : "";
      const full = topicName({ namespace, database: inner, name: called });
      const topic = `DEFINE TOPIC ${full}${spread}${compact ? " COMPACT" : retain && ` RETAIN ${retain}`}`;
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
      { name: "partitions", label: "Partitions", type: "number", min: info.partitions, value: String(info.partitions),
        hint: "Can only grow. Later messages of a key may then go to another partition." },
      { name: "compact", label: "Store", options: KEEP, value: info.compact ? "on" : "",
        hint: "Compaction deletes older messages of each key, and all messages without a key." },
      { name: "retain", label: "Keep messages for", value: info.retain ?? "", placeholder: "forever",
        pattern: DURATION },
      { name: "retain_bytes", label: "Keep at most, in bytes for each partition", type: "number", min: 1,
        value: String(info.retain_bytes ?? ""), placeholder: "no limit" },
      { name: "max_bytes", label: "Message size limit, in bytes", type: "number", min: 1,
        value: String(info.max_bytes ?? "") },
    ],
    script({ partitions, compact, retain, retain_bytes: bytes, max_bytes: most }) {
      const changes = [
        Number(partitions) !== info.partitions && `PARTITIONS ${partitions}`,
        Boolean(compact) !== Boolean(info.compact) && (compact ? "COMPACT" : "COMPACT NONE"),
        !same(retain, info.retain) && `RETAIN ${retain || "NONE"}`,
        bytes !== String(info.retain_bytes ?? "") && `RETAIN BYTES ${bytes || "NONE"}`,
        most !== String(info.max_bytes ?? "") && `MAX BYTES ${most || "NONE"}`,
      ].filter(Boolean).map((change) => `ALTER TOPIC ${topicName(topic)} ${change}`);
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
  done: () => {
    location.hash = "#/topics";
  },
});

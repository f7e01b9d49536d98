// The form that writes one record.

import { form } from "./dialog.js";
import { exact } from "./format.js";
import { toast } from "./parts.js";
import { bytesOrString, string, topicName } from "./tessariql.js";

/** `name: value` lines as fields of an object. */
function headerFields(lines) {
  const fields = lines.split("\n").map((line) => /^\s*([^:]+?)\s*:\s?(.*)$/.exec(line)).filter(Boolean);
  return fields.map(([, name, value]) => `${string(name)}: ${bytesOrString(value)}`).join(", ");
}

/** What to type for a part of a record to get it again. */
const typed = (part) => (part && part.kind !== "null" ? part.text : "");

/** `record`: one to begin with. */
export function produce(topic, partitions, record, done) {
  form({
    title: record ? "Produce again" : `Produce to ${topic.name}`,
    submit: "Produce",
    name: "wide-dialog",
    fields: [
      { name: "key", label: "Key", value: typed(record?.key), autofocus: true, placeholder: "none",
        hint: "Records with the same key stay in order. Bytes are written as 0x00ff." },
      { name: "value", label: "Value", rows: 7, value: typed(record?.value),
        hint: "Without one, the record is a tombstone." },
      { name: "headers", label: "Headers", rows: 2, placeholder: "source: web",
        value: (record?.headers ?? []).map((one) => `${one.name}: ${typed(one.value)}`).join("\n"),
        hint: "One per line." },
      { name: "partition", label: "Partition",
        options: [["", "by the key"], ...Array.from({ length: partitions }, (_, at) => [String(at), String(at)])],
        when: () => partitions > 1 },
    ],
    script({ key, value, headers, partition }) {
      if (!key && !value) return null;
      const fields = [key && `key: ${bytesOrString(key)}`, `value: ${value ? bytesOrString(value) : "NULL"}`,
        headerFields(headers) && `headers: { ${headerFields(headers)} }`, partition && `partition: ${partition}`];
      return `PRODUCE INTO ${topicName(topic)} { ${fields.filter(Boolean).join(", ")} }`;
    },
    done([{ records }]) {
      const { partition = 0, position } = records?.[0]?.value ?? {};
      toast(position ? `Stored in partition ${partition} at offset ${exact(Number(position) - 1)}` : "Stored");
      done?.();
    },
  });
}

// The form that writes one record.

import { form } from "./dialog.js";
import { h } from "./dom.js";
import { exact } from "./format.js";
import { InputError, refuse } from "./input.js";
import { button, options, toast } from "./parts.js";
import { copyCaveat } from "./record.js";
import { string, topicName } from "./tessariql.js";
import { KINDS, NULL, fromDraft, fromText, literal, toDraft } from "./value.js";

/** A field for text. An `input` would drop line ends. */
function textControl(text, rows, props) {
  const shared = { value: text, spellcheck: "false", autocapitalize: "none", autocomplete: "off", ...props };
  return rows || text.includes("\n") ? h("textarea", { ...shared, rows: rows ?? 2 }) : h("input", shared);
}

/** The type and the content of a key or a value. Typing into a null makes it text. */
function draftControl(draft, label, change, { rows, ...props }) {
  const { kind, text } = draft;
  const placeholder = { null: "null", text: "empty text", bytes: "no bytes" }[kind];
  const type = ({ target }) => change({ kind: kind === "null" ? "text" : kind, text: target.value });
  return h("div", { class: "draft" },
    textControl(kind === "null" ? "" : text, rows, { ...props, "aria-label": label, placeholder, oninput: type }),
    h("select", { "aria-label": `Type of ${label.toLowerCase()}`, value: kind,
      oninput: ({ target }) => change({ text, kind: target.value }) }, options(KINDS)));
}

const valueField = (name, label, value, { rows, ...more }) => ({
  name, label, value: toDraft(value), parse: fromDraft, ...more,
  control: (draft, change, props) => draftControl(draft, label, change, { ...props, rows }),
});

function headersControl(headers, change) {
  const row = (header, at) => {
    const set = (fields) => change(headers.with(at, { ...header, ...fields }));
    return h("div", { class: "header", key: header.id },
      textControl(header.name, null, { "aria-label": `Name of header ${at + 1}`, placeholder: "name",
        made: (input) => header.isNew && input.focus(), oninput: ({ target }) => set({ name: target.value }) }),
      draftControl(header.draft, `Header ${at + 1}`, (draft) => set({ draft }), {}),
      button("Remove", () => change(headers.toSpliced(at, 1)), { "aria-label": `Remove header ${at + 1}` }));
  };
  const id = (headers.at(-1)?.id ?? 0) + 1;
  return [headers.map(row), h("p", null,
    button("Add a header", () => change([...headers, { id, isNew: true, name: "", draft: toDraft(fromText("")) }])))];
}

/** A header of a stored record may have an empty name, but a new one probably lacks its name by mistake. */
const parseHeaders = (headers) => headers.map(({ name, draft, isNew }, at) => {
  if (isNew && !name) refuse(`header ${at + 1} has no name`);
  try {
    return `{ key: ${string(name)}, value: ${literal(fromDraft(draft))} }`;
  } catch (error) {
    throw error instanceof InputError ? new InputError(`in header ${at + 1}, ${error.message}`) : error;
  }
});

/** `record`: one to begin with. */
export function produce(topic, partitions, record) {
  // The record's producer may hash keys differently, so its key alone could lead to another partition.
  const partitionOf = ({ key, partition }) =>
    (partition !== "same" ? partition : literal(key) === literal(record.key) ? String(record.partition) : "");
  form({
    title: record ? "Produce again" : `Produce to ${topic.name}`,
    text: record && copyCaveat(record),
    submit: "Produce",
    name: "wide-dialog",
    fields: [
      valueField("key", "Key", record?.key ?? NULL,
        { autofocus: true, hint: "Records with the same key stay in order." }),
      valueField("value", "Value", record?.value ?? fromText(""),
        { rows: 7, hint: "A record whose value is null is a tombstone." }),
      { name: "headers", label: "Headers", control: headersControl, parse: parseHeaders,
        value: (record?.headers ?? []).map(({ name, value }, id) => ({ id, name, draft: toDraft(value) })) },
      { name: "partition", label: "Partition", value: record && "same", when: () => partitions > 1,
        options: [...record ? [["same", `${record.partition}, or by the key if you change it`]] : [],
          ["", "by the key"], ...Array.from({ length: partitions }, (_, at) => String(at))] },
    ],
    script(values) {
      const { key, value, headers } = values, partition = partitionOf(values);
      const fields = [key.kind !== "null" && `key: ${literal(key)}`, `value: ${literal(value)}`,
        headers.length > 0 && `headers: [${headers.join(", ")}]`, partition && `partition: ${partition}`];
      return `PRODUCE INTO ${topicName(topic)} { ${fields.filter(Boolean).join(", ")} }`;
    },
    done([{ records }]) {
      const { partition = 0, position } = records?.[0]?.value ?? {};
      toast(position ? `Stored in partition ${partition} at offset ${exact(Number(position) - 1)}` : "Stored");
    },
  });
}

// Records as people read them: their keys, values and headers are JSON or text where they can be, and else bytes.

import { h } from "./dom.js";
import { exact } from "./format.js";
import { cut } from "./marks.js";
import { button, copy } from "./parts.js";
import { NULL, fromHex, fromText, printed, sizeOf, toHex } from "./value.js";

const [SHOWN_BRIEFLY, SHOWN_TEXT, SHOWN_BYTES] = [400, 60_000, 4096];

/** JSON without spaces. Unlike `JSON.stringify`, it keeps numbers as the store wrote them. */
export function json(value) {
  if (typeof value === "bigint" || value instanceof Number) return String(value);
  if (Array.isArray(value)) return `[${value.map(json)}]`;
  if (value === null || typeof value !== "object") return JSON.stringify(value) ?? "null";
  const names = Object.keys(value);
  // The store sorts the fields by name, but JavaScript puts integers first.
  if (/^\d+$/.test(names[0])) names.sort();
  return `{${names.map((name) => `${JSON.stringify(name)}:${json(value[name])}`)}}`;
}

function isJson({ text = "" }) {
  if (!/^\s*[[{]/.test(text)) return false;
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** A message of the store as a record. Without the mark `kafka`, it has no key, and its value is JSON. */
export function record({ value, kafka }) {
  if (!value) return { key: NULL, value: NULL, headers: [], isTooLarge: true };
  if (!kafka) return { key: NULL, value: fromText(json(value)), headers: [], fields: value };
  const headers = value.headers.map((one) => ({ name: one.key, value: fromHex(one.value) }));
  return { key: fromHex(value.key), value: fromHex(value.value), headers, timestamp: value.timestamp };
}

/** A record with the key that it has in its topic. On a compacted one, that of a TessariQL message is its BY field. */
export function withKey(one, { compact, by }) {
  const field = compact && by ? one.fields?.[by] : undefined;
  return field === undefined ? one : { ...one, key: fromText(typeof field === "string" ? field : json(field)) };
}

/** How a copy of this record may differ from it. */
export function copyCaveat({ fields, headers }) {
  if (fields !== undefined) {
    return "TessariQL or a Redis client wrote this message. The copy is a Kafka record with its JSON, in which " +
      "decimals, times and bytes are plain text. So is a key that was taken from such a field.";
  }
  return headers.some(({ name }) => name.includes("\ufffd")) &&
    "The name of a header has the character \ufffd. If that stands for bytes that are not UTF-8, the copy lacks them.";
}

const JSON_TOKEN = /("(?:\\.|[^"\\])*")(\s*:)?|([{[]\s*[}\]])|([{[])|([}\]])|(,)|([^\s{}[\],:"]+)/g;

/** JSON with line breaks and colours. Works on the text, so that numbers keep all their digits. */
function pretty(text) {
  const out = [];
  let depth = 0;
  const line = () => out.push(`\n${"  ".repeat(depth)}`);
  for (const [, string, colon, hollow, open, close, comma, word] of text.matchAll(JSON_TOKEN)) {
    if (string) out.push(h("span", { class: colon ? "json-name" : "json-string" }, string), colon && ": ");
    else if (hollow) out.push(hollow.replace(/\s/g, ""));
    else if (open) (out.push(open), depth++, line());
    else if (close) (depth--, line(), out.push(close));
    else if (comma) (out.push(","), line());
    else out.push(h("span", { class: "json-word" }, word));
  }
  return out;
}

function dump(bytes) {
  const lines = [];
  for (let at = 0; at < Math.min(bytes.length, SHOWN_BYTES); at += 16) {
    const row = [...bytes.subarray(at, at + 16)];
    const hex = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ").padEnd(47);
    const text = row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    lines.push(`${at.toString(16).padStart(4, "0")}  ${hex}  ${text}`);
  }
  return lines.join("\n");
}

/** The whole of a key or a value. `part.typed` is its JSON by a schema, and `part.untyped` why it has none. */
export function whole(part, label) {
  const shown = part.typed ?? part;
  if (!sizeOf(shown)) return h("pre", { "aria-label": label }, brief(shown));
  const left = shown.kind === "bytes" ? shown.bytes.length - SHOWN_BYTES : shown.text.length - SHOWN_TEXT;
  const content = shown.kind === "bytes"
    ? [dump(shown.bytes), left > 0 && h("em", { class: "cut" }, `\n… ${exact(left)} more bytes`)]
    : left <= 0 && isJson(shown) ? pretty(shown.text) : cut(shown.text, SHOWN_TEXT);
  return [
    h("pre", { tabindex: "0", "aria-label": label }, content),
    left > 0 && h("p", null, button("Copy all of it", () => copy(printed(shown)))),
    part.untyped && h("small", null, `Not decoded: ${part.untyped}`),
  ];
}

/** The beginning of a key or a value, on one line. */
export function brief(part) {
  const shown = part.typed ?? part;
  if (!sizeOf(shown)) return h("em", { class: "brief" }, shown.kind === "null" ? "null" : "empty");
  const { kind, bytes, text } = shown;
  if (kind === "text") {
    return h("span", { class: "brief" }, cut(text, SHOWN_BRIEFLY, (start) => start.replace(/\r?\n|\r/g, "↵")));
  }
  // Kafka's serialisers put a zero and the id of a schema before the data.
  const schema = bytes[0] === 0 && bytes.length > 5 && `schema ${new DataView(bytes.buffer).getUint32(1)} `;
  const left = bytes.length - SHOWN_BRIEFLY / 2;
  return h("span", { class: "brief bytes" }, h("em", null, schema || "bytes "),
    `0x${toHex(bytes.subarray(0, SHOWN_BRIEFLY / 2))}`,
    left > 0 && h("em", { class: "cut" }, `… ${exact(left)} more bytes`));
}

const expanded = new WeakSet();

/** A key or a value, with a button for the whole of it if it is long. */
export function expandable(part, label, redraw) {
  if (expanded.has(part)) return h("div", { class: "message" }, whole(part, label));
  const isLong = part.kind === "text" ? part.text.length > SHOWN_BRIEFLY : sizeOf(part) > SHOWN_BRIEFLY / 2;
  return [brief(part), isLong && [" ", button("Show all", () => (expanded.add(part), redraw()), { class: "small" })]];
}

export const headerList = (headers, redraw) => h("dl", { class: "headers" }, headers.map(({ name, value }) =>
  h("div", null, h("dt", null, name), h("dd", null, expandable(value, name, redraw)))));

/** What a value is, such as `json` or `AVRO com.acme.Payment, schema 7`. */
export function kindOf(part) {
  const type = part.typed?.type;
  return type ? `${[type.type, type.name].join(" ").trim()}, schema ${type.id}` : isJson(part) ? "json" : part.kind;
}

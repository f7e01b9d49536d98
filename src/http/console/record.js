// Keys, headers and values as people read them: JSON or text where they are, else bytes.

import { h } from "./dom.js";

const [SHOWN_TEXT, SHOWN_BYTES] = [60_000, 4096];

/** JSON without spaces. Unlike `JSON.stringify`, it takes 64-bit numbers. */
export function json(value) {
  if (typeof value === "bigint") return String(value);
  if (Array.isArray(value)) return `[${value.map(json)}]`;
  if (value === null || typeof value !== "object") return JSON.stringify(value) ?? "null";
  return `{${Object.entries(value).map(([name, one]) => `${JSON.stringify(name)}:${json(one)}`)}}`;
}

const digit = (code) => (code & 15) + 9 * (code >> 6);
function fromHex(hex) {
  const bytes = new Uint8Array(hex.length / 2);
  for (let at = 0; at < bytes.length; at++) {
    bytes[at] = (digit(hex.charCodeAt(2 * at)) << 4) | digit(hex.charCodeAt(2 * at + 1));
  }
  return bytes;
}

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
// Control characters other than tab and line ends are not text.
const UNREADABLE = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f]/;

function isJson(text) {
  if (!/^\s*[[{]/.test(text)) return false;
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** What a key, a value or a header holds: `{ kind, text, bytes, hex }`. `hex`: its bytes as the store answers them. */
export function decode(hex) {
  if (hex === null || hex === undefined) return { kind: "null", text: "null" };
  const bytes = fromHex(hex);
  try {
    const text = utf8.decode(bytes);
    if (!UNREADABLE.test(text)) return { kind: isJson(text) ? "json" : "text", text, bytes, hex };
  } catch {
    // Not text.
  }
  // Kafka's serialisers put a zero and the id of a schema before the data.
  const schema = bytes[0] === 0 && bytes.length > 5 ? new DataView(bytes.buffer).getUint32(1) : undefined;
  return { kind: "bytes", text: `0x${hex}`, bytes, hex, schema };
}

const isBytes = (one) => one === null || (typeof one === "string" && /^([0-9a-f]{2})*$/.test(one));

/** Whether this is how the store shows the record of a Kafka client. */
function isRecord(value) {
  if (Object.keys(value ?? {}).sort().join() !== "headers,key,timestamp,value") return false;
  const isHeader = (one) => typeof one?.key === "string" && isBytes(one.value);
  return isBytes(value.key) && isBytes(value.value) && Array.isArray(value.headers) && value.headers.every(isHeader);
}

/** A message of the store as a record. Messages written with TessariQL have no key, and their value is JSON. */
export function record({ value }) {
  if (isRecord(value)) {
    const headers = value.headers.map((one) => ({ name: one.key, value: decode(one.value) }));
    return { key: decode(value.key), value: decode(value.value), headers, timestamp: value.timestamp };
  }
  const text = json(value);
  return { key: decode(null), value: { kind: "json", text, bytes: new TextEncoder().encode(text) }, headers: [],
    fields: value };
}

/** A record with the key that it has in its topic. On a compacted one, that of a TessariQL message is its BY field. */
export function withKey(one, { compact, by }) {
  const field = compact && by ? one.fields?.[by] : undefined;
  if (field === undefined) return one;
  const text = typeof field === "string" ? field : json(field);
  return { ...one, key: { kind: "text", text, bytes: new TextEncoder().encode(text) } };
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

/** The whole of a key or a value. */
export function whole(part, label) {
  const { kind, text, bytes } = part.typed ?? part;
  if (kind === "null") return h("pre", { class: "dim", "aria-label": label }, "null");
  const cut = kind === "bytes" ? bytes.length > SHOWN_BYTES : text.length > SHOWN_TEXT;
  return [
    h("pre", { tabindex: "0", "aria-label": label },
      kind === "bytes" ? dump(bytes) : kind === "json" && !cut ? pretty(text) : text.slice(0, SHOWN_TEXT)),
    cut && h("small", null, "This is only the beginning. Copy gives you all of it."),
    part.untyped && h("small", null, `Not decoded: ${part.untyped}`),
  ];
}

/** One line of a key or a value, for a table. */
export function brief(part) {
  const { kind, text, schema } = part.typed ?? part;
  return h("span", { class: `brief ${kind}` }, schema !== undefined && h("em", null, `schema ${schema} `),
    text.slice(0, 400));
}

/** What a value is, such as `json` or `AVRO com.acme.Payment, schema 7`. */
export function kindOf({ kind, typed }) {
  return typed ? `${[typed.type.type, typed.type.name].join(" ").trim()}, schema ${typed.type.id}` : kind;
}

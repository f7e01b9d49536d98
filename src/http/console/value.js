// A key, a value or a header's value, with its type. Nothing else turns text into bytes, or bytes into text.

import { InputError } from "./input.js";
import { string } from "./tessariql.js";

/**
 * @typedef {{ kind: "null" }
 *   | { kind: "text", bytes: Uint8Array, text: string }
 *   | { kind: "bytes", bytes: Uint8Array }} Value
 */
/** @typedef {{ kind: string, text: string }} Draft What a field holds: a type, and text or hexadecimal digits. */

/** @type {Value} */
export const NULL = { kind: "null" };
/** The types that a field offers, with their labels. */
export const KINDS = [["text", "Text"], ["bytes", "Hex bytes"], ["null", "Null"]];

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Control characters other than tab and line ends. */
const UNREADABLE = /[^\t\n\r -~\u0080-\uffff]/;
const DIGITS = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));

/** @type {(text: string) => Value} */
export const fromText = (text) => ({ kind: "text", bytes: new TextEncoder().encode(text), text });

/** @type {(bytes: Uint8Array) => string} */
export const toHex = (bytes) => Array.from(bytes, (byte) => DIGITS[byte]).join("");

/** @type {(code: number) => number} */
const digit = (code) => (code & 15) + 9 * (code >> 6);

/**
 * The value with these bytes, which the store sends as hexadecimal digits. It is text if they are readable UTF-8.
 * @param {string | null | undefined} hex
 * @returns {Value}
 */
export function fromHex(hex) {
  if (hex === null || hex === undefined) return NULL;
  const bytes = new Uint8Array(hex.length / 2);
  for (let at = 0; at < bytes.length; at++) {
    bytes[at] = (digit(hex.charCodeAt(2 * at)) << 4) | digit(hex.charCodeAt(2 * at + 1));
  }
  try {
    const text = utf8.decode(bytes);
    if (!UNREADABLE.test(text)) return { kind: "text", bytes, text };
  } catch {
    // Not UTF-8.
  }
  return { kind: "bytes", bytes };
}

/** @type {(value: Value) => number} */
export const sizeOf = (value) => (value.kind === "null" ? 0 : value.bytes.length);

/** The value as the console prints it. @type {(value: Value) => string} */
export const printed = (value) =>
  (value.kind === "null" ? "null" : value.kind === "text" ? value.text : `0x${toHex(value.bytes)}`);

/** The value in a statement. @type {(value: Value) => string} */
export const literal = (value) =>
  (value.kind === "null" ? "NULL" : value.kind === "text" ? string(value.text) : printed(value));

/** The value in JSON, as `tessaridb consume` writes it. @type {(value: Value) => string | null | { base64: string }} */
export const exported = (value) => (value.kind === "null" ? null : value.kind === "text" ? value.text
  : { base64: btoa(Array.from(value.bytes, (byte) => String.fromCharCode(byte)).join("")) });

/**
 * What a field must hold to give this value again. Text fields drop carriage returns, so such text becomes bytes.
 * @param {Value} value
 * @returns {Draft}
 */
export function toDraft(value) {
  if (value.kind === "null") return { kind: "null", text: "" };
  if (value.kind === "text" && !value.text.includes("\r")) return { kind: "text", text: value.text };
  return { kind: "bytes", text: toHex(value.bytes) };
}

/**
 * @param {Draft} draft
 * @returns {Value}
 * @throws {InputError} if the text does not fit the type.
 */
export function fromDraft({ kind, text }) {
  if (kind === "null") return NULL;
  if (kind !== "bytes") {
    if (/\p{Surrogate}/u.test(text)) throw new InputError("the text has half a character, which UTF-8 can't store");
    return fromText(text);
  }
  const hex = text.replace(/\s/g, "").replace(/^0x/i, "");
  if (hex.length % 2 || /[^0-9a-f]/i.test(hex)) {
    throw new InputError("write each byte as two hexadecimal digits, such as 00ff, or choose the type Text");
  }
  return fromHex(hex);
}

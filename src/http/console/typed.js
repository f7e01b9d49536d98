// Keys and values that name a schema: the member decodes them, if it has a Schema Registry.

import * as api from "./api.js";
import { fromText, sizeOf, toHex } from "./value.js";

/** The most hexadecimal digits and parts in one request. The member takes a little more. */
const [MOST_DIGITS, MOST_PARTS] = [4_000_000, 1000];

let hasRegistry = true;

/** The keys and values of messages that may have a schema, each with its request. */
const framed = (messages) => messages.flatMap((one) => ["key", "value"].flatMap((name) => {
  const part = one[name];
  const header = one.headers.findLast((header) => header.name === `__${name}_schema_id`)?.value.bytes;
  const fits = part.kind !== "null" && 2 * (sizeOf(part) + (header?.length ?? 0)) < MOST_DIGITS;
  return fits && (header?.length || (part.bytes[0] <= 1 && part.bytes.length >= 5))
    ? [{ part, request: { is_key: name === "key", bytes: toHex(part.bytes), schema_header: header && toHex(header) } }]
    : [];
}));

/** Gives keys and values their `typed` JSON, or the reason why they have none. Their bytes stay. */
export async function addTypes(topic, messages, signal) {
  const left = framed(messages);
  while (hasRegistry && left.length) {
    let digits = 0;
    const end = left.findIndex(({ request }, at) =>
      (digits += request.bytes.length + (request.schema_header?.length ?? 0)) > MOST_DIGITS || at === MOST_PARTS);
    const batch = left.splice(0, end < 0 ? left.length : end);
    try {
      const answers = await api.decode(topic, batch.map(({ request }) => request), signal);
      batch.forEach(({ part }, at) => {
        const { json, schema, error } = answers[at];
        Object.assign(part, error ? { untyped: error } : { typed: { ...fromText(json), type: schema } });
      });
    } catch (error) {
      if (signal.aborted) throw error;
      if (error.status === 404) hasRegistry = false;
      else for (const { part } of [...batch, ...left.splice(0)]) part.untyped = error.message;
    }
  }
}

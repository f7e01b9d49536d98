// Reads what people type into fields. Each function accepts what format.js prints, and refuses the rest with a reason.

/** Why a form can't run with what was typed. */
export class InputError extends Error {}

/** @type {(reason: string) => never} */
export const refuse = (reason) => {
  throw new InputError(reason);
};

const NUMBER = String.raw`(\d+|\d{1,3}(?:,\d{3})+)`;
const LARGEST = 2n ** 63n - 1n;

/** @type {(number: bigint, text: string) => bigint} */
const bounded = (number, text) => (number > LARGEST ? refuse(`“${text}” is too large`) : number);

/**
 * A number such as `2419` or `2,419`.
 * @param {string} text
 */
export function wholeNumber(text) {
  if (!new RegExp(`^${NUMBER}$`).test(text.trim())) refuse(`“${text}” is not a whole number such as 2,419`);
  return bounded(BigInt(text.trim().replaceAll(",", "")), text);
}

/**
 * The bytes of a size such as `200,000`, `1.05 MB` or `4 KiB`.
 * @param {string} text
 */
export function size(text) {
  const match = new RegExp(String.raw`^${NUMBER}(?:\.(\d+))?\s*(?:([kmgtp])(i?)b|b)?$`, "i").exec(text.trim());
  if (!match) return refuse(`“${text}” is not a size such as 200,000 or 1.5 MB`);
  const [, whole, fraction = "", prefix = " ", binary] = match;
  const unit = (binary ? 1024n : 1000n) ** BigInt(" kmgtp".indexOf(prefix.toLowerCase()));
  const scaled = BigInt(whole.replaceAll(",", "") + fraction) * unit, divisor = 10n ** BigInt(fraction.length);
  if (scaled % divisor) refuse(`“${text}” is not a whole number of bytes`);
  return bounded(scaled / divisor, text);
}

const UNITS = Object.entries({ ms: /^milliseconds?$/, s: /^sec(ond)?s?$/, m: /^min(ute)?s?$/, h: /^hours?$/,
  d: /^days?$/, w: /^weeks?$/ });

/**
 * The TessariQL duration for text such as `7d`, `3h 20m` or `7 days`.
 * @param {string} text
 */
export function duration(text) {
  const part = new RegExp(String.raw`\s*${NUMBER}\s*([a-z]+)\s*`, "gy");
  const parts = [...text.matchAll(part)].map(([, number, word]) =>
    [number.replaceAll(",", ""), UNITS.find(([unit, words]) => unit === word || words.test(word))?.[0]]);
  if (!parts.length || text.replace(part, "") || parts.some(([, unit]) => !unit)) {
    refuse(`“${text}” is not a duration such as 12h or 7 days`);
  }
  return parts.flat().join("");
}

const TIME = /^(?:(\d{4}-\d\d-\d\d)(?:[ T]|$))?(\d\d:\d\d(?::\d\d(?:\.\d+)?)?)?(Z|[+-]\d\d:\d\d)?$/;

/**
 * The TessariQL datetime for text such as `2027-01-08 12:43:07.250`. Without a date it means today, without a time
 * midnight, and without a zone the browser's.
 * @param {string} text
 */
export function datetime(text) {
  const [, date, clock, zone = ""] = TIME.exec(text.trim()) ?? [];
  const now = new Date();
  const day = date ?? new Date(now.getTime() - now.getTimezoneOffset() * 60_000).toISOString().slice(0, 10);
  const time = new Date(`${day}T${clock ?? "00:00"}${zone}`).toJSON();
  // `Date` would take the 30th of February for a day in March.
  if (!(date || clock) || !/^\d{4}-/.test(time) || !new Date(day).toJSON().startsWith(day)) {
    refuse(`“${text}” is not a time such as ${now.getFullYear()}-01-31 14:30, or 14:30 for today`);
  }
  return `datetime '${time}'`;
}

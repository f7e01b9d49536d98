// Numbers, sizes and times as text.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** Three significant digits, but no exponent. */
const short = (number) => (number >= 100 ? whole.format(number) : String(Number(number.toPrecision(3))));

/** With all digits up to a million, shorter beyond. */
export function count(number) {
  if (number === null || number === undefined) return "–";
  const size = Math.abs(Number(number));
  if (size < 1e6) return whole.format(number);
  const [unit, name] = size < 1e9 ? [1e6, "M"] : [1e9, "G"];
  return `${(Number(number) / unit).toFixed(size / unit < 100 ? 2 : 0)} ${name}`;
}

/** All digits. For offsets, which are compared with those of other tools. */
export const exact = (number) => (number === null || number === undefined ? "–" : whole.format(number));

export function bytes(number) {
  if (number === null || number === undefined) return "–";
  // The largest limits are 64-bit numbers.
  const size = Number(number), step = Math.min(5, Math.max(0, Math.floor(Math.log10(Math.max(size, 1)) / 3)));
  return `${short(size / 1000 ** step)} ${["B", "kB", "MB", "GB", "TB", "PB"][step]}`;
}

/** A number for each second. */
export function rate(number) {
  if (number === null || number === undefined) return "–";
  return number >= 1e5 ? count(Math.round(number)) : short(Math.max(0, number) < 0.05 ? 0 : number);
}

export const seconds = (number) => {
  if (number === null || number === undefined) return "–";
  return number < 1 ? `${short(number * 1000)} ms` : `${short(number)} s`;
};

const UNITS = { ns: 1e-6, us: 1e-3, ms: 1, s: 1e3, m: 6e4, h: 36e5, d: 864e5, w: 6048e5 };

/** Milliseconds of a TessariQL duration such as `1h30m`. */
export const milliseconds = (text) =>
  [...text.matchAll(/(\d+)(ns|us|ms|s|m|h|d|w)/g)].reduce((sum, [, number, unit]) => sum + number * UNITS[unit], 0);

/** A span of time, with its largest two units: `7d`, `3h 20m`. */
export function span(ms) {
  const parts = [];
  for (const [unit, size] of [["d", 864e5], ["h", 36e5], ["m", 6e4], ["s", 1e3]]) {
    const number = Math.floor(ms / size);
    ms -= number * size;
    if (number || parts.length) parts.push(number && `${number}${unit}`);
    if (parts.length === 2) break;
  }
  return parts.filter(Boolean).join(" ") || (ms > 0 ? `${Math.round(ms)}ms` : "0s");
}

/** A TessariQL duration, as short as it can be written: `168h` is `7d`. */
export const duration = (text) => (text ? span(milliseconds(text)) : "forever");

/** How long ago a time was. */
export const ago = (time) => span(Math.max(1000, Date.now() - new Date(time)));

const two = (number) => String(number).padStart(2, "0");

export const isToday = (time) => new Date(time).toDateString() === new Date().toDateString();

/** Time of the day with milliseconds, and the date if it is not today. */
export function clock(time, digits = 3) {
  const at = new Date(time);
  const day = isToday(at) ? "" : `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())} `;
  const fraction = digits ? `.${String(at.getMilliseconds()).padStart(3, "0")}` : "";
  return `${day}${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}${fraction}`;
}

/** `3 members`, `1 member`. */
export const plural = (number, one, many = `${one}s`) => `${count(number)} ${number === 1 ? one : many}`;

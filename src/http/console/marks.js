// Partial, stale and cut data say so. This module reads the store's marks for that, and has the words for them.

import { h } from "./dom.js";
import { count, exact, plural } from "./format.js";
import { dim, note, status } from "./parts.js";

/** @typedef {{ value: number, isPartial: boolean }} Figure A sum. If it is partial, the true sum may be higher. */
/** @typedef {number | bigint | null | undefined} Reported The store leaves out a number that it can't find out. */

/** @type {(numbers: Reported[]) => Figure} */
export const total = (numbers) => ({
  value: numbers.map((one) => Number(one ?? 0)).reduce((a, b) => a + b, 0),
  isPartial: numbers.some((one) => one === undefined || one === null),
});

/** The lag of a group or a partition. @type {(row: { lag?: number, lag_incomplete?: true }) => Figure} */
export const lagOf = (row) => total(row.lag_incomplete ? [row.lag, null] : [row.lag]);

/** A figure for a chart, which has a gap where the figure is partial. @type {(sum: Figure) => number | undefined} */
export const certain = ({ value, isPartial }) => (isPartial ? undefined : value);

/**
 * @param {Figure} sum
 * @param {(value: number) => unknown} format
 */
export const figure = ({ value, isPartial }, format = count) => (isPartial
  ? h("span", { class: "partial", title: "A partition does not respond" },
    value > 0 ? ["at least ", format(value)] : "unknown")
  : format(value));

/** A backlog. None is nothing to look at. @type {(sum: Figure) => unknown} */
export const backlog = (sum) => (sum.value > 0 ? h("strong", null, figure(sum)) : dim(figure(sum)));

/**
 * The first `most` characters of a text, and a mark if it has more.
 * @param {string} text
 * @param {number} most
 * @param {(start: string) => unknown} show
 */
export function cut(text, most, show = (start) => start) {
  if (text.length <= most) return show(text);
  const start = text.slice(0, most).replace(/\p{Surrogate}$/u, "");
  return [show(start), h("em", { class: "cut" }, `… ${exact(text.length - start.length)} more characters`)];
}

/**
 * @typedef {object} Marks
 * @property {true} [unconfirmed]
 * @property {{ member: string, why: string }[]} [missing]
 * @property {number} [omitted]
 * @property {number} [consumers_left_out]
 * @property {number} [queues_left_out]
 */

/**
 * What a result of INFO lacks. A list has its marks in its rows.
 * @param {Marks | Marks[] | null | undefined} result
 */
export function caveats(result) {
  const marks = (Array.isArray(result) ? result.at(-1) : result) ?? {};
  /** @type {(number: number | undefined, noun: string) => unknown} */
  const leftOut = (number, noun) => Boolean(number) && note(`The list leaves out ${plural(number, noun)}.`);
  const all = [
    marks.unconfirmed &&
      note(status("warning", "This member can't reach a majority, and shows its last known state.")),
    ...(marks.missing ?? []).map(({ member, why }) =>
      note(status("warning", `The figures of member ${member} are missing:`), " ", why)),
    leftOut(marks.omitted, "quieter client"),
    leftOut(marks.consumers_left_out, "consumer"),
    leftOut(marks.queues_left_out, "queue"),
  ].filter(Boolean);
  return all.length > 0 && h("div", { class: "caveats" }, all);
}

/**
 * @typedef {object} Problem
 * @property {string} code
 * @property {string} severity
 * @property {string} subject
 * @property {string} what
 * @property {string} advice
 * @property {string[]} [groups]
 * @property {string[]} [queues]
 * @property {boolean} [isStale] Whether it is from an earlier check.
 */
/** @typedef {{ state: string, problems: Problem[], not_checked?: string[] }} Health */

/**
 * The problems of a result of INFO FOR HEALTH. What it could not check is a problem, too, and the `earlier` problems
 * of such a part stay.
 * @param {Health} health
 * @param {Problem[]} earlier
 * @returns {Problem[]}
 */
export function problemsOf({ state, problems, not_checked: parts = [] }, earlier) {
  /** @type {(one: Problem) => string} */
  const partOf = (one) => (one.groups ? "groups" : one.queues ? "queues" : one.subject === "backup" ? "backup" : "");
  const stale = earlier.filter((one) => partOf(one) && (state === "down" || parts.includes(partOf(one))) &&
    !problems.some((now) => now.code === one.code && now.subject === one.subject));
  const notChecked = { code: "not_checked", severity: "warning", subject: "not checked",
    what: `the ${new Intl.ListFormat("en").format(parts)} could not be checked, so this list may lack problems`,
    advice: "Usually a member does not respond, or a leader is being elected. The page keeps asking." };
  return [...problems, ...parts.length ? [notChecked] : [], ...stale.map((one) => ({ ...one, isStale: true }))];
}

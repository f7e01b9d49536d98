// What the page remembers of changing numbers, to draw them over time and to compute rates from totals.

import { milliseconds } from "./format.js";

/** How far back charts look. */
export const SPAN = 15 * 60_000;
/** The time that a chart of these points shows: less at first, so that they fill it. */
export const shownSpan = (points) =>
  Math.min(SPAN, Math.max(30_000, (points.at(-1)?.time ?? 0) - (points[0]?.time ?? 0)));
/** A longer time without a sample is a gap: the tab was hidden. */
const GAP = 20_000;
/** Rates are means over this time, which makes them steady. */
const WINDOW = 5_000;

const uptime = (load) => milliseconds(load.uptime ?? "");

/** Samples of values by name, of the last minutes. */
export class Samples {
  all = [];

  /** `span`: how long they are kept, in milliseconds. */
  constructor(span = SPAN) {
    this.span = span;
  }

  /** `values`: a map from a name to numbers. */
  add(values, time = Date.now()) {
    this.all.push({ time, values });
    while (this.all[0].time < time - this.span) this.all.shift();
  }

  /** Whether there is no recent sample, so that a chart would have a gap. */
  get isOutdated() {
    return Date.now() - (this.all.at(-1)?.time ?? 0) > GAP;
  }

  /** Points of one value for each sample. `pick` may answer `undefined`. */
  points(pick) {
    const points = [];
    for (const { time, values } of this.all) {
      if (points.length && time - points.at(-1).time > GAP) points.push({ time: time - 1, value: null });
      points.push({ time, value: pick(values) ?? null });
    }
    return points;
  }

  /** Points of what `step` makes of the values before and after, summed over the names. `clock` answers the time at
   * which a name's totals were taken, in milliseconds. */
  changes(step, clock) {
    return this.all.map(({ time, values }, at) => {
      let sum = null;
      for (const [name, now] of values) {
        let before;
        for (let back = at - 1; back >= 0 && this.all[back + 1].time - this.all[back].time <= GAP; back--) {
          const then = this.all[back].values.get(name);
          // Totals that fall are those of a process that started anew.
          if (!then || clock(then, this.all[back].time) > clock(now, time)) break;
          before = [then, clock(now, time) - clock(then, this.all[back].time)];
          if (before[1] >= WINDOW) break;
        }
        if (before?.[1] > 0) sum = (sum ?? 0) + step(before[0], now, before[1] / 1000);
      }
      return { time, value: sum };
    });
  }

  /** How much a total of one name grew each second, lately. `undefined` if that is not known. */
  rate(name, pick = (total) => total) {
    const total = ({ values }) => (values.has(name) ? pick(values.get(name)) : undefined);
    const isRecent = ({ time }) => this.all.at(-1).time - time <= GAP;
    const known = this.all.filter((sample) => isRecent(sample) && total(sample) !== undefined), now = known.at(-1);
    const then = known.findLast(({ time }) => now.time - time >= WINDOW) ?? known[0];
    if (then === now || now !== this.all.at(-1)) return undefined;
    const grown = Number(total(now)) - Number(total(then));
    return grown < 0 ? undefined : (grown * 1000) / (now.time - then.time);
  }
}

/** Rates of the totals that members report of themselves. */
export const memberRates = (samples, field) =>
  samples.changes((then, now, seconds) => Math.max(0, now[field] - then[field]) / seconds, uptime);

/** The mean time of an append, over all members. */
export function appendSeconds(samples) {
  const spent = samples.changes((then, now) => now.append_seconds - then.append_seconds, uptime);
  const done = samples.changes((then, now) => now.appends - then.appends, uptime);
  return spent.map(({ time, value }, at) => ({ time, value: done[at].value > 0 ? value / done[at].value : null }));
}

/** Points of one name whose values are numbers. */
export const sparkPoints = (samples, name) => samples.points((values) => values.get(name));

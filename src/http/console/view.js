// The life of a view: it draws itself, asks the store again and again, and ends when the user goes elsewhere.

import { isTemporary } from "./api.js";

/** Waits until `begin` calls its argument, or the signal aborts. `begin` answers how to stop. */
const until = (signal, begin) => new Promise((resolve) => {
  const done = () => {
    stop();
    signal.removeEventListener("abort", done);
    resolve();
  };
  const stop = begin(done);
  signal.addEventListener("abort", done);
});

export const rest = (ms, signal) => until(signal, (done) => {
  const timer = setTimeout(done, ms);
  return () => clearTimeout(timer);
});

/** Waits while nobody can see the page, which then costs the store nothing. */
export const visible = (signal) => document.visibilityState === "visible" ? undefined : until(signal, (done) => {
  document.addEventListener("visibilitychange", done);
  return () => document.removeEventListener("visibilitychange", done);
});

/** The longest pause between two requests, and the time after which a response is late. */
const [LONGEST, LATE] = [30_000, 6000];

export class View {
  #ended = new AbortController();
  #waiting = false;
  /** The last error of each repeated request. */
  #errors = new Map();
  /** Stops requests that the view no longer needs. */
  signal = this.#ended.signal;
  /** The order of each of its tables. */
  orders = {};

  /** `route`: `{ path, query, orders }`. `redraw` draws the whole page. */
  constructor(route, redraw) {
    Object.assign(this, route, { redraw });
  }

  /** Why the view has nothing to show. */
  get failure() {
    return [...this.#errors.values()].find((error) => !isTemporary(error));
  }

  /** Why its numbers may be old. */
  get trouble() {
    return [...this.#errors.values()].find(isTemporary);
  }

  /** Draws the page soon, once for all changes until then. */
  draw() {
    if (this.#waiting || this.signal.aborted) return;
    this.#waiting = true;
    queueMicrotask(() => {
      this.#waiting = false;
      if (!this.signal.aborted) this.redraw();
    });
  }

  end() {
    this.#ended.abort();
  }

  /** Runs `ask` now, and again `ms` after each end. A lack of permission ends it. Trouble and slow answers make it
   * rarer, up to `longest`, so that the page stays a small part of the store's work. */
  async every(ms, ask, longest = LONGEST) {
    for (let pause = ms; !this.signal.aborted; await rest(pause, this.signal), await visible(this.signal)) {
      const started = performance.now();
      const late = setTimeout(() => {
        if (!this.#errors.has(ask)) this.#errors.set(ask, new Error("A response of this member is overdue"));
        this.draw();
      }, LATE);
      try {
        await ask();
        pause = Math.min(longest, Math.max(ms, 20 * (performance.now() - started)));
        this.#errors.delete(ask);
      } catch (error) {
        this.#errors.set(ask, error);
        pause = Math.min(pause * 2, longest, 10_000);
      }
      clearTimeout(late);
      this.draw();
      if (this.#errors.get(ask)?.status === 403) return;
    }
  }

  /** Changes what the address says after `?`, without opening the view again. */
  change(query) {
    this.query = { ...this.query, ...query };
    history.replaceState(history.state, "", this.address(this.path, this.query));
    this.draw();
  }
}

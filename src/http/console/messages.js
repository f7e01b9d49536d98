// The messages of a topic: the newest, live, or from a time or an offset on, by key and text.

import * as api from "./api.js";
import { filled, isGap, shortened } from "./feed.js";
import { h } from "./dom.js";
import { plural } from "./format.js";
import { InputError, datetime, wholeNumber } from "./input.js";
import { messageTable } from "./message-table.js";
import { button, note, options, status } from "./parts.js";
import { record } from "./record.js";
import { addTypes } from "./typed.js";
import { KINDS, fromDraft } from "./value.js";
import { rest, visible } from "./view.js";

/** The messages of the first request and of later ones, and the most that stay on the page while new ones arrive. */
const [FIRST, STEP, MOST] = [50, 200, 500];

const FROM = [["", "Newest"], ["5m", "Last 5 minutes"], ["1h", "Last hour"], ["1d", "Last day"],
  ["time", "From a time"], ["offset", "From an offset"], ["0", "From the oldest"]];

/** `rows`: messages, and gaps between them. `waiting`: newer ones, which follow the positions `top`. `next`: the
 * positions at which reading continues. `busy`: `true`, or the gap that is being read. */
const nothingSeen = () => ({ rows: [], waiting: [], top: null, next: null, topicId: null, opened: new Set(),
  notes: new Set(), busy: true, more: false, isStopped: false, problem: null });

export function messages(view, topic, state) {
  let seen, reading = new AbortController();
  /** Runs `work` until the view loads again. */
  async function attempt(work) {
    const signal = AbortSignal.any([reading.signal, view.signal]);
    try {
      await work(signal);
    } catch (error) {
      if (signal.aborted) return;
      if (error.reason === "unknown_topic" && seen.topicId !== null) return restart();
      Object.assign(seen, { busy: false, problem: error });
    }
    view.draw();
  }

  function stop() {
    reading.abort();
    reading = new AbortController();
  }

  /** What the address says. Anybody may write a link, and a statement is made of it: only known values pass. */
  const query = () => {
    const from = FROM.some(([one]) => one === view.query.from) ? view.query.from : "";
    const partition = /^\d+$/.test(view.query.partition) ? view.query.partition : from === "offset" ? "0" : "";
    const kind = KINDS.some(([one]) => one === view.query.kind) ? view.query.kind : "text";
    return { live: "on", ...view.query, from, partition, kind };
  };
  const newest = () => query().from === "";
  const isSearch = () => Boolean(query().key || query().kind === "null" || query().text);

  function filters() {
    const { partition, key, kind, text } = query();
    return { partition, text, key: key || kind === "null" ? fromDraft({ kind, text: key }) : null };
  }

  /** Where a read in order begins, as a clause of READ. */
  function beginning() {
    const { from, since, offset } = query();
    if (from === "time" && !since) throw new InputError("Fill in the time.");
    if (from === "time") return { since: datetime(since) };
    if (from === "offset") return offset ? { after: wholeNumber(offset) } : {};
    return from === "0" ? {} : { since: from };
  }

  /** Tries again while the store has trouble, or the topic does not exist yet. */
  async function ask(clauses, signal) {
    const request = { ...filters(), topicId: seen.topicId, ...clauses };
    for (;;) {
      try {
        const response = await api.read(topic, request, signal);
        const messages = response.messages.map((one) =>
          ({ ...one, ...record(one), id: `${one.partition}:${one.position}` }));
        await addTypes(topic, messages, signal);
        signal.throwIfAborted();
        Object.assign(seen, { problem: null, topicId: response.topicId ?? seen.topicId });
        for (const one of response.notes.filter(({ kind }) => kind === "lapsed")) {
          seen.notes.add(`Messages of partition ${one.partition} were deleted before they could be shown.`);
        }
        return { ...response, messages };
      } catch (error) {
        const isAwaited = error.reason === "unknown_topic" && request.topicId === null;
        if (signal.aborted || !(isAwaited || api.isTemporary(error))) throw error;
        seen.problem = error;
        // A wait would keep showing the problem after it is over.
        request.wait = null;
        view.draw();
        await rest(2000, signal);
        await visible(signal);
      }
    }
  }

  /** Reads anew, as the address says. */
  function load() {
    stop();
    seen = nothingSeen();
    view.draw();
    attempt(async (signal) => {
      if (!newest()) return onwards(signal);
      const response = await ask({ last: FIRST }, signal);
      const { next } = response;
      const rows = filled({ after: null, until: next }, FIRST, response);
      Object.assign(seen, { rows, next, top: next, busy: false });
      view.draw();
      return follow(signal);
    });
  }

  /** What was shown is gone from the store. */
  function restart() {
    load();
    seen.notes.add("The topic was created again, or has lost its newest messages. The list began again.");
  }

  /** Reads in order until there is a page of messages. A search goes on where the store paused it. */
  async function onwards(signal) {
    const wanted = seen.rows.length + FIRST;
    Object.assign(seen, { busy: true, isStopped: false });
    do {
      view.draw();
      const start = seen.next ? { after: seen.next } : beginning();
      const response = await ask({ ...start, limit: wanted - seen.rows.length }, signal);
      seen.rows.push(...response.messages);
      seen.next = response.next ?? seen.next;
      seen.more = Boolean(response.rest) || seen.rows.length >= wanted;
    } while (seen.more && seen.rows.length < wanted);
    seen.busy = false;
  }

  /** Adds new messages as they come. If more have come than one request takes, the older ones become a gap. */
  async function follow(signal) {
    while (!signal.aborted) {
      await rest(1000, signal);
      await visible(signal);
      if (query().live !== "on") continue;
      const after = seen.next;
      const response = await ask({ after, last: STEP, wait: "10s" }, signal);
      const { next } = response;
      if (after.some((position, partition) => next[partition] < position)) return restart();
      seen.next = next;
      // A read that has waited returns the oldest messages. Its `rest` would repeat those of the next request.
      const entries = filled({ after, until: next }, STEP, response)
        .map((one) => (isGap(one) ? { after, until: one.until } : one));
      seen.waiting = shortened([...entries, ...seen.waiting], MOST, seen.top, next);
      const isReading = seen.opened.size > 0 || seen.busy || scrollY > 200 || query().live !== "on";
      if (!isReading) showWaiting();
      view.draw();
    }
  }

  function showWaiting() {
    if (seen.waiting.length) seen.rows = shortened([...seen.waiting, ...seen.rows], MOST, null, seen.next);
    Object.assign(seen, { waiting: [], top: seen.next });
    view.draw();
  }

  /** Reads the newest messages of a gap. */
  const openGap = (gap) => attempt(async (signal) => {
    seen.busy = gap;
    view.draw();
    const { after, until, wanted = STEP } = gap;
    const response = await ask({ after, until, last: wanted, rest: gap.rest }, signal);
    seen.rows = seen.rows.flatMap((one) => (one === gap ? filled(gap, wanted, response) : one));
    seen.busy = false;
  });

  const set = (change) => {
    view.change(change);
    load();
  };

  function progress() {
    const found = seen.rows.filter((one) => !isGap(one)).length;
    if (seen.busy === true && isSearch() && !newest()) {
      return ["Searching. ", plural(found, "message"), " so far. ", button("Stop", () => {
        stop();
        Object.assign(seen, { busy: false, isStopped: true, more: true });
        view.draw();
      })];
    }
    if (seen.busy) return isSearch() ? "Searching…" : "Reading…";
    if (seen.isStopped) return "The search was stopped. Later messages were not searched.";
    if (isSearch() && seen.rows.at(-1)?.rest) {
      return ["Only the newest part was searched. ", button("Search from the oldest", () => set({ from: "0" }))];
    }
    if (seen.rows.length || seen.waiting.length || seen.problem) return null;
    return isSearch() ? "No message matches." : newest() ? "No messages yet. New ones appear here."
      : "No messages from there on.";
  }

  load();
  return () => {
    const waiting = seen.waiting.filter((one) => !isGap(one)).length;
    const flipLive = () => view.change({ live: query().live === "on" ? "off" : "on" });
    return [
      controls(query(), state.info.partitions, set, flipLive, Boolean(seen.problem)),
      seen.problem && h("p", { class: "problem", role: "alert" }, seen.problem.message),
      h("div", { class: "caveats" }, [...seen.notes].map((text) => note(status("warning", text)))),
      seen.waiting.length > 0 &&
        button(`Show ${waiting < seen.waiting.length ? "the new messages" : plural(waiting, "new message")}`,
          showWaiting, { class: "new" }),
      seen.rows.length > 0 && messageTable(view, topic, state.info, seen, { isSearch: isSearch(), openGap }),
      h("p", { class: "note", role: "status" }, progress()),
      seen.more && !seen.busy && button(seen.isStopped ? "Continue" : "More", () => attempt(onwards)),
    ];
  };
}

function controls(query, partitions, set, flipLive, hasProblem) {
  const changed = (name) => ({ target }) => target.value !== (query[name] ?? "") && set({ [name]: target.value });
  const field = (name, label, props) => h("input",
    { key: name, "aria-label": label, placeholder: label, value: query[name] ?? "", spellcheck: "false",
      onchange: changed(name), ...props });
  const list = (name, label, all) =>
    h("select", { key: name, "aria-label": label, value: query[name], onchange: changed(name) }, options(all));
  // An emptied field filters no more, also if its button emptied it.
  const search = (name, label, props) => field(name, label,
    { type: "search", oninput: (event) => event.target.value || changed(name)(event), ...props });
  const each = Array.from({ length: partitions }, (_, at) => [String(at), `Partition ${at}`]);
  return h("form", { class: "controls", role: "search", "aria-label": "Messages",
    onsubmit: (event) => event.preventDefault() },
    list("from", "Where to begin", FROM),
    query.from === "time" && field("since", "Time", { placeholder: "YYYY-MM-DD hh:mm" }),
    query.from === "offset" && field("offset", "Offset", { inputmode: "numeric" }),
    partitions > 1 &&
      list("partition", "Partition", query.from === "offset" ? each : [["", "All partitions"], ...each]),
    h("span", { class: "draft", key: "key" },
      search("key", "Key is", { "data-filter": true, disabled: query.kind === "null" }),
      list("kind", "Type of the key to find", KINDS)),
    search("text", "Value contains"),
    query.from === "" && button("Live", flipLive,
      { key: "live", class: hasProblem ? "live stalled" : "live", "aria-pressed": String(query.live === "on") }));
}

// The messages of a topic: the newest, live, or from a time or an offset on, by key and text.

import * as api from "./api.js";
import { clientCode } from "./client-code.js";
import { h } from "./dom.js";
import { bytes, clock, exact, plural } from "./format.js";
import { button, copy } from "./parts.js";
import { produce } from "./produce.js";
import { brief, kindOf, record, whole, withKey } from "./record.js";
import { mayTopic } from "./permissions.js";
import { addTypes } from "./typed.js";
import { rest, visible } from "./view.js";

/** Messages of one request, the most that stay on the page, and the most of the newest that can be requested. */
const [STEP, MOST, OLDEST] = [50, 500, 5000];

const FROM = [["", "Newest"], ["5m", "Last 5 minutes"], ["1h", "Last hour"], ["1d", "Last day"],
  ["time", "From a time"],
  ["offset", "From an offset"], ["0", "From the oldest"]];

export function messages(view, topic, state) {
  const seen = { rows: [], waiting: [], opened: new Set(), next: null, requested: STEP, busy: true, searched: 0,
    more: false, problem: null };
  let reading = new AbortController();
  /** Reads with `work`, instead of what is being read. */
  async function begin(work) {
    reading.abort();
    reading = new AbortController();
    const signal = AbortSignal.any([reading.signal, view.signal]);
    try {
      await work(signal);
    } catch (error) {
      if (signal.aborted) return;
      Object.assign(seen, { busy: false, problem: error });
      view.draw();
    }
  }

  /** What the address says. Anybody may write a link, and a statement is made of it: only known values pass. */
  const query = () => {
    const { from, partition } = view.query;
    return { live: "on", ...view.query, from: FROM.some(([one]) => one === from) ? from : "",
      partition: /^\d+$/.test(partition) ? partition : "" };
  };
  const filters = () => ({ partition: query().partition, key: query().key, text: query().text });
  const newest = () => query().from === "";

  /** Where a read in order begins, as a clause of READ. */
  function beginning() {
    const { from, since, offset, partition } = query();
    if (from === "time") return since ? { since: `datetime '${new Date(since).toISOString()}'` } : { since: "0s" };
    if (from === "offset") return { partition: partition || 0, after: Number(offset) || 0 };
    return from === "0" ? {} : { since: from };
  }

  /** Tries again while the store has trouble. */
  async function ask(options, signal) {
    for (;;) {
      try {
        const answer = await api.read(topic, { ...filters(), ...options }, signal);
        if (answer.next) seen.next = answer.next;
        seen.problem = null;
        const messages = answer.messages.map((one) =>
          ({ ...one, ...record(one), id: `${one.partition}:${one.position}` }));
        await addTypes(topic, messages, signal);
        return { ...answer, messages };
      } catch (error) {
        if (signal.aborted || !api.isTemporary(error)) throw error;
        seen.problem = error;
        view.draw();
        await rest(3000, signal);
        await visible(signal);
      }
    }
  }

  /** Reads anew, as the address says. */
  const load = () => begin(async (signal) => {
    seen.opened.clear();
    Object.assign(seen, { busy: true, problem: null, waiting: [], more: false, searched: 0 });
    view.draw();
    if (!newest()) {
      seen.rows = [];
      return onwards(beginning(), signal);
    }
    const { messages, unfinished } = await ask({ last: seen.requested }, signal);
    Object.assign(seen, { rows: messages.reverse(), more: messages.length >= seen.requested && seen.requested < OLDEST,
      unfinished, busy: false });
    view.draw();
    return follow(signal);
  });

  /** Reads in order until there is a page of messages. A search goes on where the store paused it. */
  async function onwards(start, signal) {
    const wanted = seen.rows.length + STEP;
    seen.busy = true;
    for (let from = start; ; from = { after: seen.next }) {
      const { messages, unfinished } = await ask({ ...from, limit: wanted - seen.rows.length }, signal);
      seen.rows.push(...messages);
      seen.searched += 1;
      seen.more = unfinished || seen.rows.length >= wanted;
      if (!unfinished || seen.rows.length >= wanted) break;
      view.draw();
    }
    seen.busy = false;
    view.draw();
  }

  /** Adds new messages as they come. */
  async function follow(signal) {
    while (!signal.aborted && seen.next) {
      await rest(1000, signal);
      await visible(signal);
      if (query().live !== "on") continue;
      const { messages } = await ask({ after: seen.next, wait: "10s", limit: 2 * STEP }, signal);
      messages.reverse();
      // More than anybody can read: go on with the newest.
      if (messages.length >= 2 * STEP && !filters().key && !filters().text) {
        const { messages: last } = await ask({ last: STEP }, signal);
        messages.splice(0, messages.length, ...last.reverse());
      }
      const busy = seen.opened.size > 0 || scrollY > 200;
      if (busy) seen.waiting = [...messages, ...seen.waiting].slice(0, MOST);
      else add(messages);
      view.draw();
    }
  }

  function add(messages) {
    const known = new Set(messages.map((one) => one.id));
    seen.rows = [...messages, ...seen.rows.filter((one) => !known.has(one.id))]
      .slice(0, Math.max(MOST, seen.requested));
  }

  const set = (change) => {
    view.change(change);
    seen.requested = STEP;
    load();
  };
  const more = () => {
    if (!newest()) return begin((signal) => onwards({ after: seen.next }, signal));
    seen.requested = Math.min(seen.requested * 4, OLDEST);
    return load();
  };
  const flip = (id) => {
    if (!seen.opened.delete(id)) seen.opened.add(id);
    view.draw();
  };

  load();
  return () => [
    controls(query(), state.info.partitions, set, () => view.change({ live: query().live === "on" ? "off" : "on" })),
    seen.problem && h("p", { class: "problem", role: "alert" }, seen.problem.message),
    seen.waiting.length > 0 && button(`Show ${plural(seen.waiting.length, "new message")}`, () => {
      add(seen.waiting);
      seen.waiting = [];
      view.draw();
    }, { class: "new" }),
    seen.rows.length > 0 && list(topic, seen, flip, state.info),
    h("p", { class: "note", role: "status" }, progress()),
    seen.more && !seen.busy && button(newest() ? "Older" : "More", more),
  ];

  function progress() {
    const { key, text } = filters();
    const filtered = key || text;
    if (seen.busy && seen.searched > 0) return ["Searching. ", plural(seen.rows.length, "message"), " so far. ",
      button("Stop", () => {
      reading.abort();
      seen.busy = false;
      view.draw();
    })];
    if (seen.busy) return seen.rows.length ? null : "Reading…";
    if (newest() && seen.unfinished && !filtered) return "Older messages did not fit into the response.";
    if (newest() && seen.unfinished) return ["Only the newest part was searched. ",
      button("Search from the oldest", () => set({ from: "0" }))];
    if (seen.rows.length || seen.problem) return null;
    return filtered ? "No message matches." : newest() ? "No messages yet. New ones appear here."
      : "No messages from there on.";
  }
}

function controls(query, partitions, set, flipLive) {
  const changed = (name) => ({ target }) => target.value !== (query[name] ?? "") && set({ [name]: target.value });
  const field = (name, label, props) => h("input",
    { key: name, "aria-label": label, placeholder: label, value: query[name] ?? "", spellcheck: "false",
      onchange: changed(name), ...props });
  // An emptied field filters no more, also if its button emptied it.
  const search = (name, label, props) => field(name, label,
    { type: "search", oninput: (event) => event.target.value || changed(name)(event), ...props });
  return h("form", { class: "controls", role: "search", "aria-label": "Messages",
    onsubmit: (event) => event.preventDefault() },
    h("select", { "aria-label": "Where to begin", value: query.from,
      onchange: (event) => set({ from: event.target.value }) },
      FROM.map(([value, text]) => h("option", { value }, text))),
    query.from === "time" && field("since", "Time", { type: "datetime-local", step: 1 }),
    query.from === "offset" && field("offset", "Offset", { inputmode: "numeric", pattern: "\\d+" }),
    partitions > 1 &&
      h("select", { "aria-label": "Partition", value: query.partition || (query.from === "offset" ? "0" : ""),
        onchange: changed("partition") },
      query.from !== "offset" && h("option", { value: "" }, "All partitions"),
      Array.from({ length: partitions }, (_, at) => h("option", { key: at, value: String(at) }, `Partition ${at}`))),
    search("key", "Key is", { "data-filter": true }),
    search("text", "Value contains"),
    query.from === "" && button("Live", flipLive, { class: "live", "aria-pressed": String(query.live === "on") }));
}

function list(topic, seen, flip, info) {
  const { partitions } = info;
  // A phone has room for the time, the key and the value.
  const wide = !matchMedia("(max-width: 760px)").matches, several = wide && partitions > 1;
  const titles = ["Time", several && "Partition", wide && "Offset", "Key", "Value"].filter(Boolean);
  return h("div", { class: "scroll", role: "region", "aria-label": "Messages", tabindex: "0" },
    h("table", { class: "messages" },
    h("thead", null,
      h("tr", null,
        titles.map((title) => h("th", { scope: "col", class: /Offset|Partition/.test(title) ? "num" : null }, title)))),
    h("tbody", null, seen.rows.map((one) => withKey(one, info)).map((one) => {
      const open = seen.opened.has(one.id);
      return [
        h("tr", { key: one.id, class: open ? "open" : null,
          onclick: (event) => event.target.closest("a, button") || getSelection().toString() || flip(one.id) },
          h("td", null,
            h("button", { type: "button", class: "time", "aria-expanded": String(open), title: one.appended,
              onclick: () => flip(one.id) }, clock(one.appended, wide ? 3 : 0))),
          several && h("td", { class: "num" }, one.partition),
          wide && h("td", { class: "num" }, exact(Number(one.position) - 1)),
          h("td", null, brief(one.key)), h("td", { class: "value" }, brief(one.value))),
        open && h("tr", { key: `${one.id}+`, class: "whole" },
          h("td", { colspan: titles.length }, details(topic, one, partitions))),
      ];
    }))));
}

function details(topic, one, partitions) {
  const { key, value, headers, timestamp } = one;
  return h("div", { class: "message" },
    // A short one can be read in the row.
    (key.kind === "bytes" || key.text.length > 24) && [h("h3", null, "Key"), whole(key, "Key")],
    h("h3", null, "Value ",
      h("small", null, `${value.kind === "null" ? "" : `${kindOf(value)}, `}${bytes(value.bytes?.length ?? 0)}`)),
        whole(value, "Value"),
    headers.length > 0 && [h("h3", null, "Headers"), h("dl", { class: "headers" }, headers.map((header) =>
      h("div", null, h("dt", null, header.name), h("dd", null, brief(header.value)))))],
    h("p", { class: "dim" },
      `Partition ${one.partition}, offset ${exact(Number(one.position) - 1)}. Stored ${clock(one.appended)}`,
      timestamp && timestamp !== one.appended && `, the producer's time is ${clock(timestamp)}`, "."),
    h("p", { class: "actions" }, button("Copy value", () => copy((value.typed ?? value).text)),
      button("Copy as client code", () => clientCode(topic, one)),
      mayTopic("write", topic) && button("Produce again", () => produce(topic, partitions, one))));
}

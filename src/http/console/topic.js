// One topic: its messages, partitions and consumers.

import * as api from "./api.js";
import { clientCode } from "./client-code.js";
import { trimTopic } from "./deletions.js";
import { h } from "./dom.js";
import { bytes, exact, rate } from "./format.js";
import { caveats, figure, total } from "./marks.js";
import { messages } from "./messages.js";
import { address, button, dim, facts, isPlain, link, note, status, table, title, topicPath } from "./parts.js";
import { produce } from "./produce.js";
import { mayTopic } from "./permissions.js";
import { Samples } from "./series.js";
import { alterTopic, dropTopic } from "./topic-forms.js";
import { health, kept, messageCount } from "./topics.js";

/** What was last seen of each topic, so that its tabs open at once. */
const known = new Map();

const TABS = { messages: "Messages", partitions: "Partitions", consumers: "Consumers" };

export function topic(view) {
  const [, namespace, database, name, tab = "messages"] = view.path;
  const which = { namespace, database, name };
  const key = topicPath(which).join("/");
  if (!known.has(key)) known.set(key, { samples: new Samples() });
  const state = known.get(key);
  const refresh = async () => {
    state.info = await api.topic(which, view.signal);
    state.samples.add(new Map(state.info.each.map((one) => [one.partition, one])));
  };
  // Leaves the list of messages, which would still show the deleted ones.
  const trimmed = () => (tab === "messages" ? location.assign(address(topicPath(which, "partitions"))) : refresh());
  view.every(tab === "messages" ? 5000 : 3000, refresh);
  const inside = tab === "messages" ? messages(view, which, state) : { partitions, consumers }[tab];
  return () => {
    const { info } = state;
    return [
      h("nav", { class: "crumbs", "aria-label": "Path" }, link(["topics"], "Topics"),
        !isPlain(which) && dim(`${namespace}.${database}`)),
      h("div", { class: "head" }, title(name, " ", h("small", null, summary(which))),
        info && button("Client code", () => clientCode(which)),
        info && mayTopic("alter_configs", which) && button("Settings", () => alterTopic(which, info, refresh)),
        info && mayTopic("delete", which) && button("Delete messages", () => trimTopic(which, state, trimmed)),
        info && mayTopic("delete", which) && button("Drop", () => dropTopic(which)),
        info && mayTopic("write", which) && button("Produce", () => produce(which, info.partitions),
          { class: "primary", "data-new": true })),
      caveats(info),
      info && overall(state),
      h("nav", { class: "tabs", "aria-label": "Parts of the topic" }, Object.entries(TABS).map(([one, title]) =>
        h("a", { href: address(topicPath(which, one)), "aria-current": one === tab && "page" }, title))),
      info && inside && h("section", { key: tab, "aria-label": TABS[tab] }, inside(view, which, state)),
    ];
  };
}

function summary(which) {
  const found = api.last.topics?.find((one) => topicPath(one).join() === topicPath(which).join());
  return found && health(found);
}

const held = (one) => (one.last === undefined ? null : Number(one.last) - Number(one.first) + 1);

function overall({ info, samples }) {
  const sum = (pick) => total(info.each.map(pick));
  const grown = sum((one) => samples.rate(one.partition, (then) => then.last));
  return facts(["Messages", messageCount(info, sum(held))],
    ["Written", grown.isPartial && !grown.value ? "–" : [figure(grown, rate), "/s"]],
    ["Size", figure(sum((one) => one.bytes), bytes)], ["Partitions", info.partitions],
    ["Retention", [kept(info), info.retain_bytes && `, at most ${bytes(info.retain_bytes)} each`]],
    ["Message size limit", bytes(info.max_bytes)]);
}

function partitions(view, which, { info, samples }) {
  const several = info.each.some((one) => one.replicas);
  const copies = (one) => (one.replicas ?? [])
    .map((name) => [" ", one.in_sync?.includes(name) ? name : status("warning", `${name} is behind`)]);
  const columns = [
    { title: "Partition", by: (one) => one.partition,
      cell: (one) => h("a", { href: address(topicPath(which, "messages"), { partition: one.partition }) },
        String(one.partition)) },
    several && { title: "Leader", class: "names", by: (one) => one.leader_name ?? "",
      cell: (one) => one.leader_name ?? (one.leader ? one.leader.slice(0, 8) : status("critical", "none")) },
    several && { title: "Replicas", class: "wide names", cell: copies },
    { title: "First offset", class: "num wide", by: (one) => Number(one.first),
      cell: (one) => (held(one) ? exact(Number(one.first) - 1) : "–") },
    { title: "Last offset", class: "num", by: (one) => Number(one.last),
      cell: (one) => (held(one) ? exact(Number(one.last) - 1) : "–") },
    { title: "Messages/s", class: "num wide", by: (one) => samples.rate(one.partition, (then) => then.last),
      cell: (one) => rate(samples.rate(one.partition, (then) => then.last)) },
    { title: "Size", class: "num", by: (one) => Number(one.bytes), cell: (one) => bytes(one.bytes) },
  ].filter(Boolean);
  return table(view,
    { name: "partitions", label: "Partitions", columns, rows: info.each, key: (one) => one.partition });
}

function consumers(view, which, { info }) {
  const names = new Set(info.each.flatMap((one) => Object.keys(one.consumers ?? {})));
  const all = [...names].map((name) => [name, total(info.each.map((one) => one.consumers?.[name]?.lag))]);
  if (!all.length) {
    return note(info.each.every((one) => one.consumers) ? "No group has committed in this topic yet."
      : "Its consumers are not known, because a leader does not respond.");
  }
  const columns = [
    { title: "Consumer", by: ([name]) => name,
      cell: ([name]) => (name.startsWith("kafka:")
        ? link(["groups", name.slice(6)], name.slice(6))
        : [name, h("small", null, " TessariQL reader")]) },
    { title: "Lag", class: "num", by: ([, lag]) => lag.value, cell: ([, lag]) => figure(lag) },
  ];
  return table(view,
    { name: "consumers", label: "Consumers", columns, rows: all, key: ([name]) => name, sort: -2 });
}

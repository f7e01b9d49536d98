// One consumer group: who reads what, and how far behind.

import * as api from "./api.js";
import { chart, sparkline } from "./chart.js";
import { dropGroup, dropOffsets } from "./deletions.js";
import { h } from "./dom.js";
import { count, exact, plural } from "./format.js";
import { groupState, oldestUnread } from "./groups.js";
import { backlog, caveats, certain, lagOf, total } from "./marks.js";
import {
  address, button, dim, facts, clientName, link, note, ownName, table, title, topicLabel, topicPath,
} from "./parts.js";
import { reset } from "./reset.js";
import { mayDeleteGroups, mayReset } from "./permissions.js";
import { Samples, sparkPoints } from "./series.js";

const known = new Map();

const place = (topic, partition) => `${topicPath(topic).join("/")}/${partition}`;

export function group(view) {
  const [, name] = view.path;
  const which = { name, namespace: view.query.in };
  const key = `${which.namespace ?? ""}/${name}`;
  if (!known.has(key)) known.set(key, { lags: new Samples() });
  const state = known.get(key);
  const refresh = async () => {
    state.info = await api.group(which, view.signal);
    const lags = state.info.topics.flatMap((topic) =>
      topic.each.map((one) => [place(topic, one.partition), one.lag]));
    state.lags.add(new Map([["all", certain(total(lags.map(([, lag]) => lag)))], ...lags]));
  };
  view.every(3000, refresh);
  return () => {
    const { info, lags } = state;
    return [
      h("nav", { class: "crumbs", "aria-label": "Path" }, link(["groups"], "Groups"),
        which.namespace && dim(which.namespace)),
      h("div", { class: "head" }, title(name),
        info?.topics.some((topic) => mayReset(topic)) &&
          button("Reset offsets", () => reset(which, info, refresh)),
        info?.topics.length > 0 && mayDeleteGroups() &&
          button("Delete offsets", () => dropOffsets(which, info, refresh)),
        info && mayDeleteGroups() && button("Delete group", () => dropGroup(which, info))),
      caveats(info),
      info && overall(view, info, lags),
      info && info.topics.map((topic) => partitions(view, topic, info, lags)),
      info && !info.topics.length && note(info.members.length
        ? "The topics to which its members subscribe do not exist. Compare the names."
        : "It has no committed offsets."),
      info && members(view, info.members),
    ];
  };
}

function overall(view, info, lags) {
  const rows = info.topics.flatMap((topic) => topic.each);
  const lag = total(rows.map((one) => one.lag));
  const oldest = rows.map((one) => one.behind_since).filter(Boolean).sort()[0];
  return h("div", { class: "beside" },
    facts(["State", groupState({ state: info.state, lag: lag.value })], ["Lag", backlog(lag)],
      ["Oldest unread", oldestUnread(oldest)], ["Members", count(info.members.length)], ["Protocol", info.type],
      info.protocol && ["Assignment", info.protocol]),
    chart(view, { title: "Lag", points: sparkPoints(lags, "all"),
      format: (value) => (value === null ? "–" : plural(value, "message")), floor: 10,
      note: "since this page is open" }));
}

/** The member that reads a partition. Members may name a topic without its database. */
const reader = (members, topic, partition) => members.find((member) => member.assigned.some((one) =>
  (one.topic === topic.name || one.topic === clientName(topic)) &&
    one.partitions.includes(partition)));

function partitions(view, topic, info, lags) {
  const next = (one) => address(topicPath(topic, "messages"),
    { from: "offset", partition: one.partition, offset: one.position });
  const columns = [
    { title: "Partition", by: (one) => one.partition, cell: (one) => one.partition },
    { title: "Lag", class: "num", by: (one) => Number(one.lag ?? 0), cell: (one) => backlog(lagOf(one)) },
    { title: "Oldest unread", by: (one) => (one.behind_since ? -new Date(one.behind_since) : undefined),
      cell: (one) => oldestUnread(one.behind_since) },
    { title: "Lag over time", class: "wide", cell: (one) =>
      sparkline(sparkPoints(lags, place(topic, one.partition)), `Lag of partition ${one.partition} over time`) },
    { title: "Next offset", class: "num", by: (one) => Number(one.position ?? 0),
      cell: (one) => h("a", { href: next(one), title: "Show the next message" },
        one.position === undefined ? "no commit" : exact(one.position)) },
    { title: "Read by", class: "wide names", cell: (one) => {
      const member = reader(info.members, topic, one.partition);
      return member ? [member.client, " ", dim(member.host)]
        : dim("nobody");
    } },
  ];
  return h("section", { key: topicPath(topic).join(), "aria-label": topic.name },
    h("h2", null, link(topicPath(topic), topicLabel(topic))),
    table(view, { name: "partitions", label: `Partitions of ${topic.name}`, columns, rows: topic.each,
      key: (one) => one.partition }));
}

function members(view, all) {
  if (!all.length) return note("No consumer is running. If you expect one, check its group.id.");
  const columns = [
    { title: "Member", by: (one) => one.client,
      cell: (one) => [one.client, one.instance && h("small", null, ` ${one.instance}`)] },
    { title: "Host", by: (one) => one.host, cell: (one) => one.host },
    { title: "Assigned", class: "names", cell: (one) =>
      one.assigned.map(({ topic, partitions }) => `${ownName(topic)} ${partitions.join(", ")}`).join("; ") || "nothing" },
    { title: "Id", class: "wide names", cell: (one) => h("code", null, one.id) },
  ];
  return h("section", { "aria-label": "Members" }, h("h2", null, "Members"),
    table(view, { name: "members", label: "Members", columns, rows: all, key: (one) => one.id }));
}

// The list of consumer groups, those that are most behind first.

import * as api from "./api.js";
import { h } from "./dom.js";
import { ago, clock, count } from "./format.js";
import { backlog, caveats, certain, lagOf } from "./marks.js";
import { address, dim, empty, note, ownName, status, table, title } from "./parts.js";
import { Samples, sparkPoints } from "./series.js";
import { sparkline } from "./chart.js";
import { filter } from "./topics.js";

const lags = new Samples();

/** Namespaces may have groups of the same name. */
export const groupId = (group) => `${group.namespace ?? ""}/${group.name}`;

/** The age of the oldest unread message, and when it was written. Both change while a slow group reads on. */
export const oldestUnread = (written) =>
  written ? h("time", { datetime: written }, `${ago(written)} ago `, dim(clock(written, 0))) : dim("–");

/** `Stable` and `Empty` are Kafka's words. */
export function groupState({ state, lag }) {
  const waits = /Rebalance|Assigning|Reconciling/.test(state) || (state === "Empty" && lag > 0);
  return status(state === "Stable" ? "ok" : waits ? "warning" : "idle", state);
}

export const groupLink = (group) =>
  h("a", { href: address(["groups", group.name], { in: group.namespace }) }, group.name);

/** The topics of a group without their databases. */
export const shortNames = (topics = []) => topics.map(ownName).join(", ");

export function groups(view) {
  view.every(4000, async () => {
    const all = await api.groups(view.signal);
    lags.add(new Map(all.map((one) => [groupId(one), certain(lagOf(one))])));
  });
  const columns = [
    { title: "Group", by: (one) => one.name, cell: groupLink },
    { title: "Lag", class: "num", by: (one) => Number(one.lag ?? 0), cell: (one) => backlog(lagOf(one)) },
    { title: "Oldest unread", by: (one) => (one.behind_since ? -new Date(one.behind_since) : undefined),
      cell: (one) => oldestUnread(one.behind_since) },
    { title: "Lag over time", class: "wide",
      cell: (one) => sparkline(sparkPoints(lags, groupId(one)), `Lag of ${one.name} over time`) },
    { title: "State", by: (one) => one.state, cell: groupState },
    { title: "Protocol", class: "wide", by: (one) => one.type, cell: (one) => one.type },
    { title: "Members", class: "num wide", by: (one) => Number(one.members), cell: (one) => count(one.members) },
    { title: "Topics", class: "wide names", cell: (one) => shortNames(one.topics) },
  ];
  return () => {
    const all = api.last.groups;
    if (!all) return title("Groups");
    const wanted = (view.query.find ?? "").toLowerCase();
    const rows = all.filter((one) => [one.name, ...(one.topics ?? [])].join(" ").toLowerCase().includes(wanted));
    return [
      h("div", { class: "head" }, title("Groups ", h("small", null, count(all.length))),
        all.length > 0 && filter(view, "Filter groups")),
      caveats(all),
      rows.length
        ? table(view, { name: "groups", label: "Groups", columns, rows, key: groupId, sort: -2 })
        : all.length
          ? note(`No group or topic has “${view.query.find}” in its name.`)
          : empty("There are no consumer groups yet", h("p", null, "A group appears when its first consumer joins.")),
    ];
  };
}

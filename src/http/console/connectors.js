// Connectors: groups whose offsets `tessaridb connect` committed. One without members has stopped.

import * as api from "./api.js";
import { h } from "./dom.js";
import { clock, count } from "./format.js";
import { groupId, groupLink, groupState, oldestUnread, shortNames } from "./groups.js";
import { backlog, caveats, lagOf } from "./marks.js";
import { empty, note, status, table, title } from "./parts.js";

/** Connectors whose hosts are looked up. The list of groups does not name their members. */
const MOST = 100;
const AT_ONCE = 4;

const PAUSES = { handler: "its handler accepts no records", registry: "waits for the Schema Registry",
  record: "can't finish a record" };

const state = (one) => [
  one.members === 0 ? status(one.lag > 0 || one.lag_incomplete ? "warning" : "idle", "Stopped")
    : one.paused_since ? h("div", null, status("warning", `Paused since ${clock(one.paused_since, 0)}`))
      : groupState(one),
  one.paused_by && h("div", { class: "dim" }, PAUSES[one.paused_by]),
  one.last_dead_letter && h("div", null, status("warning", `Dead letter at ${clock(one.last_dead_letter, 0)}`)),
];

export function connectors(view) {
  let found = null;
  view.every(5000, async () => {
    const all = (await api.groups(view.signal)).filter((one) => one.connector).map((one) => ({ ...one, hosts: [] }));
    const left = all.filter((one) => one.members > 0).slice(0, MOST);
    await Promise.all(Array.from({ length: AT_ONCE }, async () => {
      for (let one; (one = left.shift());) {
        // A group may end in between.
        const info = await api.group(one, view.signal).catch(() => null);
        one.hosts = [...new Set(info?.members.map((member) => member.host))];
      }
    }));
    found = all;
  });
  const columns = [
    { title: "Connector", by: (one) => one.name, cell: groupLink },
    { title: "State", by: (one) => one.state, cell: state },
    { title: "Lag", class: "num", by: (one) => Number(one.lag ?? 0), cell: (one) => backlog(lagOf(one)) },
    { title: "Oldest unread", cell: (one) => oldestUnread(one.behind_since) },
    { title: "Topics", class: "wide names", cell: (one) => shortNames(one.topics) },
    { title: "Runs on", class: "wide names", cell: (one) => one.hosts.join(", ") },
  ];
  return () => [
    title("Connectors ", found?.length > 0 && h("small", null, count(found.length))),
    caveats(found),
    found === null && note("Looking at the groups…"),
    found?.length > 0 &&
      table(view, { name: "connectors", label: "Connectors", columns, rows: found, key: groupId }),
    found?.length === 0 && empty("There are no connectors yet",
      h("p", null, "A connector hands each record of a topic to your own code: a command, or an HTTP endpoint."),
      h("pre", { class: "statement" }, "tessaridb connect run connector.toml"),
      h("p", { class: "dim" }, "docs/connect/connect.md begins with an example.")),
  ];
}

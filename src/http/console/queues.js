// Queues: Kafka's share groups, and the message groups of TessariQL and Redis clients.

import * as api from "./api.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { oldestUnread } from "./groups.js";
import { backlog, caveats, total } from "./marks.js";
import { clientName, empty, link, note, status, table, title, topicPath } from "./parts.js";
import { topicNamed } from "./tessariql.js";
import { filter } from "./topics.js";

const queueId = (one) => [one.type, one.topic, one.partition, one.name].join("/");

const topicLink = (full, text) => link(topicPath(topicNamed(full)), text);

const stream = (one) => clientName(topicNamed(one.topic)) + (one.partition === undefined ? "" : `/${one.partition}`);

const number = (value) => backlog(total([value]));

function deadLetters(one) {
  if (one.unwritten_dead_letters) return status("warning", `${count(one.unwritten_dead_letters)} not written`);
  return one.dead_letter_to ? topicLink(one.dead_letter_to, count(one.dead_letters)) : number(one.dead_letters);
}

export function queues(view) {
  view.every(4000, () => api.queues(view.signal));
  const field = (name) => (one) => Number(one[name] ?? 0);
  const columns = [
    { title: "Queue", class: "names", by: (one) => one.name, cell: (one) => [one.name,
      one.lapsed > 0 && h("div", null, status("warning", `${count(one.lapsed)} deleted unfinished`))] },
    { title: "Waiting", class: "num", by: field("waiting"), cell: (one) => number(one.waiting) },
    { title: "Held", class: "num", by: field("held"), cell: (one) => number(one.held) },
    { title: "Oldest", class: "wide", cell: (one) => oldestUnread(one.behind_since) },
    { title: "Dead letters", class: "num", by: field("dead_letters"), cell: deadLetters },
    { title: "Topic", class: "wide names", by: (one) => one.topic, cell: (one) => topicLink(one.topic, stream(one)) },
    { title: "Type", class: "wide", by: (one) => one.type, cell: (one) => `${one.type} group` },
  ];
  return () => {
    const all = api.last.queues, wanted = (view.query.find ?? "").toLowerCase();
    const rows = all?.filter((one) => `${one.name} ${stream(one)}`.toLowerCase().includes(wanted));
    return [
      h("div", { class: "head" }, title("Queues ", all?.length > 0 && h("small", null, count(all.length))),
        all?.length > 0 && filter(view, "Filter queues")),
      caveats(all),
      rows?.length > 0 ? table(view, { name: "queues", label: "Queues", columns, rows, key: queueId, sort: -2 })
        : all?.length > 0 && note("No queue matches."),
      all?.length === 0 && empty("There are no queues yet",
        h("p", null, "The workers of a queue share partitions, and acknowledge each record individually."),
        h("pre", { class: "statement" }, "DEFINE GROUP 'workers' ON TOPIC jobs ACK DEADLINE 30s"),
        h("p", { class: "dim" }, "docs/use/queues.md has examples for Kafka and Redis clients, too.")),
    ];
  };
}

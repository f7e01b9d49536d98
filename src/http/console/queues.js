// Queues: Kafka's share groups, and the message groups of TessariQL and Redis clients.

import * as api from "./api.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { lagged, oldestUnread } from "./groups.js";
import { address, empty, ownName, status, table, title } from "./parts.js";

const queueId = (one) => [one.type, one.topic, one.partition, one.name].join("/");

const topicLink = (name, text) => h("a", { href: address(["topics", ...name.split(".", 2), ownName(name)]) }, text);

const stream = (one) => ownName(one.topic) + (one.partition === undefined ? "" : `/${one.partition}`);

function deadLetters(one) {
  if (one.unwritten_dead_letters) return status("warning", `${count(one.unwritten_dead_letters)} not written`);
  return one.dead_letter_to ? topicLink(one.dead_letter_to, count(one.dead_letters)) : lagged(one.dead_letters);
}

export function queues(view) {
  view.every(4000, () => api.queues(view.signal));
  const number = (field) => (one) => Number(one[field] ?? 0);
  const columns = [
    { title: "Queue", by: (one) => one.name, cell: (one) => one.name },
    { title: "Waiting", class: "num", by: number("waiting"), cell: (one) => lagged(one.waiting) },
    { title: "Held", class: "num", by: number("held"), cell: (one) => lagged(one.held) },
    { title: "Oldest", class: "wide", cell: (one) => oldestUnread(one.behind_since) },
    { title: "Dead letters", class: "num", by: number("dead_letters"), cell: deadLetters },
    { title: "Topic", class: "wide names", by: (one) => one.topic, cell: (one) => topicLink(one.topic, stream(one)) },
    { title: "Type", class: "wide", by: (one) => one.type, cell: (one) => `${one.type} group` },
  ];
  return () => {
    const rows = api.last.queues;
    const leftOut = rows?.find((one) => one.queues_left_out)?.queues_left_out;
    return [
      title("Queues ", rows?.length > 0 && h("small", null, count(rows.length))),
      rows?.length > 0 && table(view, { name: "queues", label: "Queues", columns, rows, key: queueId, sort: -2 }),
      leftOut && h("p", { class: "dim" }, `This list leaves out ${count(leftOut)} more.`),
      rows?.length === 0 && empty("There are no queues yet",
        h("p", null, "The workers of a queue share partitions, and acknowledge each record individually."),
        h("pre", { class: "statement" }, "DEFINE GROUP 'workers' ON TOPIC jobs ACK DEADLINE 30s"),
        h("p", { class: "dim" }, "docs/use/queues.md has examples for Kafka and Redis clients, too.")),
    ];
  };
}

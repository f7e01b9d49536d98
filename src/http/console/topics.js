// The list of topics.

import * as api from "./api.js";
import { h } from "./dom.js";
import { bytes, count, duration, rate } from "./format.js";
import { caveats, figure, total } from "./marks.js";
import { button, empty, clientName, link, note, status, table, title, topicLabel, topicPath } from "./parts.js";
import { mayDeclare } from "./permissions.js";
import { Samples } from "./series.js";
import { declareTopic } from "./topic-forms.js";

/** Of the messages ever written. Only the last rate is shown. */
const seen = new Samples(10_000);
const id = (topic) => topicPath(topic).join("/");

export function topics(view) {
  view.every(4000, async () => {
    const all = await api.topics(view.signal);
    seen.add(new Map(all.map((one) => [id(one), one.written])));
  });
  const grows = (one) => seen.rate(id(one));
  const columns = [
    { title: "Topic", by: (one) => clientName(one),
      cell: (one) => [link(topicPath(one), topicLabel(one)), health(one)] },
    { title: "Messages/s", class: "num", by: grows, cell: (one) => rate(grows(one)) },
    { title: "Messages", class: "num wide", by: (one) => Number(one.messages),
      cell: (one) => messageCount(one, total([one.messages])) },
    { title: "Size", class: "num", by: (one) => Number(one.bytes), cell: (one) => figure(total([one.bytes]), bytes) },
    { title: "Partitions", class: "num wide", by: (one) => one.partitions, cell: (one) => count(one.partitions) },
    { title: "Replicas", class: "num wide", by: (one) => one.replication, cell: (one) => one.replication ?? "–" },
    { title: "Retention", class: "wide", cell: (one) =>
      [kept(one), one.retain_bytes && `, ${bytes(one.retain_bytes)} each`] },
  ];
  return () => {
    const all = api.last.topics;
    if (!all) return title("Topics");
    const wanted = (view.query.find ?? "").toLowerCase();
    const rows = all.filter((one) => clientName(one).toLowerCase().includes(wanted));
    return [
      h("div", { class: "head" }, title("Topics ", h("small", null, count(all.length))),
        all.length > 0 && filter(view, "Filter topics"),
        mayDeclare() && button("New topic", () => declareTopic(all), { class: "primary", "data-new": true })),
      caveats(all),
      rows.length
        ? table(view, { name: "topics", label: "Topics", columns, rows, key: id })
        : all.length
          ? note(`No topic has “${view.query.find}” in its name.`)
          : empty("There are no topics yet", h("p", null,
            mayDeclare() ? "Declare one, and Kafka clients can write to it." : "None that you may see.")),
    ];
  };
}

/** The field that filters the rows of a view. It stays in the address. */
export const filter = (view, label) => h("input", {
  type: "search", "data-filter": true, "aria-label": label, placeholder: label, spellcheck: "false",
  value: view.query.find ?? "",
  oninput: (event) => view.change({ find: event.target.value }),
});

/** Which messages a topic keeps, and for how long. */
export const kept = ({ compact, retain }) =>
  (compact ? `newest of each key${retain ? `, ${duration(retain)}` : ""}` : duration(retain));

/** The store counts offsets. Compaction may have removed the messages of some. */
export const messageCount = ({ compact }, offsets) =>
  (compact && offsets.isPartial ? figure(total([null])) : [compact && offsets.value > 0 && "≤ ", figure(offsets)]);

export function health(topic) {
  if (topic.leaderless) return status("critical", `${count(topic.leaderless)} without a leader`);
  return topic.under_replicated > 0 && status("warning", `${count(topic.under_replicated)} under-replicated`);
}

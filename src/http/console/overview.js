// The overview: what needs attention, what the store does right now, and which member holds what.

import * as api from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { bytes, clock, count, duration, milliseconds, plural, rate, seconds } from "./format.js";
import { groupId, groupLink, oldestUnread, shortNames } from "./groups.js";
import { health, problemList } from "./health.js";
import { loadTables } from "./load.js";
import { backlog, caveats, lagOf } from "./marks.js";
import { dim, empty, facts, link, note, ownKafkaAddress, status, table, title } from "./parts.js";
import { memberId, memberState, placement } from "./placement.js";
import { Samples, appendSeconds, memberRates } from "./series.js";

/** Kept while the page is open, so that charts go on where they were. */
const loads = new Samples();
/** Topics and groups that are shown. Their own lists have them all. */
const [DRAWN, GROUPS] = [8, 5];
/** An answer that takes longer leaves the last one marked as old. */
const SLOW = 5000;

/** The last answer to a question that only leaders can answer. Without a majority, it stays. */
class Answer {
  value = [];
  /** When it arrived, and since when the page waits for a newer one. */
  #read = null;
  #requested = null;

  async refresh(ask, signal) {
    this.#requested ??= Date.now();
    try {
      this.value = await ask();
      this.#read = Date.now();
      this.#requested = null;
    } catch {
      // Other requests report that the member does not answer. A topic may be dropped between two requests.
      if (signal.aborted) this.#requested = null;
    }
  }

  /** What to write beside an old answer. */
  get age() {
    if (!this.#requested || Date.now() - this.#requested < SLOW) return null;
    return this.#read ? `as of ${clock(this.#read, 0)}` : "not known yet";
  }
}

const topics = new Answer(), groups = new Answer();

/** Broken topics first, then the largest. */
const mostInteresting = (topics) => [...topics].sort((a, b) =>
  (b.leaderless - a.leaderless) || (b.under_replicated - a.under_replicated) ||
    Number(b.bytes) - Number(a.bytes)).slice(0, DRAWN);

const loadsOf = (members) => new Map(members.filter((one) => one.load).map((one) => [memberId(one), one.load]));

/** Adds the samples that the member took while this view was not shown. */
async function loadHistory(signal) {
  const history = await api.history(signal).catch(() => []);
  const now = Date.now(), last = loads.all.at(-1)?.time ?? 0;
  for (const { age, members } of history) {
    const time = now - milliseconds(age);
    if (time > last) loads.add(loadsOf(members), time);
  }
}

export function overview(view) {
  let hidden = false;
  view.every(2000, async () => {
    if (hidden) return;
    try {
      const [{ members }] = await Promise.all([api.node(view.signal), loads.isOutdated && loadHistory(view.signal)]);
      loads.add(loadsOf(members));
    } catch (error) {
      if (error.status !== 403) throw error;
      hidden = true;
    }
  }, 5000);
  view.every(10_000, () => topics.refresh(async () => {
    const drawn = mostInteresting(await api.topics(view.signal));
    // Their names can be shown before it is known where their copies are.
    if (!topics.value.length) topics.value = drawn.map((one) => ({ ...one, each: [] }));
    view.draw();
    return api.severalTopics(drawn, view.signal);
  }, view.signal));
  view.every(10_000, () => groups.refresh(() => api.groups(view.signal), view.signal));
  return () => [
    title("Overview"),
    problemList(),
    health.backupLag && h("p", { class: "dim" }, `Last backup: ${duration(health.backupLag)} ago`),
    hidden
      ? note("Members and their load are shown to users of the whole store.")
      : api.last.node && [charts(view), members(view)],
    loadTables(view),
    groups.value.length > 0 && furthestBehind(view),
    api.last.topics?.length === 0 && firstTopic(),
  ];
}

function charts(view) {
  const { members } = api.last.node;
  const wanted = view.query.member;
  const samples = new Samples();
  samples.all = loads.all.map(({ time, values }) =>
    ({ time, values: new Map([...values].filter(([name]) => !wanted || name === wanted)) }));
  const latency = appendSeconds(samples);
  const disks = members.filter((one) => one.load?.disk_size && (!wanted || memberId(one) === wanted));
  const least = disks.reduce((a, b) => (!a || b.load.disk_free < a.load.disk_free ? b : a), null);
  const perSecond = (value) => (value === null ? "–" : `${bytes(value)}/s`);
  const records = memberRates(samples, "appended_records").at(-1)?.value;
  return h("section", { class: "charts", "aria-label": wanted ? `Load of ${wanted}` : "Load of all members" },
    chart(view, { title: "In", points: memberRates(samples, "received_bytes"), format: perSecond, floor: 1000,
      note: wanted }),
    chart(view, { title: "Out", points: memberRates(samples, "sent_bytes"), format: perSecond, floor: 1000,
      note: wanted }),
    chart(view, { title: "Append latency", points: latency, format: seconds, floor: 0.001,
      note: records ? `${rate(records)} records/s` : "" }),
    h("figure", { class: "chart disks" },
      h("figcaption", null, h("span", { class: "title" }, "Free disk"), h("strong", null, bytes(least?.load.disk_free)),
        h("small", null, least && disks.length > 1 && `least: ${least.name}`)),
      h("ul", null, disks.map((one) => {
        const used = 1 - one.load.disk_free / one.load.disk_size;
        const full = one.load.disk_free < 2 * one.load.disk_headroom || used > 0.95;
        const level = full ? "critical" : used > 0.85 ? "warning" : "";
        return h("li", { key: memberId(one) }, h("span", { title: one.name }, one.name ?? one.at ?? "this node"),
          h("span", { class: `gauge ${level}` }, h("span", { style: { width: `${100 * used}%` } })),
          dim(`${Math.round(used * 100)} % used`));
      }))));
}

const age = (answer) => answer.age && status("warning", answer.age);

/** The copies that are on their way to other members. */
const moves = (all) => all?.ranges > 0 && h("p", { role: "status" },
  `Moving ${plural(all.ranges, "range")} to other members: ${bytes(all.bytes_left)} of ${bytes(all.bytes)} left`,
  all.paused ? ", paused." : all.time_left ? `, about ${duration(all.time_left)}.` : ".");

function members(view) {
  const { members } = api.last.node;
  const chosen = members.find((one) => memberId(one) === view.query.member);
  const drawn = topics.value;
  return h("section", { "aria-labelledby": "members", class: topics.age && "old" },
    h("h2", { id: "members" }, "Members ", h("small", null, "and the partitions they hold ", age(topics))),
    caveats(api.last.topics), moves(api.last.node.moves),
    chosen && details(chosen),
    placement(view, members, drawn, loads),
    members.length === 1 &&
      note("This store has one node. With three members, each has a replica, and the others take over if one fails."),
    (api.last.topics?.length ?? 0) > drawn.length && drawn.length > 0 &&
      h("p", null, link(["topics"], `All ${count(api.last.topics.length)} topics`)));
}

/** Not a problem by itself: a group may be slow on purpose. */
function furthestBehind(view) {
  const all = groups.value, lag = (one) => Number(one.lag ?? 0);
  const rows = [...all].sort((a, b) => lag(b) - lag(a) || a.name.localeCompare(b.name)).slice(0, GROUPS);
  const columns = [
    { title: "Group", cell: groupLink },
    { title: "Lag", class: "num", cell: (one) => backlog(lagOf(one)) },
    { title: "Oldest unread", cell: (one) => oldestUnread(one.behind_since) },
    { title: "Topics", class: "wide names", cell: (one) => shortNames(one.topics) },
  ];
  return h("section", { "aria-labelledby": "groups", class: groups.age && "old" },
    h("h2", { id: "groups" }, "Groups ", h("small", null, "furthest behind first ", age(groups))),
    table(view, { name: "groups", label: "Groups", columns, rows, key: groupId }),
    all.length > rows.length && h("p", null, link(["groups"], `All ${count(all.length)} groups`)));
}

/** A store of one node has no addresses in its catalog. */
const isOwn = (member) => member.node === api.last.node.node;

const details = (one) => h("section", { class: "panel", "aria-label": `Member ${memberId(one)}` },
  h("h3", null, one.name ?? one.at ?? "this node", " ", status(...memberState(one)),
    h("a", { class: "close", href: "#/overview" }, "Close")),
  one.why && h("p", null, one.why),
  facts(["Kafka clients", one.kafka_at ?? ((isOwn(one) && ownKafkaAddress()) || "no address")],
    ["HTTP", one.http_at ?? one.clients_at ?? (isOwn(one) ? location.host : "–")],
    ["Other members", one.at ?? "–"], ["Leads", plural(one.leading ?? 0, "range")],
    one.rack && ["Rack", one.rack],
    one.replicas !== undefined && ["Stores", `${bytes(one.bytes)} in ${plural(one.replicas, "range")}`],
    ["Lag", plural(one.lag ?? 0, "log entry", "log entries")],
    ["Roles", (one.roles ?? []).join(", ") || "none"], one.load && ["Memory", bytes(one.load.memory)],
    one.load && ["Free disk", `${bytes(one.load.disk_free)} of ${bytes(one.load.disk_size)}`],
    one.load && ["Scrubber", `${one.load.scrub_percent} % of a round, ${plural(one.load.scrub_rounds, "round")} done`],
    one.load && ["Segments", `${count(one.load.damaged_segments)} damaged, ${count(one.load.repaired_segments)} repaired`],
    one.load && ["Uptime", duration(one.load.uptime)],
    one.load && ["Version", one.load.version], ["Broker id", one.broker], ["Node id", h("code", null, one.node)]));

const firstTopic = () => empty("There are no topics yet",
  h("p", null, "Kafka clients and TessariQL write to topics."),
  h("p", null, link(["topics"], "Declare the first one")));

// The drawing of the members: a column for each, with a tile for every partition copy that it holds. A partition has
// the same place in each column, so that one sees who leads it.

import { h } from "./dom.js";
import { bytes, count } from "./format.js";
import { address, link, status, topicLabel, topicPath } from "./parts.js";

/** The most tiles that are drawn of a topic. */
const MOST = 64;
const phone = matchMedia("(max-width: 760px)");
/** Tiles in a row. Fewer on a phone, so that they stay large enough to see. */
const across = () => (phone.matches ? 6 : 16);
const SIZE = 8;

/** The state of a member, in a colour and a few words. */
export function memberState(one) {
  if (one.alive === false && one.state !== "unreachable") {
    return [one.state === "joining" ? "warning" : "critical", `${one.state}, unreachable`];
  }
  const level = { voting: "ok", following: "ok", unreachable: "critical" }[one.state] ?? "warning";
  const words = { "catching up": `catching up, ${bytes(one.bytes_left)} left` };
  return [one.lag > 1000 && level === "ok" ? "warning" : level, words[one.state] ?? one.state];
}

/** What a member is called in samples and among the copies of a partition. */
export const memberId = (one) => one.name ?? one.node;

export function placement(view, members, topics, loads) {
  const wanted = view.query.member;
  const head = (one) => {
    const [level, text] = memberState(one);
    const id = memberId(one), written = loads.rate(id, (load) => load.appended_bytes);
    const work = level === "ok" && written !== undefined ? `${bytes(written)}/s appended` : " ";
    return h("th", { key: id, scope: "col", class: wanted === id ? "chosen" : null },
      h("a", { href: address(["overview"], { member: wanted === id ? null : id }) },
        one.name ?? one.at ?? "this node"),
      status(level, text),
      h("small", null, one.lag > 1000 ? `${count(one.lag)} entries behind` : work));
  };
  const row = (topic) => h("tr", { key: topicPath(topic).join() },
    h("th", { scope: "row" }, link(topicPath(topic, "partitions"), topicLabel(topic)),
      topic.leaderless > 0 && status("critical", `${count(topic.leaderless)} without a leader`),
      topic.each.length > MOST && h("small", null, `the first ${MOST} of ${count(topic.each.length)} partitions`)),
    members.map((one) => h("td", { key: memberId(one) }, tiles(topic, one))));
  return h("div", { class: "scroll", role: "region", "aria-label": "Members", tabindex: "0" },
    h("table", { class: "placement" },
      h("thead", null, h("tr", null, h("td", null, legend()), members.map(head))),
      h("tbody", null, topics.map(row))));
}

const tile = (at) => {
  const [x, y] = [(at % across()) * SIZE, Math.floor(at / across()) * SIZE];
  return `M${x} ${y}h${SIZE - 1.5}v${SIZE - 1.5}h-${SIZE - 1.5}z`;
};

function tiles(topic, member) {
  if (!topic.each.length) return null;
  const kinds = { leads: [], follows: [], behind: [] };
  for (const one of topic.each.slice(0, MOST)) {
    // A store of one node does not say where the copies are.
    if (!one.replicas || (one.leader && one.leader === member.node)) kinds.leads.push(one.partition);
    else if (!one.replicas.includes(memberId(member))) continue;
    else if (one.in_sync.includes(memberId(member))) kinds.follows.push(one.partition);
    else kinds.behind.push(one.partition);
  }
  const shown = Math.min(topic.each.length, MOST);
  const words = Object.entries(kinds).filter(([, all]) => all.length).map(([kind, all]) =>
    `${kind === "behind" ? "is behind in" : kind} ${all.join(", ")}`);
  const label = `${member.name ?? member.at ?? "this node"} ${words.join("; ") || "has no replica"}`;
  const viewBox = `0 0 ${across() * SIZE} ${Math.ceil(shown / across()) * SIZE}`;
  return h("svg", { viewBox, role: "img", "aria-label": label }, h("title", null, label),
    Object.entries(kinds).map(([kind, all]) => h("path", { class: kind, d: all.map(tile).join("") })));
}

const LEGEND = { leads: "leads", follows: "has a replica", behind: "behind or unreachable" };
const legend = () => h("span", { class: "legend" }, Object.entries(LEGEND).map(([kind, text]) => h("span", null,
  h("svg", { viewBox: "0 0 7 7", "aria-hidden": "true" }, h("path", { class: kind, d: tile(0) })), text)));

// The table of a topic's messages. A row opens to the whole message, and a gap to the messages that it stands for.

import { clientCode } from "./client-code.js";
import { h } from "./dom.js";
import { gapSize, isGap } from "./feed.js";
import { bytes, clock, exact, isToday, plural } from "./format.js";
import { button, copy, dim } from "./parts.js";
import { mayTopic } from "./permissions.js";
import { produce } from "./produce.js";
import { brief, headerList, kindOf, whole, withKey } from "./record.js";
import { printed, sizeOf } from "./value.js";

/** @typedef {import("./feed.js").Gap} Gap */
/** @typedef {import("./value.js").Value & { typed?: import("./value.js").Value }} Part */
/** @typedef {{ namespace: string, database: string, name: string }} Topic */
/**
 * @typedef {object} Row
 * @property {string} id
 * @property {number} partition
 * @property {number} position
 * @property {string} appended
 * @property {string} [timestamp]
 * @property {Part} key
 * @property {Part} value
 * @property {{ name: string, value: Part }[]} headers
 * @property {boolean} [isTooLarge]
 */

const TOO_LARGE = "too large to show; a Kafka client can read it";

/**
 * @param {import("./view.js").View} view
 * @param {Topic} topic
 * @param {{ partitions: number, compact: unknown, by: unknown }} info What INFO FOR TOPIC says.
 * @param {{ rows: (Row | Gap)[], opened: Set<string>, busy: unknown }} seen
 * @param {{ isSearch: boolean, openGap: (gap: Gap) => void }} reader
 */
export function messageTable(view, topic, info, seen, { isSearch, openGap }) {
  // A phone has room for the time, the key and the value.
  const wide = !matchMedia("(max-width: 760px)").matches, several = wide && info.partitions > 1;
  const titles = ["Time", ...several ? ["Partition"] : [], ...wide ? ["Offset"] : [], "Key", "Value"];

  /** @param {Gap} gap */
  const gapRow = (gap) => {
    const text = isSearch ? "More messages may match here. "
      : `${info.compact ? "Up to " : ""}${plural(gapSize(gap), "message")} not shown here. `;
    return h("tr", { key: `gap ${gap.after} ${gap.until}`, class: "gap" }, h("td", { colspan: titles.length },
      gap.after && text, button(gap.after ? "Show" : "Older", () => openGap(gap), { disabled: Boolean(seen.busy) })));
  };

  /** @param {Row} one */
  const messageRows = (one) => {
    const isOpen = seen.opened.has(one.id);
    const flip = () => {
      if (!seen.opened.delete(one.id)) seen.opened.add(one.id);
      view.draw();
    };
    /** @param {{ target: Element }} event */
    const onclick = ({ target }) => target.closest("a, button") || String(getSelection()) || flip();
    return [
      h("tr", { key: one.id, class: isOpen ? "open" : null, onclick },
        h("td", null, button(clock(one.appended, wide ? 3 : 0), flip,
          { class: "time", "aria-expanded": String(isOpen), title: one.appended })),
        several && h("td", { class: "num" }, one.partition),
        wide && h("td", { class: "num" }, exact(one.position - 1)),
        h("td", null, !one.isTooLarge && brief(one.key)),
        h("td", { class: "value" }, one.isTooLarge ? dim(TOO_LARGE) : brief(one.value))),
      isOpen && h("tr", { key: `${one.id}+`, class: "whole" }, h("td", { colspan: titles.length },
        one.isTooLarge ? `This message is ${TOO_LARGE}.` : details(topic, one, info.partitions, () => view.draw()))),
    ];
  };

  const hasDates = seen.rows.some((one) => "appended" in one && !isToday(one.appended));
  return h("div", { class: "scroll", role: "region", "aria-label": "Messages", tabindex: "0" },
    h("table", { class: hasDates ? "messages dated" : "messages" },
      h("thead", null, h("tr", null, titles.map((title) =>
        h("th", { scope: "col", class: /Offset|Partition/.test(title) ? "num" : null }, title)))),
      h("tbody", null, seen.rows.map((one) => (isGap(one) ? gapRow(one) : messageRows(withKey(one, info)))))));
}

/**
 * @param {Topic} topic
 * @param {Row} one
 * @param {number} partitions
 * @param {() => void} redraw
 */
function details(topic, one, partitions, redraw) {
  const { key, value, headers, timestamp } = one;
  /** @type {(label: string, part: Part) => unknown} */
  const section = (label, part) => [
    h("h3", null, `${label} `, part.kind !== "null" && h("small", null, `${kindOf(part)}, ${bytes(sizeOf(part))}`)),
    whole(part, label),
  ];
  return h("div", { class: "message" },
    key.kind !== "null" && section("Key", key), section("Value", value),
    headers.length > 0 && [h("h3", null, "Headers"), headerList(headers, redraw)],
    h("p", { class: "dim" },
      `Partition ${one.partition}, offset ${exact(one.position - 1)}. Stored ${clock(one.appended)}`,
      timestamp && timestamp !== one.appended && `, the producer's time is ${clock(timestamp)}`, "."),
    h("p", { class: "actions" },
      value.kind !== "null" && button("Copy value", () => copy(printed(value.typed ?? value))),
      button("Copy as client code", () => clientCode(topic, one)),
      mayTopic("write", topic) && button("Produce again", () => produce(topic, partitions, one))));
}

// The form that moves a group to other offsets. It shows what would change while one chooses.

import { run } from "./api.js";
import { form, timeField } from "./dialog.js";
import { h } from "./dom.js";
import { count, exact } from "./format.js";
import { refuse, wholeNumber } from "./input.js";
import { clientName, toast } from "./parts.js";
import { mayReset } from "./permissions.js";
import { groupName, name, topicName } from "./tessariql.js";

const TARGETS = [
  ["EARLIEST", "the oldest message"], ["LATEST", "the end: skip everything"],
  ["TIMESTAMP", "a time, by the records' timestamps"], ["TIME", "a time, by when the records arrived"],
  ["POSITION", "an offset"],
];

/** The fields that choose a partition of `topicOf(values)`, and an offset in it. */
export const placeFields = (topicOf) => [
  { name: "offset", label: "Offset", required: true, inputmode: "numeric", parse: wholeNumber,
    when: (values) => values.target === "POSITION" },
  { name: "partition", label: "Partition", when: (values) => topicOf(values)?.each.length > 1,
    options: (values) => [["", values.target === "POSITION" ? "choose one" : "all"],
      ...(topicOf(values)?.each ?? []).map((one) => String(one.partition))] },
];

/** The clauses PARTITION and TO of a reset or a trim. `end`: the offset at which the partition ends, if known. */
export function placeClauses(topic, { target, time, offset, partition }, end) {
  if (target === "POSITION" && !partition && topic.each.length > 1) {
    refuse("Choose a partition: each has offsets of its own.");
  }
  if (target === "POSITION" && offset > end) {
    refuse(`The offset ${exact(offset)} does not exist yet. The partition's next message gets ${exact(end)}.`);
  }
  return `${partition && ` PARTITION ${partition}`} TO ${target} ${time}${offset}`.trimEnd();
}

export function reset(group, info, done) {
  const topics = info.topics.filter((topic) => mayReset(topic));
  const select = group.namespace ? `USE NAMESPACE ${name(group.namespace)};\n` : "";
  const chosen = ({ topic }) => (topic === "all" ? topics : [topics[Number(topic)]]);
  let preview = null, problem = null, end, timer, requested = 0;

  const script = (values, suffix = "") => {
    if (values.topic === "all" && values.target === "POSITION") refuse("Choose a topic: each has offsets of its own.");
    const statement = (topic) =>
      `RESET GROUP ${groupName(group.name)} ON ${topicName(topic)}${placeClauses(topic, values, end)}${suffix}`;
    return select + chosen(values).map(statement).join(";\n");
  };

  async function previewed(values) {
    const results = (await run(script(values, " PREVIEW"))).filter((result) => result.value);
    return results.flatMap(({ value }, at) => value.map((row) => ({ ...row, topic: clientName(chosen(values)[at]) })));
  }

  /** Asks for a preview shortly after the last change. */
  function changed(values, dialog) {
    clearTimeout(timer);
    const number = ++requested;
    [preview, problem, end] = [null, null, undefined];
    if (!values) return;
    timer = setTimeout(async () => {
      try {
        if (values.target === "POSITION") {
          const [latest] = await previewed({ ...values, target: "LATEST", offset: "" });
          if (number === requested) end = latest.to;
        }
        const rows = await previewed(values);
        if (number === requested) preview = rows;
      } catch (error) {
        // The form itself shows what is wrong with its fields.
        if (number === requested && error.status) problem = error.message;
      }
      dialog.draw();
    }, 200);
  }

  const head = ["Partition", "Offset now", "New offset", "New lag"];
  form({
    title: `Reset offsets of ${group.name}`,
    text: info.members.length
      ? "Stop its consumers first. They would continue where they are and overwrite the new offsets."
      : "The group continues from here when its consumers start.",
    submit: "Reset",
    danger: true,
    name: "wide-dialog",
    fields: [
      { name: "topic", label: "Topic", when: () => topics.length > 1,
        options: [...topics.map((topic, at) => [String(at), clientName(topic)]), ["all", "all topics"]] },
      { name: "target", label: "Continue from", options: TARGETS },
      timeField((values) => values.target.startsWith("TIME")),
      ...placeFields((values) => topics[values.topic]),
    ],
    script,
    changed,
    aside: ({ topic }) => (problem
      ? h("p", { class: "problem", role: "alert" }, problem)
      : preview && h("div", { class: "scroll preview" }, h("table", { "aria-label": "What would change" },
        h("thead", null, h("tr", null, topic === "all" && h("th", { scope: "col" }, "Topic"),
          head.map((title) => h("th", { scope: "col", class: "num" }, title)))),
        h("tbody", null, preview.map((one) => h("tr", null, topic === "all" && h("td", { class: "names" }, one.topic),
          h("td", { class: "num" }, one.partition), h("td", { class: "num dim" }, exact(one.from)),
          h("td", { class: "num" }, exact(one.to)), h("td", { class: "num" }, count(one.lag)))))))),
    done() {
      toast("The group continues from the new offsets");
      return done();
    },
  });
}

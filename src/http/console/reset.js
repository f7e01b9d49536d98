// The form that moves a group to other offsets. It shows what would change while one chooses.

import { run } from "./api.js";
import { form } from "./dialog.js";
import { h } from "./dom.js";
import { count, exact } from "./format.js";
import { clientName, toast } from "./parts.js";
import { mayReset } from "./permissions.js";
import { groupName, name, topicName } from "./tessariql.js";

const TARGETS = [
  ["EARLIEST", "the oldest message"], ["LATEST", "the end: skip everything"], ["TIME", "a time"],
  ["POSITION", "an offset"],
];
const HEAD = ["Partition", "Offset now", "New offset", "New lag"];

export function reset(group, info, done) {
  const topics = info.topics.filter((topic) => mayReset(topic));
  const select = group.namespace ? `USE NAMESPACE ${name(group.namespace)}; ` : "";
  const most = topics.reduce((a, b) => (b.each.length > a.each.length ? b : a));
  let preview = null, problem = null, timer, requested = 0;

  const script = ({ topic, partition, target, time, offset }) => {
    const of = partition && ` PARTITION ${partition}`;
    // The preview runs what is being typed, so only digits pass.
    const values = { TIME: time && ` datetime '${new Date(time).toISOString()}'`,
      POSITION: /^\d+$/.test(offset) && ` ${offset}` };
    const value = values[target] ?? "";
    if (target in values && !value) return null;
    return `RESET GROUP ${groupName(group.name)} ON ${topicName(topics[topic])}${of} TO ${target}${value}`;
  };

  /** Asks for a preview shortly after the last change. */
  function changed(values, dialog) {
    clearTimeout(timer);
    const number = ++requested;
    const statement = script(values);
    if (!statement) preview = null;
    else timer = setTimeout(async () => {
      const answer = await run(`${select}${statement} PREVIEW`)
        .then((results) => results.at(-1).value, (error) => error);
      if (number !== requested) return;
      [preview, problem] = answer instanceof Error ? [null, answer.message] : [answer, null];
      dialog.draw();
    }, 200);
  }

  form({
    title: `Reset offsets of ${group.name}`,
    text: info.members.length
      ? "Stop its consumers first. They would continue where they are and overwrite the new offsets."
      : "The group continues from here when its consumers start.",
    submit: "Reset",
    danger: true,
    name: "wide-dialog",
    fields: [
      { name: "topic", label: "Topic",
        options: topics.map((topic, at) => [String(at), clientName(topic)]),
        when: () => topics.length > 1 },
      { name: "target", label: "Continue from", options: TARGETS },
      { name: "time", label: "Time", type: "datetime-local", when: (values) => values.target === "TIME" },
      { name: "offset", label: "Offset", pattern: "\\d+", when: (values) => values.target === "POSITION" },
      { name: "partition", label: "Partition",
        options: [["", "all"], ...most.each.map((one) => [String(one.partition), String(one.partition)])] },
    ],
    script: (values) => script(values) && `${select}${script(values)}`,
    changed,
    aside: () => (problem
      ? h("p", { class: "problem", role: "alert" }, problem)
      : preview && h("div", { class: "scroll preview" }, h("table", { "aria-label": "What would change" },
        h("thead", null, h("tr", null, HEAD.map((title) => h("th", { scope: "col", class: "num" }, title)))),
        h("tbody", null, preview.map((one) => h("tr", { key: one.partition },
          h("td", { class: "num" }, one.partition), h("td", { class: "num dim" }, exact(one.from)),
          h("td", { class: "num" }, exact(one.to)), h("td", { class: "num" }, count(one.lag)))))))),
    done() {
      toast("The group continues from the new offsets");
      return done();
    },
  });
}

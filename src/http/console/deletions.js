// Forms that delete the messages of a topic, a consumer group, or its offsets.

import { confirm, confirmation, form, timeField } from "./dialog.js";
import { plural } from "./format.js";
import { refuse } from "./input.js";
import { clientName, toast } from "./parts.js";
import { placeClauses, placeFields } from "./reset.js";
import { groupName, topicName } from "./tessariql.js";

const TARGETS = [["LATEST", "all"], ["TIME", "those that arrived before a time"],
  ["POSITION", "those below an offset"]];

/** `state.info`: what `INFO FOR TOPIC` says. It is kept current while the form is open. */
export const trimTopic = (topic, state, done) => form({
  title: `Delete messages of ${topic.name}`,
  text: "The topic and its settings stay. This cannot be undone.",
  submit: "Delete the messages",
  danger: true,
  fields: [
    { name: "target", label: "Which messages", options: TARGETS },
    timeField((values) => values.target === "TIME"),
    ...placeFields(() => state.info),
    confirmation(topic.name),
  ],
  script: (values) =>
    `TRIM TOPIC ${topicName(topic)}${placeClauses(state.info, values, state.info.each[values.partition || 0].last)}`,
  done([{ value }]) {
    toast(`Deleted ${plural(value.reduce((sum, one) => sum + Number(one.deleted), 0), "message")}`);
    return done();
  },
});

/** `info`: what `INFO FOR GROUP` says. */
export const dropGroup = (group, info) => confirm({
  title: `Delete ${group.name}`,
  text: info.members.length
    ? "Stop its consumers first. A group with members can't be deleted."
    : "Deletes the group and its offsets. If its consumers return, they begin as a new group does.",
  word: group.name,
  submit: "Delete the group",
  script: `DROP GROUP ${groupName(group.name)}`,
  done() {
    toast(`Deleted ${group.name}`);
    location.hash = "#/groups";
  },
});

export const dropOffsets = (group, info, done) => form({
  title: `Delete offsets of ${group.name}`,
  text: "For a topic that the group no longer reads. Its lag there is then no longer counted.",
  submit: "Delete the offsets",
  danger: true,
  fields: [{ name: "topic", label: "Topic",
    options: [["", "choose one"], ...info.topics.map((topic) => [topicName(topic), clientName(topic)])] }],
  script: ({ topic }) => `DROP OFFSETS FOR GROUP ${groupName(group.name)} ON ${topic || refuse("Choose a topic.")}`,
  done() {
    toast("Done");
    // A group that never had members ends with its last offset.
    if (info.topics.length > 1) return done();
    location.hash = "#/groups";
  },
});

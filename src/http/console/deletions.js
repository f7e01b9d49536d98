// Forms that delete the messages of a topic, a consumer group, or its offsets.

import { confirm, form } from "./dialog.js";
import { plural } from "./format.js";
import { clientName, toast } from "./parts.js";
import { groupName, topicName } from "./tessariql.js";

const TARGETS = [["LATEST", "all"], ["TIME", "those before a time"], ["POSITION", "those below an offset"]];

/** `info`: what `INFO FOR TOPIC` says. */
export const trimTopic = (topic, info, done) => form({
  title: `Delete messages of ${topic.name}`,
  text: "The topic and its settings stay. This cannot be undone.",
  submit: "Delete the messages",
  danger: true,
  fields: [
    { name: "target", label: "Which messages", options: TARGETS },
    { name: "time", label: "Time", type: "datetime-local", when: (values) => values.target === "TIME" },
    { name: "offset", label: "Offset", pattern: "\\d+", hint: "Choose its partition, too.",
      when: (values) => values.target === "POSITION" },
    { name: "partition", label: "Partition", options: [["", "all"], ...info.each.map((one) => String(one.partition))] },
    { name: "word", label: `Type ${topic.name} to confirm`, required: true },
  ],
  script({ target, time, offset, partition, word }) {
    const to = {
      LATEST: "LATEST",
      TIME: Number.isFinite(Date.parse(time)) && `TIME datetime '${new Date(time).toISOString()}'`,
      POSITION: /^\d+$/.test(offset) && `POSITION ${offset}`,
    }[target];
    const of = partition && ` PARTITION ${partition}`;
    return word === topic.name && to && `TRIM TOPIC ${topicName(topic)}${of} TO ${to}`;
  },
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
  done: () => {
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
  script: ({ topic }) => topic && `DROP OFFSETS FOR GROUP ${groupName(group.name)} ON ${topic}`,
  done() {
    toast("Done");
    // A group that never had members ends with its last offset.
    if (info.topics.length > 1) return done();
    location.hash = "#/groups";
  },
});

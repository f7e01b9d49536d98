// What the person signed in may do, as docs/operate/security.md has it. The store decides; this only keeps the page from
// offering what it would refuse.

import { name, topicName } from "./tessariql.js";

/** The user as `INFO FOR USER` shows it. `null` on a store without users, where everybody may do everything. */
export const me = { user: null };

const covers = (on, { namespace, database }) =>
  !on || on === name(namespace) || (database && on === `${name(namespace)}.${name(database)}`);

/** Whether the user may `read`, `write` or `declare` a topic. */
export function mayTopic(action, topic) {
  const { user } = me;
  if (!user) return true;
  if (user.grants) return (user.grants[topicName(topic)] ?? []).includes(action);
  return covers(user.on, topic) && (action === "read" || user.role !== "viewer");
}

/** Whether the user may declare topics anywhere. */
export const mayDeclare = () => !me.user || (!me.user.grants && me.user.role !== "viewer");

/** Whether the user may manage other users. */
export const mayManageUsers = () => !me.user || (!me.user.grants && me.user.role === "owner");

/** The user's rights in a sentence. */
export function rightsInWords(user) {
  const where = user.on ? `in ${user.on}` : "in the whole store";
  if (user.grants) {
    const granted = Object.entries(user.grants).map(([topic, rights]) => `${rights.join(" and ")} ${topic}`);
    return `May ${granted.join(", ") || "do nothing yet"}.`;
  }
  return {
    viewer: `Reads messages ${where}. Changes nothing.`,
    editor: `Reads and writes messages, and manages topics ${where}.`,
    owner: `May do everything ${where}.`,
  }[user.role];
}

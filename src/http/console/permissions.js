// What the person signed in may do, as docs/operate/rights.md has it. The store decides; this only keeps the page from
// offering what it would refuse.

import { name, topicName } from "./tessariql.js";

/** The user as `INFO FOR USER` shows it. `null` on a store without users, where everybody may do everything. */
export const me = { user: null };

const covers = (on, { namespace, database }) =>
  !on || on === name(namespace) || (database && on === `${name(namespace)}.${name(database)}`);

/** Whether a grant is on a topic. `on` is what follows ON in the statement. */
function isOn(on, topic) {
  const [, prefix, within] = /^PREFIX '(.*)' IN (.*)$/.exec(on) ?? [];
  if (!within) return on === topicName(topic);
  const database = within === "STORE" ? "" : `${within.replaceAll("`", "")}.`;
  return `${topic.namespace}.${topic.database}.${topic.name}`.startsWith(database + prefix);
}

const allows = (operations, wanted) => operations.includes(wanted) || operations.includes("all");
const isEditor = (user) => ["editor", "owner"].includes(user.role);

/** All grants of a user: what each is on, and its operations. */
export const grantsOf = (user) => Object.entries({ ...user.grants, ...user.group_grants, ...user.store_grants });

/** Whether the user may `read`, `write`, `delete` or `alter_configs` a topic. */
export function mayTopic(operation, topic) {
  const { user } = me;
  if (!user) return true;
  if (!covers(user.on, topic)) return false;
  if (grantsOf(user).some(([on, operations]) => isOn(on, topic) && allows(operations, operation))) return true;
  return isEditor(user) || (operation === "read" && user.role === "viewer");
}

/** Whether the user may reset its groups in a topic. */
export const mayReset = (topic) =>
  mayTopic("read", topic) && (!me.user || isEditor(me.user) || Boolean(me.user.group_grants));

/** Whether the user may delete any group. */
export const mayDeleteGroups = () => !me.user || isEditor(me.user) ||
  Object.values(me.user.group_grants ?? {}).some((operations) => allows(operations, "delete"));

/** Whether the user may declare topics anywhere. */
export const mayDeclare = () => !me.user || isEditor(me.user) ||
  grantsOf(me.user).some(([on, operations]) => !on.startsWith("GROUP ") && allows(operations, "create"));

export const maySetQuotas = () => !me.user || (me.user.role === "owner" && !me.user.on);

/** Whether the user may manage other users. */
export const mayManageUsers = () => !me.user || me.user.role === "owner";

/** The user's rights in a sentence. */
export function rightsInWords(user) {
  const where = user.on ? `in ${user.on}` : "in the whole store";
  const granted = grantsOf(user).map(([on, operations]) => `${operations.join(", ")} on ${on}`).join("; ");
  const grants = granted && `Is granted ${granted}.`;
  const scope = user.on ? ` Is limited to ${user.on}.` : "";
  if (user.role === "none") return (grants || "Has no permissions yet.") + scope;
  const role = {
    viewer: `Reads messages ${where}.${grants ? "" : " Changes nothing."}`,
    editor: `Reads and writes messages, and manages topics ${where}.`,
    owner: `May do everything ${where}.`,
  }[user.role];
  return `${role} ${grants}`.trim();
}

// Users, what they may do, and the forms that change it.

import * as api from "./api.js";
import { confirm, form } from "./dialog.js";
import { h } from "./dom.js";
import { refuse } from "./input.js";
import { caveats } from "./marks.js";
import { button, clientName, dim, empty, status, table, title, toast } from "./parts.js";
import { grantsOf, me, mayManageUsers, rightsInWords } from "./permissions.js";
import { name, string, topicName, topicNamed } from "./tessariql.js";
import { filter } from "./topics.js";

const ROLES = [["viewer", "viewer: reads"], ["editor", "editor: also writes, and manages topics"],
  ["owner", "owner: also manages users"], ["none", "none: only its grants"]];
const RIGHTS = ["read", "write", "read, write", "create", "delete", "alter", "describe", "describe_configs",
  "alter_configs", "all"];
/** What a grant can be on, and how a statement names it. */
const TARGETS = {
  topic: (text, user) =>
    topicName(topicNamed(grantedTopic(text, user)?.full ?? refuse("Write the topic as namespace.database.topic."))),
  "prefix of topics": (text) => `PREFIX ${string(text)}`,
  group: (text) => `GROUP ${string(text)}`,
  "prefix of groups": (text) => `GROUP PREFIX ${string(text)}`,
};
const password = (more) =>
  ({ name: "password", label: "Password", type: "password", required: true, autocomplete: "new-password", ...more });
const SUBJECT = { name: "subject", label: "Subject of its certificate", placeholder: "none",
  hint: "For Kafka clients with a client certificate, such as CN=billing,O=Shop." };

/** How a user proves who it is. */
const credentials = ({ no_password: hasNone, old_password: hasOld, subject }) => [
  !hasNone && h("div", null, "password"),
  hasOld && h("div", null, status("warning", "and its old password")),
  subject && h("div", null, "certificate ", h("code", null, subject)),
  hasNone && !subject && dim("nothing"),
];

export function users(view) {
  const refresh = async () => {
    await api.users(view.signal);
    view.draw();
  };
  if (mayManageUsers()) {
    view.every(15_000, refresh);
    // The forms propose them, and check names against them.
    view.every(15_000, () => api.topics(view.signal));
  }
  const columns = [
    { title: "User", class: "names", by: (one) => one.name, cell: (one) =>
      [one.name, one.name === me.user?.name && h("small", null, " you")] },
    { title: "Role", by: (one) => one.role, cell: (one) => one.role },
    { title: "Permissions", class: "names", cell: rightsInWords },
    { title: "Signs in with", class: "names", cell: credentials },
    { title: "Change", class: "acts", cell: (one) => [
      button("Role", () => changeRole(one, refresh)), button("Password", () => changePassword(one, refresh)),
      one.old_password && button("Discard old password", () => discardPassword(one, refresh)),
      button("Certificate", () => changeSubject(one, refresh)), button("Grant", () => grant(one, refresh)),
      grantsOf(one).length > 0 && button("Revoke", () => revoke(one, refresh)),
      one.name !== me.user?.name && button("Drop", () => drop(one, refresh)),
    ] },
  ];
  return () => {
    const all = api.last.users, wanted = (view.query.find ?? "").toLowerCase();
    if (!mayManageUsers()) {
      return [title("Users"),
        h("p", null, `You are signed in as ${me.user.name}. ${rightsInWords(me.user)}`),
        h("p", { class: "dim" }, "Owners see and manage all users."),
        button("Change password", () => changePassword(me.user))];
    }
    if (!all) return title("Users");
    const rows = all.filter((one) => one.name.toLowerCase().includes(wanted));
    return [
      h("div", { class: "head" }, title("Users"), all.length > 0 && filter(view, "Filter users"),
        all.length > 0 && button("New user", () => define(refresh), { class: "primary", "data-new": true })),
      caveats(all),
      all.length
        ? table(view, { name: "users", label: "Users", columns, rows, key: (one) => one.name })
        : empty("This store is open",
          h("p", null, "Anyone who can connect to its ports has all permissions."),
          h("p", null, "Declare an owner, and every client has to authenticate from then on."),
          h("p", null, button("Declare the owner", close, { class: "primary" }))),
    ];
  };
}

/** Declares the first user, which closes the store, and signs in as this user. */
const close = () => form({
  title: "Declare the owner",
  text: "All clients need a user and a password from now on, also those that are connected.",
  submit: "Require authentication",
  fields: [{ name: "user", label: "Name", required: true, autofocus: true, autocomplete: "username" },
    password({ hint: "Declare a second owner later: one can reset the other's password." }),
    password({ name: "again", label: "Type it again" })],
  script: ({ user, password, again }) => (password !== again ? refuse("The two passwords differ.")
    : `DEFINE USER ${name(user)} ROLE owner PASSWORD ${string(password)}`),
  done: async (_, values) => {
    await api.signIn(values.user, values.password);
    location.reload();
  },
});

const define = (done) => form({
  title: "New user",
  submit: "Declare",
  fields: [
    { name: "user", label: "Name", required: true, autofocus: true }, password({ required: false }), SUBJECT,
    { name: "role", label: "Role", options: ROLES },
    { name: "on", label: "Scope", placeholder: me.user?.on ?? "the whole store", value: me.user?.on ?? "",
      among: within(), hint: "A namespace such as shop, or a database such as shop.orders." },
  ],
  script({ user, password, subject, role, on }) {
    if (!password && !subject) refuse("Fill in a password, or the subject of a certificate.");
    const proofs = `${password && ` PASSWORD ${string(password)}`}${subject && ` SUBJECT ${string(subject)}`}`;
    const parts = on.replaceAll("`", "").split(".");
    const where = on && ` ON ${parts.length > 1 ? "DATABASE" : "NAMESPACE"} ${parts.map(name).join(".")}`;
    return `DEFINE USER ${name(user)}${where} ROLE ${role}${proofs}`;
  },
  done: (results, values) => (report(`${values.user} can sign in`, results), done()),
});

const within = () =>
  [...new Set((api.last.topics ?? []).flatMap((one) => [one.namespace, `${one.namespace}.${one.database}`]))].sort();

const changeRole = (user, done) => form({
  title: `Role of ${user.name}`,
  submit: "Change",
  fields: [{ name: "role", label: "Role", value: user.role, options: ROLES }],
  script: ({ role }) =>
    (role === user.role ? refuse("Choose another role.") : `ALTER USER ${name(user.name)} SET ROLE ${role}`),
  done: () => (toast("Changed"), done()),
});

export const changePassword = (user, done) => form({
  title: `Password of ${user.name}`,
  text: user.no_password
    ? "This user has no password. If you give it one, it can sign in without a certificate."
    : "Ends the user's connections and sessions.",
  submit: user.no_password ? "Give it a password" : "Change",
  fields: [password({ label: "New password", autofocus: true })],
  script: ({ password }) => `ALTER USER ${name(user.name)} SET PASSWORD ${string(password)}`,
  async done(_, { password }) {
    toast("Changed");
    if (user.name !== api.session.user) return done();
    await api.signIn(user.name, password);
    location.reload();
  },
});

const discardPassword = (user, done) => confirm({
  title: `Old password of ${user.name}`,
  text: "Ends the connections and sessions that used it.",
  submit: "Discard it",
  script: `ALTER USER ${name(user.name)} DISCARD OLD PASSWORD`,
  done: () => (toast("Discarded"), done()),
});

const changeSubject = (user, done) => form({
  title: `Certificate of ${user.name}`,
  text: "Closes the user's connections. Without a subject, the user can't sign in with a certificate.",
  submit: "Change",
  fields: [{ ...SUBJECT, value: user.subject, autofocus: true }],
  script: ({ subject }) => (subject === (user.subject ?? "") ? refuse("Nothing is changed yet.")
    : `ALTER USER ${name(user.name)} SET SUBJECT ${subject ? string(subject) : "NONE"}`),
  done: () => (toast("Changed"), done()),
});

/** Confirms a change, with the store's note and a `warning` if there are any. */
function report(what, results, warning) {
  const note = [warning, results.at(-1)?.value?.note].filter(Boolean).join(" ");
  if (note) toast(`${what}. ${note}`, "warning");
  else toast(what);
}

/** The topic that a name means in a grant to `user`, and whether it exists. A short name is one of the user's database,
 * or of the database of plain names. */
function grantedTopic(typed, user) {
  const text = typed.trim().replaceAll("`", ""), plain = api.last.store.kafka_plain_names;
  const database = user.on?.includes(".") ? user.on.replaceAll("`", "") : plain;
  const names = [database && (plain || !text.includes(".")) && `${database}.${text}`,
    text.split(".").length > 2 && text].filter(Boolean);
  const exists = (full) => api.last.topics?.some((one) => topicName(one) === topicName(topicNamed(full)));
  const full = names.find(exists) ?? names[0];
  return full && { full, exists: exists(full) };
}

/** A grant may precede its topic, but usually the name is misspelt. */
function missingTopic({ kind, target }, user) {
  const topic = kind === "topic" && target && api.last.topics && grantedTopic(target, user);
  return topic && !topic.exists && `There is no topic ${topic.full}. The grant applies once it exists.`;
}

const grant = (user, done) => form({
  title: `Grant to ${user.name}`,
  text: "A grant adds to the role.",
  submit: "Grant",
  fields: [
    { name: "right", label: "Permission", options: RIGHTS },
    { name: "kind", label: "Kind", options: Object.keys(TARGETS) },
    { name: "target", label: "Name or prefix", required: true, autofocus: true,
      among: (api.last.topics ?? []).map(clientName), placeholder: "shop.orders.payments" },
  ],
  aside: (values) => missingTopic(values, user) && h("p", null, status("warning", missingTopic(values, user))),
  script({ right, kind, target }) {
    // Short prefixes are those of the user's own database.
    const use = user.on?.includes(".") ? `USE NAMESPACE ${user.on.replace(".", " DATABASE ")}; ` : "";
    return `${use}GRANT ${right} ON ${TARGETS[kind](target, user)} TO ${name(user.name)}`;
  },
  done: (results, values) => (report("Granted", results, missingTopic(values, user)), done()),
});

const revoke = (user, done) => form({
  title: `Revoke from ${user.name}`,
  text: "A consumer that loses its group can't commit any more, but may go on reading until its session times out. " +
    "To stop it at once, revoke its topics, too.",
  submit: "Revoke",
  fields: [{ name: "grant", label: "Grant",
    options: grantsOf(user).flatMap(([on, operations]) => operations.map((operation) => `${operation} ON ${on}`)) }],
  script: ({ grant }) => `REVOKE ${grant} FROM ${name(user.name)}`,
  done: (results) => (report("Revoked", results), done()),
});

const drop = (user, done) => confirm({
  title: `Drop ${user.name}`,
  text: "Ends its connections and sessions at once.",
  submit: "Drop the user",
  script: `DROP USER ${name(user.name)}`,
  done: (results) => (report("Dropped", results), done()),
});

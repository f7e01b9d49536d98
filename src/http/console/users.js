// Users, what they may do, and the forms that change it.

import * as api from "./api.js";
import { confirm, form } from "./dialog.js";
import { h } from "./dom.js";
import { button, empty, table, title, toast } from "./parts.js";
import { grantsOf, me, mayManageUsers, rightsInWords } from "./permissions.js";
import { name, string, topicName } from "./tessariql.js";

const ROLES = [["viewer", "viewer: reads"], ["editor", "editor: also writes, and manages topics"],
  ["owner", "owner: also manages users"], ["none", "none: only its grants"]];
const RIGHTS = ["read", "write", "read, write", "create", "delete", "alter", "describe", "describe_configs",
  "alter_configs", "all"];
/** What a grant can be on, and how a statement names it. */
const TARGETS = {
  topic: (text) => text,
  "prefix of topics": (text) => `PREFIX ${string(text)}`,
  group: (text) => `GROUP ${string(text)}`,
  "prefix of groups": (text) => `GROUP PREFIX ${string(text)}`,
};
const password = (more) =>
  ({ name: "password", label: "Password", type: "password", required: true, autocomplete: "new-password", ...more });

export function users(view) {
  let all = null;
  const refresh = async () => {
    all = await api.users(view.signal);
    view.draw();
  };
  // Proposed in the forms.
  if (!api.last.topics) api.topics(view.signal).catch(() => {});
  if (mayManageUsers()) view.every(15_000, refresh);
  const columns = [
    { title: "User", by: (one) => one.name, cell: (one) =>
      [one.name, one.name === me.user?.name && h("small", null, " you")] },
    { title: "Role", by: (one) => one.role, cell: (one) => one.role },
    { title: "Permissions", class: "wide", cell: rightsInWords },
    { title: "Change", class: "acts", cell: (one) => [
      button("Role", () => changeRole(one, refresh)), button("Password", () => changePassword(one)),
      button("Grant", () => grant(one, refresh)),
      grantsOf(one).length > 0 && button("Revoke", () => revoke(one, refresh)),
      one.name !== me.user?.name && button("Drop", () => drop(one, refresh)),
    ] },
  ];
  return () => {
    if (!mayManageUsers()) {
      return [title("Users"),
        h("p", null, `You are signed in as ${me.user.name}. ${rightsInWords(me.user)}`),
        h("p", { class: "dim" }, "Owners see and manage all users."),
        button("Change password", () => changePassword(me.user))];
    }
    if (!all) return title("Users");
    return [
      h("div", { class: "head" }, title("Users"),
        all.length > 0 && button("New user", () => define(refresh), { class: "primary", "data-new": true })),
      all.length
        ? table(view, { name: "users", label: "Users", columns, rows: all, key: (one) => one.name })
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
    password({ hint: "Declare a second owner later: one can reset the other's password." })],
  script: (values) => values.user && values.password &&
    `DEFINE USER ${name(values.user)} ROLE owner PASSWORD ${string(values.password)}`,
  done: async (_, values) => {
    await api.signIn(values.user, values.password);
    location.reload();
  },
});

const define = (done) => form({
  title: "New user",
  submit: "Declare",
  fields: [
    { name: "user", label: "Name", required: true, autofocus: true }, password(),
    { name: "role", label: "Role", options: ROLES },
    { name: "on", label: "Scope", placeholder: me.user?.on ?? "the whole store", value: me.user?.on ?? "",
      among: within(), hint: "A namespace such as shop, or a database such as shop.orders." },
  ],
  script({ user, password, role, on }) {
    const parts = on.replaceAll("`", "").split(".");
    const where = on && ` ON ${parts.length > 1 ? "DATABASE" : "NAMESPACE"} ${parts.map(name).join(".")}`;
    return user && password && `DEFINE USER ${name(user)}${where} ROLE ${role} PASSWORD ${string(password)}`;
  },
  done: (results, values) => (report(`${values.user} can sign in`, results), done()),
});

const within = () =>
  [...new Set((api.last.topics ?? []).flatMap((one) => [one.namespace, `${one.namespace}.${one.database}`]))].sort();

const changeRole = (user, done) => form({
  title: `Role of ${user.name}`,
  submit: "Change",
  fields: [{ name: "role", label: "Role", value: user.role, options: ROLES }],
  script: ({ role }) => role !== user.role && `ALTER USER ${name(user.name)} SET ROLE ${role}`,
  done: () => (toast("Changed"), done()),
});

export const changePassword = (user) => form({
  title: `Password of ${user.name}`,
  text: "Ends the user's connections and sessions.",
  submit: "Change",
  fields: [password({ label: "New password", autofocus: true })],
  script: ({ password }) => password && `ALTER USER ${name(user.name)} SET PASSWORD ${string(password)}`,
  async done(_, { password }) {
    toast("Changed");
    if (user.name !== api.session.user) return;
    await api.signIn(user.name, password);
    location.reload();
  },
});

/** Confirms a change, with the store's note if it has one. */
function report(what, results) {
  const note = results.at(-1)?.value?.note;
  if (note) toast(`${what}. ${note}`, "warning");
  else toast(what);
}

const grant = (user, done) => form({
  title: `Grant to ${user.name}`,
  text: "A grant adds to the role. A read grant on a group closes it to other viewers.",
  submit: "Grant",
  fields: [
    { name: "right", label: "Permission", options: RIGHTS },
    { name: "kind", label: "Kind", options: Object.keys(TARGETS) },
    { name: "target", label: "Name or prefix", required: true, autofocus: true,
      among: (api.last.topics ?? []).map(topicName), placeholder: "shop.orders.payments" },
  ],
  script({ right, kind, target }) {
    // Short names are those of the user's own database.
    const use = user.on?.includes(".") ? `USE NAMESPACE ${user.on.replace(".", " DATABASE ")}; ` : "";
    return target && `${use}GRANT ${right} ON ${TARGETS[kind](target)} TO ${name(user.name)}`;
  },
  done: (results) => (report("Granted", results), done()),
});

const revoke = (user, done) => form({
  title: `Revoke from ${user.name}`,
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
  done(results) {
    if (results.at(-1)?.value?.note) report("Dropped", results);
    done();
  },
});

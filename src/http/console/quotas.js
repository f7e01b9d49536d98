// The quotas of the store, and the forms that set and remove them.

import * as api from "./api.js";
import { confirm, form } from "./dialog.js";
import { h } from "./dom.js";
import { bytes } from "./format.js";
import { refuse, size } from "./input.js";
import { caveats } from "./marks.js";
import { button, dim, note, table, toast } from "./parts.js";
import { maySetQuotas } from "./permissions.js";

/** @typedef {"write" | "read" | "storage"} Kind */
/** @typedef {{ for: string, unconfirmed?: true } & Partial<Record<Kind | "stored", number>>} Quota */

/** @type {Kind[]} */
const KINDS = ["write", "read", "storage"];

/** @type {(quota: Quota | undefined) => Kind[]} */
const kindsOf = (quota) => KINDS.filter((kind) => quota?.[kind] !== undefined);
/** @type {(quota: Quota, kind: Kind) => string} */
const limit = (quota, kind) => `${bytes(quota[kind])}${kind === "storage" ? "" : "/s"}`;
/** @type {(entity: string) => boolean} */
const canStore = (entity) => /^(STORE|NAMESPACE|DATABASE)\b/.test(entity);

/** @type {(all: Quota[], entity: string) => string} */
function inWords(all, entity) {
  const quota = all.find((one) => one.for === entity);
  if (!quota) return `${entity} has no quota of its own`;
  return `${entity} is limited to: ${kindsOf(quota).map((kind) => `${kind} ${limit(quota, kind)}`).join(", ")}`;
}

/** Says what the store has after a change. @type {(entity: string, redraw: () => void) => Promise<void>} */
async function report(entity, redraw) {
  toast(inWords(await api.quotas(), entity));
  redraw();
}

/**
 * @param {Quota[]} all
 * @param {string[]} entities Those to choose from, as they follow ALTER QUOTA FOR.
 * @param {() => void} redraw
 */
export const setQuota = (all, entities, redraw) => form({
  title: "Set a quota",
  text: "A client can change its id. A quota for the user covers all clients of that user.",
  fields: [
    { name: "entity", label: "Applies to", options: entities },
    ...KINDS.map((kind) => ({
      name: kind,
      label: { write: "Write rate", read: "Read rate", storage: "Storage" }[kind],
      placeholder: "unchanged",
      autofocus: kind === "write",
      hint: `Such as ${kind === "storage" ? "200 GB" : "5 MB/s, on each member"}. NONE removes the limit.`,
      when: (/** @type {{ entity: string }} */ { entity }) => kind !== "storage" || canStore(entity),
      parse: (/** @type {string} */ text) => (/^\s*none\s*$/i.test(text) ? "NONE" : size(text.replace(/\/s\s*$/, ""))),
    })),
  ],
  aside: (/** @type {{ entity: string }} */ { entity }) => note(`${inWords(all, entity)}.`),
  script(/** @type {Record<string, string>} */ values) {
    const current = kindsOf(all.find((one) => one.for === values.entity));
    const changes = KINDS.filter((kind) => values[kind] !== "").map((kind) => {
      if (values[kind] === "NONE" && !current.includes(kind)) {
        refuse(`${values.entity} has no ${kind} quota to remove. The table Quotas lists those that exist.`);
      }
      return `${kind.toUpperCase()} ${values[kind]}`;
    });
    return `ALTER QUOTA FOR ${values.entity} ${changes.join(" ") || refuse("Fill in a limit.")}`;
  },
  submit: "Set the quota",
  done: (/** @type {unknown} */ _, /** @type {{ entity: string }} */ { entity }) => report(entity, redraw),
});

/** @type {(quota: Quota, redraw: () => void) => void} */
const removeQuota = (quota, redraw) => confirm({
  title: "Remove a quota",
  text: `${inWords([quota], quota.for)}.`,
  submit: "Remove the quota",
  script: `ALTER QUOTA FOR ${quota.for} ${kindsOf(quota).map((kind) => `${kind.toUpperCase()} NONE`).join(" ")}`,
  done: () => report(quota.for, redraw),
});

/**
 * @param {import("./view.js").View} view
 * @param {Quota[]} all
 */
export function quotaTable(view, all) {
  const redraw = () => view.draw();
  /** @type {{ title: string, class?: string, cell: (quota: Quota) => unknown }[]} */
  const columns = [
    { title: "Applies to", class: "names", cell: (one) => one.for },
    { title: "Write", class: "num", cell: (one) => (one.write === undefined ? dim("–") : limit(one, "write")) },
    { title: "Read", class: "num", cell: (one) => (one.read === undefined ? dim("–") : limit(one, "read")) },
    { title: "Storage", class: "num",
      cell: (one) => (one.storage === undefined ? dim("–") : `${bytes(one.stored)} of ${limit(one, "storage")}`) },
  ];
  if (maySetQuotas()) {
    columns.push({ title: "Change", class: "acts", cell: (one) =>
      [button("Change", () => setQuota(all, [one.for], redraw)), button("Remove", () => removeQuota(one, redraw))] });
  }
  const key = (/** @type {Quota} */ one) => one.for;
  return h("section", null, h("h2", null, "Quotas"), caveats(all),
    all.length ? table(view, { name: "quotas", label: "Quotas", columns, rows: all, key }) : note("No quota is set."));
}

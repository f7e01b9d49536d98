// The clients of all members, the busiest first, and the form that gives one a quota.

import * as api from "./api.js";
import { form } from "./dialog.js";
import { h } from "./dom.js";
import { bytes, count, plural, seconds } from "./format.js";
import { button, dim, note, status, table, title, toast } from "./parts.js";
import { me } from "./permissions.js";
import { name } from "./tessariql.js";
import { filter } from "./topics.js";

const maySetQuotas = () => !me.user || (me.user.role === "owner" && !me.user.on);

function setQuota(client) {
  const wholeUser = `USER ${name(client.user ?? "ANONYMOUS")}`;
  const rate = { pattern: "[0-9]+|NONE|none", placeholder: "unchanged",
    hint: "Bytes per second on each member. NONE removes the quota." };
  form({
    title: "Set a quota",
    text: "A client can change its id. A quota for the user covers all clients of that user.",
    fields: [
      { name: "entity", label: "Applies to", options: [...new Set([client.quota_for, wholeUser])] },
      { name: "write", label: "Write rate", autofocus: true, ...rate },
      { name: "read", label: "Read rate", ...rate },
    ],
    script: ({ entity, write, read }) => (write || read) &&
      `ALTER QUOTA FOR ${entity}${write && ` WRITE ${write}`}${read && ` READ ${read}`}`,
    submit: "Set the quota",
    done: () => toast("The quota is set"),
  });
}

const twoLines = (first, second) => [h("div", null, first), second && h("small", { class: "dim" }, second)];
const clientId = (one) => one.client_id ?? dim(one.others ? "many small clients" : "no client id");
const numeric = (title, field, show, looks = "") =>
  ({ title, class: `num ${looks}`, by: (one) => Number(one[field]), cell: (one) => show(one[field], one) });
const perSecond = (number) => `${bytes(number)}/s`;
const identity = (one) => [one.client_id, one.user, one.address, one.protocol, one.member];

const COLUMNS = [
  { title: "#", class: "wide", by: (one) => one.rank, cell: (one) => dim(one.rank) },
  { title: "Client", class: "names", by: (one) => one.client_id, cell: (one) => twoLines(clientId(one), one.library) },
  { title: "User", class: "names", by: (one) => one.user, cell: (one) => one.user ?? dim("anonymous") },
  { title: "Address", class: "wide", by: (one) => one.address,
    cell: (one) => twoLines(one.address ?? dim("several"), one.protocol) },
  { title: "Member", class: "wide", by: (one) => one.member, cell: (one) => one.member },
  numeric("In", "received_per_second", perSecond),
  numeric("Out", "sent_per_second", perSecond),
  numeric("Requests/s", "requests_per_second", count, "wide"),
  numeric("Errors", "errors", (errors, one) => (errors ? twoLines(count(errors), one.last_error) : dim("–")), "wide"),
  numeric("Throttled", "throttled_ms", (ms) => (ms ? status("warning", seconds(ms / 1000)) : dim("–"))),
];
const QUOTA = { title: "Quota", cell: (one) => button("Set quota", () => setQuota(one)) };

export function clients(view) {
  view.every(3000, () => api.clients(view.signal));
  return () => {
    if (!api.last.clients) return title("Clients");
    const { clients: all, missing, omitted } = api.last.clients;
    const wanted = (view.query.find ?? "").toLowerCase();
    const rows = all.map((one, at) => ({ ...one, rank: at + 1 }))
      .filter((one) => [...identity(one), one.library].join(" ").toLowerCase().includes(wanted));
    // Keys must be unique, but ids that differ only in unprintable characters look the same.
    const seen = new Set();
    for (const one of rows) {
      const key = JSON.stringify(identity(one));
      one.key = seen.has(key) ? one.rank : key;
      seen.add(key);
    }
    const columns = maySetQuotas() ? [...COLUMNS, QUOTA] : COLUMNS;
    return [
      h("div", { class: "head" }, title("Clients ", h("small", null, count(all.length + omitted))),
        filter(view, "Filter clients")),
      h("div", null, missing.map(({ member, why }) =>
        note(status("warning", `The clients of member ${member} are missing:`), " ", why))),
      rows.length ? table(view, { name: "clients", label: "Clients", columns, rows, key: (one) => one.key })
        : note("No client matches."),
      note("The last half minute, the busiest first.",
        omitted > 0 && ` The list leaves out ${plural(omitted, "quieter client")}.`),
    ];
  };
}

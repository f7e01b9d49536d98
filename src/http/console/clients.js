// The clients of all members, the busiest first, and the quotas.

import * as api from "./api.js";
import { h } from "./dom.js";
import { bytes, count, seconds } from "./format.js";
import { caveats } from "./marks.js";
import { button, dim, note, status, table, title } from "./parts.js";
import { maySetQuotas } from "./permissions.js";
import { quotaTable, setQuota } from "./quotas.js";
import { name } from "./tessariql.js";
import { filter } from "./topics.js";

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
  { title: "Member", class: "wide names", by: (one) => one.member, cell: (one) => one.member },
  numeric("In", "received_per_second", perSecond),
  numeric("Out", "sent_per_second", perSecond),
  numeric("Requests/s", "requests_per_second", count, "wide"),
  numeric("Errors", "errors", (errors, one) => (errors ? twoLines(count(errors), one.last_error) : dim("–")), "wide"),
  numeric("Throttled", "throttled_ms", (ms) => (ms ? status("warning", seconds(ms / 1000)) : dim("–"))),
];

/** Whose quota a client may get, the narrowest first. */
const entities = (client) => [...new Set([client.quota_for, `USER ${name(client.user ?? "ANONYMOUS")}`])];

export function clients(view) {
  view.every(3000, () => api.clients(view.signal));
  // Only users of the whole store may see them.
  let seesQuotas = true;
  view.every(3000, () => seesQuotas && api.quotas(view.signal).catch((error) => {
    if (error.status !== 403) throw error;
    seesQuotas = false;
    delete api.last.quotas;
  }));
  const quota = { title: "Quota",
    cell: (one) => button("Set quota", () => setQuota(api.last.quotas, entities(one), () => view.draw())) };
  return () => {
    if (!api.last.clients) return title("Clients");
    const { clients: all, omitted } = api.last.clients;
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
    const columns = maySetQuotas() && api.last.quotas ? [...COLUMNS, quota] : COLUMNS;
    return [
      h("div", { class: "head" }, title("Clients ", h("small", null, count(all.length + omitted))),
        filter(view, "Filter clients")),
      caveats(api.last.clients),
      rows.length ? table(view, { name: "clients", label: "Clients", columns, rows, key: (one) => one.key })
        : note("No client matches."),
      note("The last half minute, the busiest first."),
      api.last.quotas && quotaTable(view, api.last.quotas),
    ];
  };
}

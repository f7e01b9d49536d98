// The overview's parts from INFO FOR LOAD: each member's figures, and the busiest clients.

import { last } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, seconds } from "./format.js";
import { caveats } from "./marks.js";
import { dim, link, table } from "./parts.js";

const time = (micros) => seconds(micros ? micros / 1e6 : null);
const figure = (title, cell) => ({ title, class: "num", cell });

const MEMBER_COLUMNS = [
  { title: "Member", class: "names", cell: (one) => one.member },
  figure("CPU", ({ cpu }) => (cpu.cores ? [`${cpu.used_percent} %`, dim(` of ${100 * cpu.cores}`)] : "–")),
  figure("CPU wait", ({ cpu }) => `${cpu.waiting_percent} %`),
  figure("Disk sync", ({ disk }) => time(disk.sync_micros)),
  figure("Disk busy", ({ disk }) => `${disk.busy_percent} %`),
  figure("Round trip", ({ links }) => time(Math.max(0, ...links.map((one) => one.round_trip_micros)))),
];

const CLIENT_COLUMNS = [
  { title: "Client id", class: "names",
    cell: (one) => (one.others ? dim("others") : one.client_id ?? dim(one.protocol)) },
  { title: "User", class: "names", cell: (one) => one.user ?? "–" },
  { title: "Address", cell: (one) => one.address ?? "–" },
  { title: "Members", class: "names", cell: (one) => (one.members ?? [one.member]).join(", ") },
  figure("In", (one) => `${bytes(one.received_per_second)}/s`),
  figure("Out", (one) => `${bytes(one.sent_per_second)}/s`),
  figure("Requests/s", (one) => count(one.requests_per_second)),
];

export function loadTables(view) {
  const { members = [], clients = [] } = last.load ?? {};
  const measured = members.filter((one) => one.seconds > 0);
  const list = (label, columns, rows) =>
    table(view, { name: label, label, columns, rows, key: (one) => String(rows.indexOf(one)) });
  return [
    measured.length > 0 && h("section", null,
      h("h2", null, "Resources ", h("small", null, "in the last 10 seconds")),
      list("Resources", MEMBER_COLUMNS, measured),
      caveats(last.load)),
    clients.length > 0 && h("section", null,
      h("h2", null, "Busiest clients"),
      list("Busiest clients", CLIENT_COLUMNS, clients),
      h("p", null, link(["clients"], "All clients"))),
  ];
}

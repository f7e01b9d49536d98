// A store that only pretends, to work on the console without a cluster: `node tests/console/mock.mjs`, then open
// http://127.0.0.1:9980. It answers the statements that the page uses with plausible data of three members, and with
// names and messages that try to run scripts. With `--closed` it has users: ada (ada-pass) is an owner, vic (vic-pass) a
// viewer.

import { readFile } from "node:fs/promises";
import http from "node:http";

const DIRECTORY = new URL("../../src/http/console/", import.meta.url);
// The policy of the store, so that the page runs under the same one.
const POLICY = /POLICY: &str = "([^"]+)"/.exec(await readFile(new URL("../console.rs", DIRECTORY), "utf8"))[1]
  .replace(/\\\n\s*/g, "");
const TYPES = { js: "text/javascript", css: "text/css", svg: "image/svg+xml", html: "text/html; charset=utf-8" };
export const HOSTILE = "<img src=x onerror=alert(1)>";

const MEMBERS = ["one", "two", "three"];
const node = (at) => (0xc0ffee + at).toString(16).padStart(32, "0");
const started = Date.now() - 93_600_000;
const hex = (text) => Buffer.from(text).toString("hex");
const iso = (time) => new Date(time).toISOString();

class Refusal extends Error {
  constructor(status, code, message) {
    super(message);
    Object.assign(this, { status, code });
  }
}

const topic = (database, name, partitions, rate, size, more) =>
  ({ namespace: database.split(".")[0], database: database.split(".")[1], name, partitions, rate, size, retain: "168h",
    extra: [], ...more });

function makeTopics() {
  const all = [
    topic("shop.orders", "payments", 12, 420, 310), topic("shop.orders", "orders", 6, 150, 900),
    topic("shop.orders", "refunds", 3, 2, 400, { retain: "720h" }),
    topic("shop.web", "clicks", 24, 2600, 180, { retain: "24h", retain_bytes: 2_000_000_000 }),
    topic("shop.web", "sessions", 6, 90, 220),
    topic("shop.stock", "levels", 3, 30, 120, { retain: undefined, retain_bytes: 2n ** 63n - 1n }),
    topic("ops.logs", "audit-trail", 1, 1, 700),
    topic("ops.logs", "metrics", 16, 1800, 90, { retain: "6h" }),
    topic("shop.orders", "empty", 1, 0, 0),
  ];
  const more = "carts emails exports fraud-scores geo images invoices ledger prices returns reviews shipments tickets";
  for (const name of more.split(" ")) {
    all.push(topic("shop.core", name, 3, name.length, 260));
  }
  return all;
}

/** A store with a clock of its own. */
export class Mock {
  constructor({ closed = false } = {}) {
    this.topics = makeTopics();
    this.queues = [
      { name: "receipts", type: "share", topic: "shop.orders.payments", waiting: 1200, held: 40, dead_letters: 3 },
    ];
    this.away = new Set();
    /** `starting` or `silent`: this member itself has trouble. */
    this.trouble = null;
    /** Without a majority, nobody leads, and questions about one topic or about groups fail. */
    this.majority = true;
    this.users = closed ? [{ name: "ada", role: "owner", password: "ada-pass" },
      { name: "vic", role: "viewer", on: "shop", password: "vic-pass" }] : [];
    this.sessions = new Map();
    this.positions = new Map();
  }

  /** Messages of a partition until now. */
  end({ rate, partitions, extra }, partition) {
    const share = (rate / partitions) * (1 + 0.3 * Math.sin(partition));
    return Math.floor(((Date.now() - started) / 1000) * share) + extra.filter((one) => one.partition === partition)
      .length;
  }

  first(topic, partition) {
    return topic.retain === "6h" ? Math.floor(this.end(topic, partition) * 0.7) : 0;
  }

  leader(topic, partition) {
    const order = MEMBERS.map((_, at) => (partition + topic.name.length + at) % 3);
    return order.find((at) => !this.away.has(MEMBERS[at]));
  }

  members() {
    return MEMBERS.map((name, at) => {
      const up = (Date.now() - started) / 1000, away = this.away.has(name);
      // Its growth swings around the rate.
      const total = (rate) => Math.round(rate * (up + 4 * Math.sin(up / 19 + at) + Math.sin(up / 5 + 2 * at)));
      return {
        at: `${name}.internal:9180`, broker: at + 1, http_at: `127.0.0.1:${9080 + at}`,
        kafka_at: `${name}.example:9092`, lag: away ? 48_211 : 0,
        leading: away ? 0 : 2, name, node: node(at), roles: ["serving", "writable", "coordinating"],
        state: away ? "unreachable" : "voting",
        ...(!away && { load: {
          received_bytes: total(4_100_000), sent_bytes: total(9_800_000), appended_records: total(5200),
          appended_bytes: total(3_900_000), appends: total(800),
          append_seconds: total(800) * 0.0009 + 2 * Math.sin(up / 23), disk_free: [412e9, 388e9, 61e9][at],
          disk_size: 500e9, disk_headroom: 268_435_456, memory: 61e6 + at * 3e6,
          damaged_segments: 0, repaired_segments: 0, scrub_percent: 40, scrub_rounds: 3,
          uptime: `${Math.floor(up)}s${Math.floor((up * 1000) % 1000)}ms`, version: "0.1.0",
        } }),
      };
    });
  }

  groups() {
    const group = (name, topics, lag, minutes, members, state = "Stable", client = "worker") =>
      ({ name, namespace: "shop", state, members, topics, lag, client, type: "classic",
        ...(client === "tessaridb-connect" && { connector: true }),
        ...(lag && { behind_since: iso(Date.now() - minutes * 60_000) }) });
    return [
      group("billing", ["shop.orders.payments"], 18_400 + Math.floor((Date.now() / 100) % 900), 47, 3),
      group("search-index", ["shop.orders.orders"], 12, 0.02, 2),
      group("warehouse", ["shop.orders.orders", "shop.stock.levels"], 0, 0, 1),
      group("nightly-report", ["shop.orders.refunds"], 9120, 611, 0, "Empty"),
      group("fraud", ["shop.orders.payments"], 3, 0.01, 2, "Stable", "tessaridb-connect"),
      group(HOSTILE, ["shop.web.clicks"], 1, 1, 1, "Stable", HOSTILE),
    ];
  }

  find(name) {
    const parts = name.replaceAll("`", "").split(".");
    const found = this.topics.find((one) => [one.namespace, one.database, one.name].join() === parts.join());
    if (!found) throw new Refusal(400, "invalid", `the topic ${parts.at(-1)} does not exist; did you mean payments?`);
    return found;
  }

  info(what, caller) {
    const all = { STORE: () => ({ namespaces: ["ops", "shop"], node: node(0), version: "0.1.0" }),
      NODE: () => {
        if (caller?.on) throw new Refusal(403, "forbidden", `this is outside the scope of user ${caller.name}`);
        return { broker: 1, members: this.members(), node: node(0), version: "0.1.0" };
      },
      TOPICS: () => this.topics.map((one) => {
        const messages = Array.from({ length: one.partitions }, (_, at) => this.end(one, at) - this.first(one, at))
          .reduce((a, b) => a + b);
        const under = this.away.size ? one.partitions : 0;
        const { namespace, database, name, partitions, retain, retain_bytes } = one;
        return { namespace, database, name, partitions, replication: 3, messages, bytes: messages * one.size, retain,
          retain_bytes, compact: one.compact, leaderless: 0, under_replicated: under,
          written: Array.from({ length: partitions }, (_, at) => this.end(one, at)).reduce((a, b) => a + b) };
      }),
      CLIENTS: () => ({ missing: [], omitted: 0, throttled: 0, clients: ["checkout", HOSTILE].map((client_id) => ({
        client_id, user: "ada", address: "10.0.0.7", protocol: "kafka", library: "librdkafka 2.16.0", member: "one",
        received_per_second: 120_000, sent_per_second: 900, requests_per_second: 15, errors: 0, throttled_ms: 0,
        quota_for: "USER ada" })) }),
      QUEUES: () => this.queues,
      GROUPS: () => this.groups().map(({ client, ...one }) => one),
      USERS: () => this.users.map(({ password, ...one }) => one),
      LOAD: () => ({ bottlenecks: [], missing: [], clients: this.info("CLIENTS", caller).clients,
        members: (caller?.on ? [] : MEMBERS).map((member) => ({ member, seconds: 10,
          cpu: { cores: 4, used_percent: 37, waiting_percent: 2 }, disk: { sync_micros: 1400, busy_percent: 31 },
          links: [{ round_trip_micros: 600 }] })) }),
      HEALTH: () => {
        const problems = [...this.away].map((name) =>
          ({ severity: "critical", subject: `member ${name}`, what: `${name} does not respond for 12 s.`,
            advice: "Read the end of its log, then start it. Do not stop another member meanwhile." }));
        if (this.away.size) problems.push({ severity: "warning", subject: "partitions",
          what: "94 partitions lack a replica.", advice: "They are complete again once all members are back." });
        problems.push({ severity: "warning", subject: "group billing",
          what: "It has not read 18,400 messages, the oldest for 47 minutes.",
          advice: "See whether its consumers fail, or start more of them." });
        problems.push({ severity: "warning", subject: "member three",
          what: "Its disk is 88 % full. At this rate it is full in 9 hours.",
          advice: "Lower the retention of the largest topics, or enlarge the disk." });
        return { state: this.away.size ? "degraded" : "ok", problems };
      } }[what];
    if (all) return all();
    const [, kind, name] = /^(TOPIC|GROUP|USER) ([^]+)$/.exec(what) ?? [];
    if (kind === "TOPIC") return this.describe(this.find(name));
    if (kind === "USER") {
      const found = this.users.find((one) => one.name === name.replaceAll("`", ""));
      if (!found) throw new Refusal(400, "invalid", `the user ${name} does not exist`);
      const { password, ...user } = found;
      return user;
    }
    if (kind === "GROUP") return this.group(unquote(name));
    throw new Refusal(400, "invalid", "expected STORE, TOPIC or GROUP, found something else (at 9..14)");
  }

  describe(one) {
    const healthy = MEMBERS.filter((name) => !this.away.has(name));
    const readers = this.groups().filter((group) =>
      group.topics.includes(`${one.namespace}.${one.database}.${one.name}`));
    return {
      by: "key", max_bytes: 1_048_588, name: one.name, partitions: one.partitions, retain: one.retain,
      retain_bytes: one.retain_bytes, compact: one.compact,
      each: Array.from({ length: one.partitions }, (_, partition) => {
        const first = this.first(one, partition), last = this.end(one, partition);
        const leader = this.leader(one, partition), lag = (group) => Math.floor(group.lag / one.partitions);
        const consumers = Object.fromEntries(readers.map((group) =>
          [`kafka:${group.name}`, { lag: lag(group), position: last }]));
        return { partition, first: first + 1, last, bytes: (last - first) * one.size, leader: node(leader),
          leader_name: MEMBERS[leader], replicas: MEMBERS, in_sync: healthy, range: 1 + (partition % 6), consumers };
      }),
    };
  }

  group(name) {
    const group = this.groups().find((one) => one.name === name);
    if (!group) throw new Refusal(400, "invalid", `the group ${name} does not exist`);
    const each = (one) => Array.from({ length: one.partitions }, (_, partition) => {
      const lag = partition < 2 ? Math.floor(group.lag / 2) : 0;
      return { partition, position: this.positions.get(`${name}/${partition}`) ??
        Math.max(0, this.end(one, partition) - lag), lag, ...(lag && { behind_since: group.behind_since }) };
    });
    const topics = group.topics.map((full) => this.find(full));
    return {
      name, protocol: "range", type: group.type, state: group.state,
      topics: topics.map((one) =>
        ({ namespace: one.namespace, database: one.database, name: one.name, each: each(one) })),
      members: Array.from({ length: group.members }, (_, at) => ({
        client: group.client, host: `10.0.3.${17 + at}`, id: `${group.client}-4f1c${at}d02`,
        assigned: topics.map((one) => ({
          topic: `${one.namespace}.${one.database}.${one.name}`,
          partitions: Array.from({ length: one.partitions }, (_, n) => n).filter((n) => n % group.members === at) })),
      })),
    };
  }

  message(one, partition, offset) {
    const appended =
      iso(started + (offset / (one.rate / one.partitions || 1)) * 1000 / (1 + 0.3 * Math.sin(partition)));
    const made = one.extra.filter((record) => record.partition === partition && record.offset === offset)[0];
    const kinds = [
      () => ({ key: hex(`c-${offset % 97}`),
        value: hex(JSON.stringify({ id: offset, account: `acct-${offset % 97}`, amount: (offset * 37 % 9000) / 100,
          items: [{ sku: "A-17", count: 2 }], note: null })) }),
      () => ({ key: hex(`c-${offset % 97}`), value: hex(`${(offset * 13) % 400}.00`) }),
      () => ({ key: hex(HOSTILE), value: hex(`${HOSTILE}<script>alert(2)</script>`) }),
      () => ({ key: null, value: "000000001102066162630a00ff10" }),
    ];
    const { key, value, headers } = made ??
      { headers: [{ key: "source", value: hex("web") }, { key: HOSTILE, value: hex(HOSTILE) }],
        ...kinds[[0, 0, 1, 0, 2, 0, 3][offset % 7]]() };
    const body = offset % 11 === 5 && !made ? { tag: "script", props: { src: "/x" }, children: [], big: 9 }
      : { headers, key, timestamp: appended, value };
    return { id: `${one.name}:${partition}:${offset + 1}`,
      value: { appended, partition, position: offset + 1, value: body } };
  }

  read(statement) {
    const one = this.find(/^READ FROM (\S+)/.exec(statement)[1]);
    const clause = (pattern) => pattern.exec(statement)?.[1];
    const only = clause(/ PARTITION (\d+)/), after = clause(/ AFTER (\[[^\]]*\]|\d+)/);
    const since = clause(/ SINCE (datetime '[^']*'|\w+)/), last = clause(/ LAST (\d+)/);
    const key = clause(/ key = ('(?:\\.|[^'])*'|0x\w+)/), text = clause(/ CONTAINS ('(?:\\.|[^'])*')/);
    const limit = Number(last ?? clause(/ LIMIT (\d+)/) ?? 100);
    const wanted = ({ value: { value } }) => (!key ||
      value.key === (key.startsWith("0x") ? key.slice(2) : hex(unquote(key)))) &&
      (!text || Buffer.from(value.value ?? "", "hex").includes(unquote(text)));
    const found = [], next = [], starts = [];
    for (let partition = 0; partition < one.partitions; partition++) {
      const end = this.end(one, partition);
      next.push(end);
      if (only && Number(only) !== partition) continue;
      let from = after?.startsWith("[") ? JSON.parse(after)[partition] : Number(after ?? 0);
      if (last || since) from = Math.max(0, end - (key || text ? 3000 : limit));
      starts[partition] = from;
      for (let offset = from, taken = 0; offset < end && taken < limit; offset++) {
        const message = this.message(one, partition, offset);
        if (wanted(message)) taken = found.push(message) && taken + 1;
      }
    }
    found.sort((a, b) => a.value.appended.localeCompare(b.value.appended));
    const records = last ? found.slice(-limit) : found.slice(0, limit);
    if (!last && found.length >= limit) {
      for (const at of next.keys()) next[at] = Math.max(starts[at] ?? 0,
        ...records.filter((record) => record.value.partition === at).map((record) => record.value.position));
    }
    return { kind: "records", records, next };
  }

  produce(statement) {
    const [, name, body] = /^PRODUCE INTO (\S+) ([^]+)$/.exec(statement);
    const one = this.find(name), partition = Number(/partition: (\d+)/.exec(body)?.[1] ?? 0);
    const part = (field) => {
      const text = new RegExp(`${field}: ('(?:\\\\.|[^'])*'|0x\\w+)`).exec(body)?.[1];
      return text === undefined ? null : text.startsWith("0x") ? text.slice(2) : hex(unquote(text));
    };
    const headers =
      [.../headers: \{ (.*?) \}(?=,| \})/.exec(body)?.[1].matchAll(/('(?:\\.|[^'])*'): ('(?:\\.|[^'])*')/g) ?? []];
    const record = {
      partition, offset: this.end(one, partition), key: part("key"), value: part("value"),
      headers: headers.map(([, key, value]) => ({ key: unquote(key), value: hex(unquote(value)) })),
    };
    one.extra.push(record);
    return { kind: "records", records: [this.message(one, partition, record.offset)] };
  }

  reset(statement) {
    const [, group, name, partition, to, preview] =
      /^RESET GROUP ('(?:\\.|[^'])*') ON (\S+)(?: PARTITION (\d+))? TO (.+?)( PREVIEW)?$/.exec(statement);
    const info = this.group(unquote(group)), one = this.find(name);
    if (info.members.length && !preview) throw new Refusal(409, "conflict",
      `${info.name} has members, which would not notice new offsets; stop its consumers first (at 0..9)`);
    const rows = info.topics.find((topic) => topic.name === one.name)
      .each.filter((row) => !partition || row.partition === Number(partition));
    return rows.map((row) => {
      const end = this.end(one, row.partition);
      const then = to === "EARLIEST" ? 0 : to === "LATEST" ? end
        : Number(/POSITION (\d+)/.exec(to)?.[1] ?? end / 2 | 0);
      if (!preview) this.positions.set(`${info.name}/${row.partition}`, then);
      return { partition: row.partition, from: row.position, to: then, lag: end - then };
    });
  }

  async run(statement, caller) {
    const changes = !/^(INFO|READ|USE|BEGIN|COMMIT)/.test(statement) && !/PREVIEW$/.test(statement);
    if (changes && caller?.role === "viewer") throw new Refusal(403, "forbidden",
      "the role viewer does not allow this");
    if (!this.majority && /^INFO FOR (TOPIC |GROUP)/.test(statement)) throw new Refusal(503, "retry",
      "no leader is known");
    if (/^INFO FOR /.test(statement)) return { kind: "value", value: this.info(statement.slice(9), caller) };
    if (/^READ FROM /.test(statement)) {
      const wait = / WAIT (\d+)s/.exec(statement), until = Date.now() + (wait?.[1] ?? 0) * 1000;
      for (;;) {
        const answer = this.read(statement);
        if (answer.records.length || Date.now() >= until) return answer;
        await new Promise((resolve) => setTimeout(resolve, 250));
      }
    }
    if (/^PRODUCE /.test(statement)) return this.produce(statement);
    if (/^RESET /.test(statement)) return { kind: "value", value: this.reset(statement) };
    const queue = /^DEFINE GROUP ('[^']*') ON TOPIC (\S+)/.exec(statement);
    const define = /^DEFINE TOPIC (\S+)(?: PARTITIONS (\d+))?/.exec(statement),
    drop = /^DROP TOPIC (\S+)/.exec(statement),
    user = /^DEFINE USER (\S+).* ROLE (\w+) PASSWORD '(.*)'$/.exec(statement);
    const alter = /^ALTER TOPIC (\S+) PARTITIONS (\d+)/.exec(statement);
    if (define) this.topics.push(topic(define[1].replaceAll("`", "").split(".").slice(0, 2).join("."),
      define[1].replaceAll("`", "").split(".")[2], Number(define[2] ?? 1), 0, 100,
      / COMPACT$/.test(statement) ? { compact: {}, retain: undefined } : {}));
    else if (drop) this.topics.splice(this.topics.indexOf(this.find(drop[1])), 1);
    else if (alter) this.find(alter[1]).partitions = Number(alter[2]);
    else if (queue) this.queues.push({ name: unquote(queue[1]), type: "message", topic: queue[2].replaceAll("`", ""),
      in_flight: 1, waiting: 0, held: 0, dead_letters: 0 });
    else if (user) this.users.push({ name: user[1], role: user[2], password: user[3] });
    else if (!/^(USE|BEGIN|COMMIT|DEFINE|ALTER|DROP|GRANT|REVOKE)\b/.test(statement)) throw new Refusal(400, "invalid",
      `expected a statement, found \`${statement.split(" ")[0]}\` (at 0..${statement.split(" ")[0].length})`);
    return { kind: "done" };
  }

  caller(authorization = "") {
    if (!this.users.length) return null;
    const [scheme, rest = ""] = authorization.split(" ");
    const [name, password] = Buffer.from(rest, "base64").toString().split(":");
    const user = scheme === "Bearer" ? this.sessions.get(rest)
      : this.users.find((one) => one.name === name && one.password === password);
    if (!user) throw new Refusal(401, "unauthenticated",
      scheme === "Basic" ? "authentication failed: wrong user name or password" : "authentication required");
    return user;
  }

  async answer(request, body) {
    const caller = this.caller(request.headers.authorization);
    if (request.url === "/session") {
      const token = String(Math.random()).slice(2);
      if (request.method === "POST") this.sessions.set(token, caller);
      return { token, user: caller?.name, expires: iso(Date.now() + 43_200_000) };
    }
    if (request.url === "/decode") throw new Refusal(404, "invalid", "this node has no --registry");
    const results = [];
    for (const statement of body.split(/;(?=(?:[^']*'[^']*')*[^']*$)/).map((one) => one.trim())
      .filter(Boolean)) results.push(await this.run(statement, caller));
    return { results };
  }

  async file(path) {
    const name = path === "/" ? "index.html" : path.replace(/^\/console\//, "");
    if (!/^[\w-]+\.\w+$/.test(name)) throw new Refusal(404, "invalid", "not found");
    return [TYPES[name.split(".")[1]], await readFile(new URL(name, DIRECTORY))];
  }

  /** Listens on `port`, and answers the address of the page. */
  listen(port = 0) {
    this.server = http.createServer(async (request, response) => {
      try {
        if (request.method === "GET") {
          const [type, content] = await this.file(request.url.split("?")[0]);
          response.writeHead(200, { "Content-Type": type, "Content-Security-Policy": POLICY,
            "Cache-Control": "no-cache" }).end(content);
          return;
        }
        if (this.trouble === "silent") return void request.socket.destroy();
        if (this.trouble) throw new Refusal(503, "unavailable", "the node is starting: two of three are away");
        let body = "";
        for await (const part of request) body += part;
        const answer = JSON.stringify(await this.answer(request, body),
          (_, value) => (typeof value === "bigint" ? `#${value}#` : value)).replace(/"#(\d+)#"/g, "$1");
        response.writeHead(200, { "Content-Type": "application/json" }).end(answer);
      } catch (error) {
        response.writeHead(error.status ?? 500, { "Content-Type": "application/json" })
          .end(JSON.stringify({ error: error.message, code: error.code ?? "internal" }));
      }
    });
    return new Promise((resolve) => this.server.listen(port, "127.0.0.1",
      () => resolve(`http://127.0.0.1:${this.server.address().port}/`)));
  }
}

const unquote = (text) => text.slice(1, -1).replace(/\\(.)/g, (_, one) => ({ n: "\n", 0: "\0" })[one] ?? one);

if (import.meta.url === `file://${process.argv[1]}`) console.log(
  await new Mock({ closed: process.argv.includes("--closed") }).listen(9980));

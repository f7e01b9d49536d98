// Real nodes for the tests, and a Kafka client to compare the console with.
//
//   TESSARIDB_UNDER_TEST   the broker
//   CONSOLE_PYTHON         a Python with confluent-kafka and kafka-python

import assert from "node:assert/strict";
import { execFile, execFileSync, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { json } from "node:stream/consumers";
import { after } from "node:test";
import { promisify } from "node:util";
import { eventually } from "./browser.mjs";

const { TESSARIDB_UNDER_TEST: BROKER, CONSOLE_PYTHON: PYTHON } = process.env;
assert(BROKER && PYTHON, "set TESSARIDB_UNDER_TEST and CONSOLE_PYTHON");
export { PYTHON };

export const PLAIN_NAMES = "--kafka-plain-names";
export const PASSWORD = "correct horse";

/** Each test file has a loopback address of its own, so that no other test takes the port of a stopped node. */
const HOST = `127.${randomInt(1, 255)}.${randomInt(255)}.${randomInt(1, 255)}`;
let lastPort = 24_000;

export const directory = mkdtempSync(join(tmpdir(), "console-"));
execFileSync(BROKER, ["certs", directory, "--node", HOST], { stdio: "ignore" });
const [CA, CERTIFICATE, KEY] = ["ca.pem", `${HOST}.pem`, `${HOST}.key`].map((name) => join(directory, name));
export const TLS = ["--tls-cert", CERTIFICATE, "--tls-key", KEY];

const children = new Set();
after(async () => {
  await Promise.all([...children].map(end));
  rmSync(directory, { recursive: true });
});
process.on("exit", () => children.forEach((child) => child.kill("SIGKILL")));

function begin(...args) {
  const child = spawn(...args);
  children.add(child);
  child.on("exit", () => children.delete(child));
  return child;
}

async function end(child) {
  if (children.has(child)) await Promise.all([once(child, "exit"), child.kill("SIGKILL")]);
}

/** Starts a program, and collects the lines that it prints. */
export function background(program, args) {
  const child = begin(program, args, { stdio: ["ignore", "pipe", "inherit"] }), lines = [];
  createInterface(child.stdout).on("line", (line) => lines.push(line));
  return { lines, stop: () => end(child) };
}

/** Runs a program that is read from its standard input, or that reads `input`. Answers its output. */
export async function run(program, args, input, env) {
  const running = promisify(execFile)(program, args,
    { cwd: directory, env: { ...process.env, ...env }, maxBuffer: 1e8, timeout: 120_000 });
  running.child.stdin.end(input);
  return (await running).stdout;
}

const CLIENT = join(import.meta.dirname, "kafka_client.py");
const hex = (part) => (part === null || part === undefined ? null : Buffer.from(part).toString("hex"));
/** A record whose parts are text, bytes or null, in the form of kafka_client.py. */
export const encoded = ({ key, value, headers = [], ...more }) =>
  ({ key: hex(key), value: hex(value), headers: headers.map(([name, part]) => [name, hex(part)]), ...more });

export class Node {
  /** The user of `script`, once the store has one. */
  user = null;

  constructor(flags = [], env = {}) {
    [this.http, this.kafka, this.peer] = [0, 1, 2].map(() => `${HOST}:${++lastPort}`);
    this.url = `${flags.includes(CERTIFICATE) ? "https" : "http"}://${this.http}/`;
    Object.assign(this, { flags, env, data: join(directory, String(lastPort)) });
  }

  static start = (flags, env) => new Node(flags, env).start();

  launch() {
    const log = openSync(`${this.data}.log`, "a");
    const env = { ...process.env, TESSARIDB_DISK_WARNING_PERCENT: "0", TESSARIDB_DISK_WARNING_SECONDS: "0",
      ...this.env };
    this.process = begin(BROKER, [this.data, "--serve", this.http, "--kafka", this.kafka, ...this.flags],
      { stdio: ["ignore", log, log], env });
  }

  async start() {
    this.launch();
    await eventually(() => this.script("INFO FOR STORE")).catch((cause) => {
      throw new Error(readFileSync(`${this.data}.log`, "utf8").slice(-3000), { cause });
    });
    return this;
  }

  kill = () => end(this.process);
  signal = (name) => this.process.kill(name);

  /** Answers the value of the last statement. */
  async script(text, authorization = this.user && `Basic ${btoa(`${this.user}:${PASSWORD}`)}`) {
    const request = (this.url.startsWith("https") ? https : http).request(`${this.url}script`,
      { method: "POST", agent: false, ca: readFileSync(CA), headers: authorization ? { authorization } : {} });
    const [response] = await once(request.end(text), "response");
    const body = await json(response);
    if (response.statusCode !== 200) throw new Error(`${response.statusCode}: ${body.error}`);
    return body.results.at(-1).value;
  }

  /** Declares topics of `main.main`. Each may be followed by its clauses. */
  topics = (...all) => this.script("DEFINE NAMESPACE IF NOT EXISTS main; USE NAMESPACE main; " +
    `DEFINE DATABASE IF NOT EXISTS main; USE DATABASE main; ${all.map((one) => `DEFINE TOPIC ${one}`).join(";")}`);

  async close() {
    await this.script(`DEFINE USER root ROLE owner PASSWORD '${PASSWORD}'`);
    this.user = "root";
  }

  /** Writes the values `from` to `to` - 1, in turn to each of the first `partitions`. */
  numbers(topic, from, to, partitions = 1) {
    const records = Array.from({ length: to - from }, (_, at) => `{ value: '${from + at}', partition: ${
      (from + at) % partitions} }`);
    return this.script(`PRODUCE INTO main.main.${topic} [${records}]`);
  }

  /** What Kafka clients call a topic of `main.main`. */
  kafkaName = (topic) => (this.flags.includes(PLAIN_NAMES) ? topic : `main.main.${topic}`);

  #client = (command, topic, ...more) => [CLIENT, command, this.kafka, this.kafkaName(topic), ...more];

  produce = (topic, records) => run(PYTHON, this.#client("produce", topic), JSON.stringify(records.map(encoded)));
  /** All records of a topic, by partition and offset. */
  consume = async (topic) => JSON.parse(await run(PYTHON, this.#client("consume", topic)));
  /** `offsets`: `[partition, offset, metadata]` for each partition. */
  commit = (group, topic, offsets) => run(PYTHON, this.#client("commit", topic, group), JSON.stringify(offsets));
  /** A member of a group, which commits these offsets and then stays. */
  join = (group, topic, offsets) => background(PYTHON, this.#client("join", topic, group, JSON.stringify(offsets)));
}

/** Three members, `m0` to `m2`. */
export async function cluster(flags = []) {
  const nodes = [0, 1, 2].map(() => new Node());
  for (const node of nodes) {
    node.flags = [...flags, "--cluster-address", node.peer, "--cluster-credential", CERTIFICATE, "--cluster-key", KEY,
      "--cluster-authority", CA, "--cluster-members", nodes.map((one) => one.peer).join()];
  }
  await Promise.all(nodes.map((node) => node.start()));
  for (const [at, { peer }] of nodes.entries()) {
    await eventually(() => nodes[0].script(`DEFINE REPLICA IF NOT EXISTS m${at} AT '${peer}'`));
  }
  await healthy(nodes);
  return nodes;
}

/** Waits until all members vote and have their replicas. A busy machine may still have slow writes. */
export const healthy = (nodes) => eventually(async () => {
  for (const node of nodes) {
    const { members } = await node.script("INFO FOR NODE");
    assert.deepEqual(members.map((one) => one.state), nodes.map(() => "voting"));
    const { problems, not_checked: unchecked } = await node.script("INFO FOR HEALTH");
    const others = problems.filter((one) => !one.subject.startsWith("group ") && one.code !== "writes_slow");
    assert.deepEqual([others, unchecked], [[], undefined]);
  }
});

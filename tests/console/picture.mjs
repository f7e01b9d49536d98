// Takes docs/use/console.png from a real store: three members, with the clients of traffic.py. It takes about two minutes.
//
//   node tests/console/picture.mjs target/release/tessaridb
//
// It needs what browser.mjs needs, and CONSOLE_PYTHON: a Python with confluent-kafka.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

const { chromium } = createRequire(import.meta.url)("playwright-core");
const { CHROMIUM = "/usr/bin/chromium", CONSOLE_PYTHON = "python3" } = process.env;
const binary = process.argv[2];
assert(binary, "name the tessaridb binary");
const inRepository = (path) => fileURLToPath(new URL(`../../${path}`, import.meta.url));
// The charts show only what the open page has seen.
const [SETTLE_SECONDS, WATCH_SECONDS] = [15, 70];
const TOPICS = `
  DEFINE TOPIC orders PARTITIONS 6 BY customer;
  DEFINE TOPIC shipments PARTITIONS 3 BY customer;
  DEFINE TOPIC carts PARTITIONS 6 BY customer COMPACT;
  DEFINE TOPIC clicks PARTITIONS 12 BY customer RETAIN 7d;`;

const directory = mkdtempSync(join(tmpdir(), "console-picture-"));
const cluster = spawn(inRepository("deploy/local-cluster"), [directory, "--free-ports", "--binary", binary],
  { stdio: ["ignore", "pipe", "inherit"] });
const stopped = once(cluster, "exit");
let traffic, browser;
try {
  for await (const line of createInterface(cluster.stdout)) if (line.includes("The console is at")) break;
  const { one } = JSON.parse(readFileSync(join(directory, "ports.json"), "utf8"));
  execFileSync(binary, ["--at", `127.0.0.1:${one.http}`, "-e", TOPICS]);
  browser = await chromium.launch({ executablePath: CHROMIUM });
  const page = await browser.newPage({ viewport: { width: 1440, height: 800 } });
  traffic = spawn(CONSOLE_PYTHON, [inRepository("tests/console/traffic.py"), `127.0.0.1:${one.kafka}`,
    String(2 * (SETTLE_SECONDS + WATCH_SECONDS))], { stdio: "inherit" });
  await sleep(SETTLE_SECONDS * 1000);
  await page.goto(`http://127.0.0.1:${one.http}/#/overview`);
  await page.getByRole("row").filter({ hasText: "billing" }).first().waitFor();
  await sleep(WATCH_SECONDS * 1000);
  await page.screenshot({ path: inRepository("docs/use/console.png"), fullPage: true });
} finally {
  traffic?.kill();
  await browser?.close();
  cluster.kill();
  await stopped;
  rmSync(directory, { recursive: true });
}

// Measures what an open page costs an otherwise idle store, in percent of a core:
//
//   node tests/console/cost.mjs URL PID..
//
// The PIDs are those of the members. It needs Linux, and what browser.mjs needs.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const { chromium } = createRequire(import.meta.url)("playwright-core");
const [url, ...pids] = process.argv.slice(2);
const SECONDS = 30;

/** CPU time of the members in seconds. The kernel counts hundredths. */
const spent = () => pids.reduce((sum, pid) => {
  const [user, system] = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ").slice(11, 13);
  return sum + (Number(user) + Number(system)) / 100;
}, 0);

async function measure(what) {
  const before = spent();
  await sleep(SECONDS * 1000);
  const percent = (100 * (spent() - before)) / SECONDS;
  console.log(`${percent.toFixed(2)} %  ${what}`);
}

await measure("without a page");
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });
const page = await browser.newPage();
for (const view of ["overview", "topics", "groups", "connectors", "query"]) {
  await page.goto(`${url}#/${view}`);
  await page.locator("main h1").waitFor();
  await measure(view);
}
await browser.close();

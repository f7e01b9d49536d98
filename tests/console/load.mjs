// Finds out from the overview why a store is slow. tests/it/operations/slow.rs runs this.
//
//   node tests/console/load.mjs URL PID     m1 has a slow disk, the client "wire" writes, and PID is the process of m2

import assert from "node:assert/strict";
import { launch } from "./browser.mjs";

const [url, pid] = process.argv.slice(2);
const browser = await launch();
let step = 0;
const pauses = setInterval(() => process.kill(Number(pid), ++step % 4 ? "SIGSTOP" : "SIGCONT"), 100);
try {
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 } });
  page.setDefaultTimeout(60_000);
  const wrong = [];
  page.on("pageerror", (error) => wrong.push(error.stack));
  await page.goto(url);
  const region = (name) => page.getByRole("region", { name, exact: true });
  const problem = (hasText) => region("Needs attention").getByRole("listitem").filter({ hasText });
  await problem(/the disk of m1 is \w+: a sync takes \d+ ms/).getByText("iostat").waitFor();
  await problem("m2 is starved of CPU").getByRole("link", { name: "member m2" }).waitFor();
  await page.getByRole("link", { name: /\d+ to look at/ }).waitFor();
  await region("Resources").getByRole("row", { name: /^m1 .* \d\d[\d.]* ms/ }).waitFor();
  await region("Busiest clients").locator("tbody tr").first().getByText("wire").waitFor();
  await page.setViewportSize({ width: 390, height: 844 });
  await page.waitForFunction(() => document.documentElement.scrollWidth === 390);
  await page.getByRole("link", { name: "All clients" }).click();
  await page.getByRole("heading", { name: /^Clients/, level: 1 }).waitFor();
  assert.deepEqual(wrong, []);
} finally {
  clearInterval(pauses);
  process.kill(Number(pid), "SIGCONT");
  await browser.close();
}

// The charts of the overview begin with what happened before the page was opened. tests/it/operations/admin.rs runs
// this.
//
//   node tests/console/history.mjs URL      the node has at least three samples, and took writes between the first two

import assert from "node:assert/strict";
import { launch } from "./browser.mjs";

const browser = await launch();
try {
  const page = await browser.newPage();
  page.setDefaultTimeout(60_000);
  await page.goto(process.argv[2]);
  // Nothing is written now, so only the history can show an append.
  const chart = page.getByRole("img", { name: /^Append latency: .*at most (?!0 )\d/ });
  assert.match(await chart.locator("path.line").getAttribute("d"), /^M/);
} finally {
  await browser.close();
}

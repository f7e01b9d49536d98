// Finds a flooding client in the console, and throttles it. tests/it/security/tenants/clients.rs runs this.
//
//   node tests/console/clients.mjs URL CLIENT_ID     the client writes through the member m1, and m2 is down

import assert from "node:assert/strict";
import { launch } from "./browser.mjs";

const [url, id] = process.argv.slice(2);
const browser = await launch();
try {
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 } });
  page.setDefaultTimeout(60_000);
  const wrong = [];
  page.on("pageerror", (error) => wrong.push(error.stack));
  await page.goto(url);
  await page.getByRole("navigation").getByRole("link", { name: "Clients" }).click();
  await page.getByText("The figures of member m2 are missing").waitFor();
  const busiest = page.locator("tbody tr").first().filter({ hasText: id });
  await busiest.getByRole("cell", { name: "m1", exact: true }).waitFor();
  assert.equal(await busiest.locator(".status").count(), 0, "the client is not throttled yet");

  await busiest.getByRole("button", { name: "Set quota" }).click();
  await page.getByLabel("Write rate").fill("200000");
  assert.equal(await page.locator("img").count(), 0, "the client id stays text");
  await page.getByRole("button", { name: "Set the quota" }).click();
  await busiest.locator(".status.warning").waitFor();

  await page.getByLabel("Filter clients").fill("http");
  await busiest.waitFor({ state: "detached" });
  await page.getByRole("row").filter({ hasText: "Mozilla" }).waitFor();
  await page.getByLabel("Filter clients").fill("");
  await page.setViewportSize({ width: 390, height: 844 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390, "the view fits a phone");
  assert.deepEqual(wrong, []);
} finally {
  await browser.close();
}

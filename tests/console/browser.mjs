// Headless Chromium for the tests. Node.js has to find playwright-core (NODE_PATH), and chromium has to be on the PATH.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { delimiter } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const { chromium } = createRequire(import.meta.url)("playwright-core");

export const HOSTILE = "<img src=x onerror=alert(1)>";
// For events that must happen, far above any normal duration.
const TIMEOUT = Number(process.env.CONSOLE_TIMEOUT ?? 60_000);

export function launch() {
  const executablePath = process.env.PATH.split(delimiter).map((directory) => `${directory}/chromium`).find(existsSync);
  assert(executablePath, "chromium is not on the PATH");
  // Without these, chromium looks for hosts of its maker.
  const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update",
    "--disable-sync"];
  return chromium.launch({ executablePath, args });
}

/** Runs `use` on a new page, which must not run foreign scripts, break its policy, or load from another host. If that
 * fails, prints what the page shows. */
export async function withPage(browser, url, use, settings) {
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 }, timezoneId: "UTC",
    permissions: ["clipboard-read", "clipboard-write"], ...settings });
  context.setDefaultTimeout(TIMEOUT);
  const page = await context.newPage(), wrong = [];
  page.on("crash", () => wrong.push("the page crashed"));
  page.on("dialog", (dialog) => (wrong.push(`a script ran: ${dialog.message()}`), dialog.dismiss()));
  page.on("pageerror", (error) => wrong.push(error.stack));
  page.on("request", (request) => new URL(request.url()).origin === new URL(url).origin ||
    /^(data|blob):/.test(request.url()) || wrong.push(`loads ${request.url()}`));
  // Refused requests are part of the tests, and members are killed.
  page.on("console", (message) => message.type() === "error" && !/Failed to load resource/.test(message.text()) &&
    wrong.push(message.text()));
  const dialog = page.getByRole("dialog");
  try {
    await use({
      page, dialog,
      go: (hash) => page.goto(`${url}${hash}`),
      fine: () => assert.deepEqual(wrong, []),
      button: (name, within = page) => within.getByRole("button", { name, exact: true }),
      field: (label) => page.getByLabel(label, { exact: true }),
      clipboard: () => page.evaluate(() => globalThis.navigator.clipboard.readText()),
    });
    assert.deepEqual(wrong, []);
  } catch (error) {
    const shows = await page.locator("body").innerText({ timeout: 5000 }).catch(String);
    console.error({ at: page.url(), shows: shows.replace(/\s+/g, " ").slice(0, 3000), wrong });
    throw error;
  } finally {
    await context.close();
  }
}

export const heading = (page, name) => page.getByRole("heading", { name, level: 1 }).waitFor();
export const row = (page, text) => page.getByRole("row").filter({ hasText: text });
export const problem = (page, text) =>
  page.getByRole("region", { name: "Needs attention" }).getByRole("listitem").filter({ hasText: text });
/** The values in the list of messages, from the top. */
export const values = (page) => page.locator(".messages td.value").allInnerTexts();

export async function signIn(page, user, password) {
  await page.getByLabel("Name").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Sign in" }).click();
}

/** Repeats `attempt` until it does not throw. */
export async function eventually(attempt) {
  for (const end = Date.now() + TIMEOUT; ; await sleep(100)) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > end) throw error;
    }
  }
}

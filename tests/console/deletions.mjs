// Deletes messages, offsets and a group. tests/it/operations/admin.rs prepares the store, and checks what is left.
//
//   node tests/console/deletions.mjs URL

import assert from "node:assert/strict";
import { launch } from "./browser.mjs";

const browser = await launch();
try {
  const page = await browser.newPage();
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack));
  page.setDefaultTimeout(60_000);
  const dialog = page.getByRole("dialog");
  const button = (name) => page.getByRole("button", { name, exact: true });

  await page.goto(`${process.argv[2]}#/topics/main/main/payments`);
  await button("Delete messages").click();
  await dialog.getByLabel("Which messages").selectOption("POSITION");
  await dialog.getByLabel("Offset", { exact: true }).fill("1");
  assert(await button("Delete the messages").isDisabled(), "the topic's name must be typed first");
  await dialog.getByLabel("Type payments").fill("payments");
  await button("Delete the messages").click();
  await page.getByText("Deleted 1 message").waitFor();
  await page.getByRole("columnheader", { name: "Last offset" }).waitFor();
  await button("Delete messages").click();
  await dialog.getByLabel("Type payments").fill("payments");
  await button("Delete the messages").click();
  await page.getByText("Deleted 2 messages").waitFor();

  await page.goto(`${process.argv[2]}#/groups/billing`);
  const refunds = page.getByRole("region", { name: "refunds", exact: true });
  await refunds.waitFor();
  await button("Delete offsets").click();
  await dialog.getByLabel("Topic").selectOption("main.main.refunds");
  await button("Delete the offsets").click();
  await refunds.waitFor({ state: "detached" });
  await button("Delete group").click();
  await dialog.getByLabel("Type billing").fill("billing");
  await button("Delete the group").click();
  await page.getByRole("heading", { name: /^Groups/, level: 1 }).waitFor();
  assert.deepEqual(errors, []);
} finally {
  await browser.close();
}

// Clicks through every view of the console, as a person would, and fails at the first thing that is wrong.
//
//   node tests/console/check.mjs URL       an open store, such as tests/it/operations/console.rs makes: with the topic
//                                          shop.orders.payments, and the group nightly-report, which is behind
//
//   CONSOLE_KILL    the process id of the member m2, which is killed in the middle
//   CONSOLE_CONNECTOR=1  looks only at the stopped connector and the record of tests/it/connect/console.rs
//   CONSOLE_OWNER   name:password. Closes the store with this user instead, and looks at it with a sign-in

import assert from "node:assert/strict";
import { HOSTILE, heading, launch, row, signIn, withPage } from "./browser.mjs";

const { CONSOLE_CONNECTOR, CONSOLE_OWNER, CONSOLE_KILL } = process.env;
const [, , url] = process.argv;

async function overview({ page, go }) {
  await go("#/overview");
  await heading(page, "Overview");
  const members = page.getByRole("region", { name: "Members", exact: true });
  await members.getByRole("img", { name: /leads/ }).first().waitFor();
  assert.equal(await members.getByRole("columnheader").count(), 3, "a column for each member");
  // Rates need two samples.
  await page.getByRole("img", { name: /^In: [1-9]/ }).waitFor();
  await page.getByRole("img", { name: /^Append latency: [\d.]+ m?s/ }).waitFor();
  const groups = page.getByRole("region", { name: "Groups", exact: true });
  await groups.getByRole("link", { name: "nightly-report" }).waitFor();
  await members.getByRole("columnheader").first().getByRole("link").click();
  await page.getByRole("region", { name: /^Member / }).getByText("Kafka clients").waitFor();
}

/** By keyboard alone: declares a topic and writes a record whose parts try to run scripts. */
async function topicAndMessage({ page, go, fine }) {
  await go("#/overview");
  await heading(page, "Overview");
  await page.keyboard.press("g");
  await page.keyboard.press("t");
  await heading(page, /^Topics/);
  await row(page, "payments").first().waitFor();
  await page.keyboard.press("n");
  await page.keyboard.type("checked-topic");
  await page.getByLabel("Database").fill("shop.orders");
  await page.keyboard.press("Enter");
  await heading(page, /^checked-topic/);
  await page.getByRole("button", { name: "Produce" }).waitFor();
  await page.keyboard.press("n");
  await page.keyboard.type(HOSTILE);
  await page.getByLabel("Value", { exact: true }).fill(`{"amount": 12345678901234567890, "by": "${HOSTILE}"}`);
  for (const [at, name] of ["source", HOSTILE].entries()) {
    await page.getByRole("button", { name: "Add a header" }).click();
    await page.getByLabel(`Name of header ${at + 1}`).fill(name);
    await page.getByLabel(`Header ${at + 1}`, { exact: true }).fill(HOSTILE);
  }
  await page.getByRole("dialog").getByRole("button", { name: "Produce" }).click();
  // The page follows the topic.
  await row(page, "12345678901234567890").first().getByRole("button").click();
  await page.getByLabel("Value", { exact: true }).getByText("12345678901234567890").waitFor();
  await page.getByText("source", { exact: true }).waitFor();
  await page.screenshot();
  fine();
}

/** Declares a compacted topic. The form's default retention must not apply to it. */
async function compactedTopic({ page, go, fine }) {
  await go("#/topics");
  await page.getByRole("button", { name: "New topic" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Name").fill("balances");
  await dialog.getByLabel("Database").fill("shop.orders");
  await dialog.getByLabel("Store").selectOption("on");
  await dialog.getByLabel("Key field").fill("account");
  await dialog.getByLabel("Statement").filter({ hasText: /balances PARTITIONS 3 BY account COMPACT$/ }).waitFor();
  await dialog.getByRole("button", { name: "Declare" }).click();
  await heading(page, /^balances/);
  await page.getByText("newest of each key", { exact: true }).waitFor();
  await page.getByRole("button", { name: "Settings" }).click();
  await dialog.getByLabel("Store").selectOption("");
  await dialog.getByLabel("Statement").filter({ hasText: /balances COMPACT NONE$/ }).waitFor();
  await dialog.getByRole("button", { name: "Cancel" }).click();
  fine();
}

/** Anybody may send a link. Opening it runs no statement that it holds. */
async function links({ page, go, fine }) {
  const drop = "DROP TOPIC shop.orders.`checked-topic`";
  const link = (path, query = {}) => go(`#/${path.map(encodeURIComponent).join("/")}?${new URLSearchParams(query)}`);
  const payments = ["topics", "shop", "orders", "payments"];
  for (const query of [{ from: `1h; ${drop} --` }, { partition: `0; ${drop} --` }]) {
    await link(payments, query);
    await page.getByRole("region", { name: "Messages" }).getByRole("row").nth(1).waitFor();
  }
  await link([...payments.slice(0, 3), `payments\`; ${drop} --`]);
  await page.getByText("This cannot be shown").waitFor();
  await go("#/topics");
  await row(page, "checked-topic").waitFor();
  fine();
}

async function partsOfTopic({ page, go }) {
  await go("#/topics/shop/orders/payments/partitions");
  await page.getByRole("columnheader", { name: "Leader" }).waitFor();
  assert(await page.getByRole("region", { name: "Partitions" }).getByRole("row").count() > 2);
  await go("#/topics/shop/orders/payments/consumers");
  await page.getByRole("heading", { name: /^payments/ }).waitFor();
  await go("#/topics/shop/orders/payments?from=offset&partition=0&offset=1");
  await page.getByRole("region", { name: "Messages" }).getByRole("row").nth(1).waitFor();
  await page.getByRole("button", { name: "More" }).click();
  await page.getByRole("region", { name: "Messages" }).getByRole("row").nth(60).waitFor();
}

/** Which consumer is behind, and how old is its oldest unread message? Then moves it to the end. */
async function groups({ page, go, fine }) {
  await go("#/groups");
  await row(page, HOSTILE).waitFor();
  await row(page, "nightly-report").getByText(/\d[smhd] ago/).waitFor();
  await row(page, "nightly-report").getByRole("link").click();
  await page.getByRole("img", { name: /^Lag: / }).waitFor();
  await page.getByRole("button", { name: "Reset offsets" }).click();
  await page.getByLabel("Continue from").selectOption("LATEST");
  await page.getByRole("table", { name: "What would change" }).getByRole("row").nth(1).waitFor();
  await page.getByRole("dialog").getByRole("button", { name: "Reset" }).click();
  await page.getByText("The group continues from the new offsets").waitFor();
  fine();
}

async function script({ page, go, fine }) {
  await go("#/query");
  const field = page.getByLabel("TessariQL", { exact: true });
  await page.getByRole("button", { name: /LAST 10/ }).waitFor();
  await field.fill("");
  await field.pressSequentially("READ FROM checked");
  await page.getByRole("option", { name: /checked-topic/ }).waitFor();
  await page.keyboard.press("Tab");
  assert.equal(await field.inputValue(), "READ FROM shop.orders.`checked-topic`");
  await page.keyboard.press("Control+Enter");
  await page.getByRole("cell", { name: HOSTILE }).first().waitFor();
  await field.fill(`DEFINE GROUP 'sorters' ON TOPIC shop.orders.\`checked-topic\` ACK DEADLINE 1m; INFO FOR QUEUES`);
  await page.keyboard.press("Control+Enter");
  await page.getByText("in_flight").first().waitFor();
  await field.fill("INFO FOR TOPIC shop.orders.nothing");
  await page.keyboard.press("Control+Enter");
  await page.getByRole("alert").filter({ hasText: "does not exist" }).waitFor();
  await page.getByText("History").click();
  await page.getByRole("listitem").filter({ hasText: "READ FROM" }).first().waitFor();
  await go("#/connectors");
  await heading(page, /^Connectors/);
  await go("#/queues");
  await row(page, "sorters").getByRole("link", { name: "checked-topic" }).click();
  await heading(page, /^checked-topic/);
  fine();
}

/** A record in Avro waits for a connector that has stopped. */
async function stoppedConnector({ page, go, fine }) {
  await go("#/overview");
  await page.getByRole("region", { name: "Needs attention" }).getByText("the connector fraud has stopped").waitFor();
  await go("#/connectors");
  await row(page, "fraud").getByText("Stopped").waitFor();
  await go("#/topics/shop/orders/payments");
  await row(page, '{"cents":500}').getByRole("button").click();
  await page.getByRole("heading", { name: /AVRO Payment, schema 1/ }).waitFor();
  await page.getByRole("button", { name: "Produce again" }).click();
  assert.equal(await page.getByRole("dialog").getByLabel("Value", { exact: true }).inputValue(), "0000000001e807");
  assert.equal(await page.getByLabel("Type of value").inputValue(), "bytes");
  fine();
}

/** Another member ends. The page says which, and goes on. */
async function loss({ page, go, fine }, name, kill) {
  await go("#/overview");
  await page.getByRole("img", { name: /leads/ }).first().waitFor();
  await kill();
  await page.getByRole("columnheader", { name }).getByText("unreachable").waitFor();
  await page.getByRole("region", { name: "Needs attention" }).getByText(`member ${name}`).first().waitFor();
  await go("#/topics");
  await row(page, "payments").first().waitFor();
  await go("#/topics/shop/orders/payments/messages");
  await page.getByRole("region", { name: "Messages" }).getByRole("row").nth(1).waitFor();
  fine();
}

/** No view is wider than a phone, whatever it shows. */
const phone = (prepare) => withPage(browser, url, async (one) => {
  await one.go("");
  await prepare?.(one.page);
  for (const hash of ["overview", "topics", "topics/shop/orders/payments", "topics/shop/orders/payments/partitions",
    "groups", "groups/nightly-report", "queues", "connectors", "clients", "query", "users"]) {
    await one.go(`#/${hash}`);
    await one.page.locator("main h1").waitFor();
    const width = await one.page.evaluate(() => document.documentElement.scrollWidth);
    assert(width <= 390, `${hash} is ${width} pixels wide`);
    if (prepare) continue;
    if (hash === "overview") {
      const tiles = one.page.getByRole("img", { name: /leads/ }).first();
      const scale = await tiles.evaluate((svg) => svg.getScreenCTM().a);
      assert(scale >= 1, `partitions are drawn at ${scale} of their size`);
    } else if (hash.endsWith("/partitions")) {
      const table = one.page.getByRole("region", { name: "Partitions" }).last();
      const hidden = await table.evaluate((region) => region.scrollWidth - region.clientWidth);
      assert(hidden <= 0, `${hidden} pixels of the partitions are cut off`);
    }
  }
}, { viewport: { width: 390, height: 844 }, colorScheme: "dark" });

/** Grants a group to the user `clerk`, and revokes it. */
async function editGrants(page) {
  await page.getByRole("button", { name: "New user" }).click();
  await page.getByLabel("Name").fill("clerk");
  await page.getByLabel("Password").fill("clerk-password");
  await page.getByRole("button", { name: "Declare" }).click();
  const granted = page.getByText("Is granted read on GROUP 'billing'.");
  await row(page, "clerk").getByRole("button", { name: "Grant" }).click();
  await page.getByLabel("Kind").selectOption("group");
  await page.getByLabel("Name or prefix").fill("billing");
  await page.getByRole("dialog").getByRole("button", { name: "Grant" }).click();
  await granted.waitFor();
  await row(page, "clerk").getByRole("button", { name: "Revoke" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Revoke" }).click();
  await granted.waitFor({ state: "detached" });
}

/** Closes an open store, and looks at it as somebody who may only read. */
async function closedStore({ page, go, fine }) {
  const [owner, password] = CONSOLE_OWNER.split(":");
  const signOut = async () => {
    await page.locator("header summary").click();
    await page.getByRole("button", { name: "Sign out" }).click();
  };
  await go("#/users");
  await page.getByRole("button", { name: "Declare the owner" }).click();
  await page.getByLabel("Name").fill(owner);
  for (const label of ["Password", "Type it again"]) await page.getByLabel(label).fill(password);
  await page.getByRole("button", { name: "Require authentication" }).click();
  await row(page, owner).waitFor();
  await signOut();
  await signIn(page, owner, "wrong");
  await page.getByRole("alert").filter({ hasText: "wrong" }).waitFor();
  await signIn(page, owner, password);
  await row(page, owner).waitFor();
  await page.getByRole("button", { name: "New user" }).click();
  await page.getByLabel("Name").fill("reader");
  await page.getByLabel("Password").fill("reader-password");
  await page.getByRole("button", { name: "Declare" }).click();
  await row(page, "reader").waitFor();
  await editGrants(page);
  await go("#/query");
  await page.getByRole("button", { name: "Run" }).click();
  await page.getByRole("region", { name: "Results" }).waitFor();
  await signOut();
  await signIn(page, "reader", "reader-password");
  await heading(page, "TessariQL");
  assert.equal(await page.getByRole("region", { name: "Results" }).count(), 0,
    "the next user sees nothing of the last one");
  await go("#/users");
  await page.getByText("You are signed in as reader").waitFor();
  await go("#/topics");
  await row(page, "payments").first().waitFor();
  assert.equal(await page.getByRole("button", { name: "New topic" }).count(), 0,
    "a viewer is offered nothing that is refused");
  await go("#/topics/shop/orders/payments");
  await page.getByRole("region", { name: "Messages" }).getByRole("row").nth(1).waitFor();
  assert.equal(await page.getByRole("button", { name: /^(Produce|Drop|Settings)$/ }).count(), 0);
  fine();
  await phone((page) => signIn(page, "reader", "reader-password"));
}

async function everyView(one) {
  for (const check of [overview, topicAndMessage, links, partsOfTopic, groups, script, compactedTopic]) {
    await check(one);
    console.log(`${check.name} is fine`);
  }
  await phone();
  if (CONSOLE_KILL) await loss(one, "m2", () => process.kill(Number(CONSOLE_KILL), "SIGKILL"));
  await one.go("#/topics/shop/orders/checked-topic");
  await one.page.getByRole("button", { name: "Drop" }).click();
  await one.page.getByLabel("to confirm").fill("checked-topic");
  await one.page.getByRole("button", { name: "Drop the topic" }).click();
  await heading(one.page, /^Topics/);
}

const browser = await launch();
try {
  await withPage(browser, url, CONSOLE_OWNER ? closedStore : CONSOLE_CONNECTOR ? stoppedConnector : everyView);
  console.log("all is fine");
} finally {
  await browser.close();
}

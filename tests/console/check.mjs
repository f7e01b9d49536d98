// Clicks through every view of the console, as a person would, and fails at the first thing that is wrong.
//
//   node tests/console/check.mjs           against the pretended store in mock.mjs, open and closed: some seconds
//   node tests/console/check.mjs URL       against an open store, such as tests/it/operations/console.rs makes: with the topic
//                                          shop.orders.payments, and the group nightly-report, which is behind
//
// Node.js has to find playwright-core (NODE_PATH), and chromium has to be on the PATH.
//
//   CONSOLE_KILL    the process id of the member m2, which is killed in the middle
//   CONSOLE_PYTHON  a Python with confluent-kafka, to run the code that the page proposes
//   CONSOLE_KCAT=1  kcat is there, too
//   CONSOLE_CONNECTOR=1  looks only at the stopped connector and the record of tests/it/connect/console.rs
//   CONSOLE_OWNER   name:password. Closes the store with this user instead, and looks at it with a sign-in

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { delimiter } from "node:path";
import { existsSync } from "node:fs";
import { HOSTILE, Mock } from "./mock.mjs";

const { chromium } = createRequire(import.meta.url)("playwright-core");

const { CONSOLE_CONNECTOR, CONSOLE_OWNER, CONSOLE_KILL, CONSOLE_PYTHON, CONSOLE_KCAT, PATH } = process.env;
const browserPath = PATH.split(delimiter).map((directory) => `${directory}/chromium`).find(existsSync);
assert(browserPath, "chromium is not on the PATH");
// For events that must happen, far above any normal duration.
const TIMEOUT = Number(process.env.CONSOLE_TIMEOUT ?? 60_000);

/** The pages, to report what they show if a check fails. */
const opened = [];

async function explain({ page, wrong, failed }) {
  if (page.isClosed()) return;
  const text = await Promise.race([page.locator("body").innerText({ timeout: 5000 }).catch(String),
    new Promise((resolve) => setTimeout(resolve, 6000, "nothing: the page is stuck"))]);
  console.error({ at: page.url(), shows: text, wrong, failed: failed.slice(-10) });
}

/** A page that must not run foreign scripts, break its policy, or load anything from another host. */
async function openPage(browser, url, settings) {
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 },
    permissions: ["clipboard-read", "clipboard-write"], ...settings });
  context.setDefaultTimeout(TIMEOUT);
  const page = await context.newPage(), wrong = [], failed = [];
  opened.push({ page, wrong, failed });
  page.on("requestfailed", (request) => failed.push(`${request.url()}: ${request.failure()?.errorText}`));
  page.on("crash", () => wrong.push("the page crashed"));
  page.on("dialog", (dialog) => (wrong.push(`a script ran: ${dialog.message()}`), dialog.dismiss()));
  page.on("pageerror", (error) => wrong.push(error.stack));
  page.on("request", (request) => new URL(request.url()).origin === new URL(url).origin ||
    /^(data|blob):/.test(request.url()) || wrong.push(`loads ${request.url()}`));
  // Refused requests are part of the tests, and members are killed.
  page.on("console", (message) => message.type() === "error" && !/Failed to load resource/.test(message.text()) &&
    wrong.push(message.text()));
  const fine = () => assert.deepEqual(wrong, []);
  return { page, fine, go: (hash) => page.goto(`${url}${hash}`), close: () => context.close() };
}

const heading = (page, name) => page.getByRole("heading", { name, level: 1 }).waitFor();
const row = (page, text) => page.getByRole("row").filter({ hasText: text });

async function signIn(page, user, password) {
  await page.getByLabel("Name").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Sign in" }).click();
}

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
  await page.getByLabel("Headers").fill(`source: web\n${HOSTILE.replace("=x", "")}: ${HOSTILE}`);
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

/** Finds one message by its key, and runs the proposed code. */
async function findAndCopy({ page, go, fine }) {
  await go("#/topics/shop/orders/checked-topic/messages");
  const produce = async (key, value) => {
    await page.getByRole("button", { name: "Produce", exact: true }).click();
    await page.getByLabel("Key", { exact: true }).fill(key);
    await page.getByLabel("Value", { exact: true }).fill(value);
    await page.getByRole("dialog").getByRole("button", { name: "Produce" }).click();
    await row(page, value.split("\n")[0]).first().waitFor();
  };
  // A shell would run the second one if it were not quoted.
  const odd = "it's $(echo run) `echo run` \\n \"x\"";
  await produce("c-17", "needle");
  await produce(odd, `first ${odd}\nsecond`);
  await page.getByLabel("Key is").fill("c-17");
  await page.keyboard.press("Enter");
  await row(page, HOSTILE).first().waitFor({ state: "detached" });
  assert.equal(await row(page, "needle").count(), 1);
  await page.getByLabel("Key is").fill("");
  await row(page, "first it's").first().getByRole("button").click();
  await page.getByRole("button", { name: "Copy as client code" }).click();
  const run = { Python: CONSOLE_PYTHON && ((code) => execFileSync(CONSOLE_PYTHON, ["-c", code])),
    kcat: CONSOLE_KCAT && ((code) => execFileSync("sh", ["-c", code])), Java: null };
  const codes = {};
  for (const language of Object.keys(run)) {
    await page.getByRole("button", { name: language }).click();
    await page.getByRole("button", { name: "Copy", exact: true }).click();
    codes[language] = await page.evaluate(() => navigator.clipboard.readText());
    assert.match(codes[language], /shop\.orders\.checked-topic/);
    // The default of Java clients, but not of those that use librdkafka.
    if (language !== "Java") assert.match(codes[language], /"?partitioner"?(: "|=)murmur2_random/);
  }
  await page.keyboard.press("Escape");
  await page.getByLabel("Key is").fill(odd);
  await page.keyboard.press("Enter");
  const same = row(page, "first it's");
  for (const [language, act] of Object.entries(run)) {
    if (!act) continue;
    const before = await same.count();
    act(codes[language]);
    // It arrives with the same key, or the filter would hide it.
    await same.nth(before).waitFor();
  }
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
  await page.keyboard.press("Enter");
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
  assert.equal(await page.getByRole("dialog").getByLabel("Value", { exact: true }).inputValue(), "0x0000000001e807");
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

/** This member itself starts, answers, and no longer answers. */
async function ownTrouble(browser, store, url) {
  const { page, fine, close } = await openPage(browser, url);
  store.trouble = "starting";
  await page.goto(url);
  await page.getByText("two of three are away").waitFor();
  store.trouble = null;
  await heading(page, "Overview");
  await page.getByRole("img", { name: /leads/ }).first().waitFor();
  store.trouble = "silent";
  await page.getByRole("alert").getByRole("link", { name: /:9081/ }).waitFor();
  store.trouble = null;
  await page.getByRole("alert").waitFor({ state: "detached" });
  fine();
  await close();
}

/** Without a majority, the overview keeps the partitions that it knows, and says how old they are. */
async function lostMajority(browser, store, url) {
  const { page, fine, close } = await openPage(browser, url);
  await page.clock.install();
  await page.goto(url);
  const tiles = page.getByRole("img", { name: /leads/ }).first();
  await tiles.waitFor();
  store.majority = false;
  // The next question, then the time after which its answer is late.
  for (const ms of [11_000, 6000]) await page.clock.fastForward(ms);
  await page.getByRole("heading", { name: /^Members .* as of \d/ }).waitFor();
  assert(await tiles.isVisible());
  await page.reload();
  await row(page, "payments").first().waitFor();
  store.majority = true;
  fine();
  await close();
}

/** The page loads again if one of its files did not arrive. */
async function lostFile(browser, url) {
  const { page, fine, close } = await openPage(browser, url);
  await page.route("**/series.js", (route) => route.abort(), { times: 1 });
  await page.goto(url);
  await heading(page, "Overview");
  fine();
  await close();
}

/** A page may have a session of a store that has no users any more. */
async function oldSession(browser, url) {
  const { page, fine, close } = await openPage(browser, url);
  await page.addInitScript(() => Object.assign(sessionStorage, { "tessaridb.user": "ada", "tessaridb.token": "old" }));
  await page.goto(url);
  await page.getByRole("link", { name: "open store" }).waitFor();
  fine();
  await close();
}

/** The topic's first messages are deleted while 1,800 are written each second. */
async function rateWithRetention(browser, url) {
  const { page, fine, close } = await openPage(browser, url);
  await page.goto(`${url}#/topics`);
  await row(page, "ops.logs.metrics").getByRole("cell", { name: /^\d,\d{3}$/ }).waitFor();
  fine();
  await close();
}

/** No view is wider than a phone, whatever it shows. */
async function phone(browser, url, prepare) {
  const one = await openPage(browser, url, { viewport: { width: 390, height: 844 }, colorScheme: "dark" });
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
  one.fine();
  await one.close();
}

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
async function closedStore(browser, url, [owner, password], open) {
  const one = await openPage(browser, url);
  const { page, go, fine } = one;
  const signOut = async () => {
    await page.locator("header summary").click();
    await page.getByRole("button", { name: "Sign out" }).click();
  };
  await go("#/users");
  if (open) {
    await page.getByRole("button", { name: "Declare the owner" }).click();
    await page.getByLabel("Name").fill(owner);
    await page.getByLabel("Password").fill(password);
    await page.getByRole("button", { name: "Require authentication" }).click();
    await row(page, owner).waitFor();
    await signOut();
  }
  await signIn(page, owner, "wrong");
  await page.getByRole("alert").filter({ hasText: "wrong" }).waitFor();
  await signIn(page, owner, password);
  await row(page, owner).waitFor();
  await page.getByRole("button", { name: "New user" }).click();
  await page.getByLabel("Name").fill("reader");
  await page.getByLabel("Password").fill("reader-password");
  await page.getByRole("button", { name: "Declare" }).click();
  await row(page, "reader").waitFor();
  if (CONSOLE_OWNER) await editGrants(page);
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
  await phone(browser, url, (page) => signIn(page, "reader", "reader-password"));
  await one.close();
}

async function everyView(browser, url, lost, kill) {
  const one = await openPage(browser, url);
  for (const check of [overview, topicAndMessage, findAndCopy, links, partsOfTopic, groups, script, compactedTopic]) {
    await check(one);
    console.log(`${check.name} is fine`);
  }
  await phone(browser, url);
  if (kill) await loss(one, lost, kill);
  await one.go("#/topics/shop/orders/checked-topic");
  await one.page.getByRole("button", { name: "Drop" }).click();
  await one.page.getByLabel(/^Type/).fill("checked-topic");
  await one.page.getByRole("button", { name: "Drop the topic" }).click();
  await heading(one.page, /^Topics/);
  one.fine();
  await one.close();
}

// Without these, chromium looks for hosts of its maker.
const quiet = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update",
  "--disable-sync"];
const browser = await chromium.launch({ executablePath: browserPath, args: quiet });
try {
  const url = process.argv[2];
  if (url && CONSOLE_OWNER) {
    await closedStore(browser, url, CONSOLE_OWNER.split(":"), true);
  } else if (url && CONSOLE_CONNECTOR) {
    await stoppedConnector(await openPage(browser, url));
  } else if (url) {
    await everyView(browser, url, "m2", CONSOLE_KILL && (() => process.kill(Number(CONSOLE_KILL), "SIGKILL")));
  } else {
    const [store, closed] = [new Mock(), new Mock({ closed: true })];
    const open = await store.listen();
    await ownTrouble(browser, store, open);
    await lostMajority(browser, store, open);
    await lostFile(browser, open);
    await oldSession(browser, open);
    await rateWithRetention(browser, open);
    await everyView(browser, open, "two", () => store.away.add("two"));
    await closedStore(browser, open, ["root", "root-password"], true);
    await closedStore(browser, await closed.listen(), ["ada", "ada-pass"], false);
  }
  console.log("all is fine");
} catch (error) {
  for (const one of opened) await explain(one);
  throw error;
} finally {
  await browser.close();
}
process.exit();

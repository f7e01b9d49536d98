// The console does not misstate a store of one node: its health, connectors, quotas, groups and topics.

import assert from "node:assert/strict";
import { after, describe, test } from "node:test";
import { eventually, heading, launch, problem, row, withPage } from "./browser.mjs";
import { Node, PLAIN_NAMES } from "./store.mjs";

const browser = await launch();
after(() => browser.close());
const node = await Node.start([PLAIN_NAMES]);
const check = (name, use, settings) => test(name, () => withPage(browser, node.url, use, settings));

const TAG = "@14d4bfa896bafe01";
const positions = async (group) => Object.fromEntries((await node.script(`INFO FOR GROUP '${group}'`)).topics
  .map(({ name, each }) => [name, each.map((one) => one.position)]));

check("a node that is down or hangs is never called well", async ({ page, go }) => {
  await go("#/overview");
  const unknown = page.getByRole("link", { name: "Health unknown" });
  for (const [stop, resume] of [[node.kill, () => node.start()],
    [() => node.signal("SIGSTOP"), () => node.signal("SIGCONT")]]) {
    await page.locator(".attention").waitFor();
    await stop();
    try {
      await unknown.waitFor();
      await problem(page, "health is not known since").waitFor();
    } finally {
      await resume();
    }
    await unknown.waitFor({ state: "detached" });
  }
});

describe("a connector", () => {
  check("stays stopped after a reset", async ({ page, go, button, dialog }) => {
    await node.topics("orders");
    await node.numbers("orders", 0, 35);
    await node.commit("fraud", "orders", [[0, 30, `t2:Dgm6cAMAA${TAG}`]]);
    await go("#/groups/fraud");
    await button("Reset offsets").click();
    await button("Reset", dialog).click();
    await dialog.waitFor({ state: "detached" });
    await go("#/overview");
    await problem(page, "the connector fraud has stopped, and 35 messages are waiting").waitFor();
    await go("#/connectors");
    await row(page, "fraud").getByText("Stopped").waitFor();
  });

  check("that is paused or writes dead letters is not shown as well", async ({ page, go }) => {
    await node.topics("mails");
    await node.numbers("mails", 0, 3);
    const now = Math.floor(Date.now() / 1000);
    const member = node.join("mailer", "mails", [[0, 1, `t3:,paused=handler:${now},dead=${now}${TAG}`]]);
    await go("#/connectors");
    await row(page, "mailer").getByText("Paused since").waitFor();
    await row(page, "mailer").getByText("Dead letter at").waitFor();
    await go("#/overview");
    await problem(page, "its handler accepts no records, and 2 messages").getByRole("link").click();
    await heading(page, "mailer");
    const { problems } = await node.script("INFO FOR HEALTH");
    assert.deepEqual(problems.filter((one) => one.groups?.[0] === "mailer").map((one) => one.code),
      ["connector_paused", "connector_dead_letters"]);
    await member.stop();
  });
});

check("quotas are listed, and a change reports what the store has", async ({ page, go, button, dialog, field }) => {
  await node.script("ALTER QUOTA FOR CLIENT 'flood' WRITE 1000");
  await go("#/clients");
  await button("Set quota").first().click();
  await field("Write rate").fill("none");
  await dialog.getByText("has no write quota to remove").waitFor();
  await button("Cancel").click();
  const quota = row(page, "CLIENT 'flood'");
  await button("Change", quota).click();
  await dialog.getByText("is limited to: write 1 kB/s").waitFor();
  await field("Read rate").fill("1.5 MB/s");
  await button("Set the quota").click();
  await page.locator("#toasts").getByText("write 1 kB/s, read 1.5 MB/s").waitFor();
  await button("Remove", quota).click();
  await button("Remove the quota").click();
  await page.getByText("CLIENT 'flood' has no quota").waitFor();
  assert.deepEqual(await node.script("INFO FOR QUOTAS"), []);
});

describe("a reset", async () => {
  await node.topics("timed", "wide PARTITIONS 3");

  check("to a time goes by timestamps, as Kafka's tool does", async ({ go, button, dialog, field }) => {
    const eight = Date.parse("2026-03-01T08:00Z");
    await node.produce("timed",
      Array.from({ length: 24 }, (_, at) => ({ value: "v", timestamp: eight + at * 600_000 })));
    await node.commit("report", "timed", [[0, 24]]);
    await go("#/groups/report");
    await button("Reset offsets").click();
    await field("Continue from").selectOption({ index: 2 });
    for (const wrong of ["12026-03-01 10:00", "2026-02-30 10:00"]) {
      await field("Time").fill(wrong);
      await dialog.getByText(`“${wrong}” is not a time`).waitFor();
    }
    await field("Time").fill("2026-03-01 11:00");
    await button("Reset", dialog).click();
    await eventually(async () => assert.deepEqual(await positions("report"), { timed: [12] }));
  }, { timezoneId: "Europe/Berlin" });

  check("offers the partitions of its topic, and all topics", async ({ page, go, button, dialog, field }) => {
    await node.numbers("wide", 0, 3900, 3);
    await node.commit("both", "timed", [[0, 0]]);
    await node.commit("both", "wide", [[0, 0]]);
    await go("#/groups/both");
    const uncommitted = page.getByRole("link", { name: "no commit" }).first();
    assert.match(await uncommitted.getAttribute("href"), /wide\/messages\?from=offset&partition=1$/);
    await button("Reset offsets").click();
    await field("Topic").selectOption("timed");
    assert.equal(await dialog.getByLabel("Partition").count(), 0);
    await field("Topic").selectOption("wide");
    await field("Continue from").selectOption("POSITION");
    await field("Offset").fill("9,999");
    await dialog.getByText("Choose a partition").waitFor();
    await dialog.getByLabel("Partition").selectOption("2");
    await dialog.getByText("The offset 9,999 does not exist yet. The partition's next message gets 1,300").waitFor();
    await field("Offset").fill("1,235");
    await button("Reset", dialog).click();
    await eventually(async () => assert.deepEqual((await positions("both")).wide, [0, undefined, 1235]));

    await button("Reset offsets").click();
    await field("Topic").selectOption("all");
    await field("Continue from").selectOption("LATEST");
    await button("Reset", dialog).click();
    await eventually(async () => assert.deepEqual(await positions("both"), { timed: [24], wide: [1300, 1300, 1300] }));
  });
});

check("settings accept what the console prints", async ({ page, go, button, dialog, field }) => {
  await node.topics("kept");
  await go("#/topics/main/main/kept");
  await button("Settings").click();
  await field("Keep messages for").fill("a week");
  await dialog.getByText("“a week” is not a duration").waitFor();
  await field("Keep messages for").fill("7 days");
  await field("Message size limit").fill("2.5 MB");
  await button("Change").click();
  await page.getByText("2.5 MB").waitFor();
  const { retain, max_bytes: limit } = await node.script("INFO FOR TOPIC kept");
  assert.deepEqual([retain, limit], ["168h", 2_500_000]);
});

check("a form that is closed while it saves still shows its error", async ({ page, go, button, field }) => {
  await node.topics("taken");
  await go("#/topics");
  await button("New topic").click();
  await field("Name").fill("taken");
  node.signal("SIGSTOP");
  await button("Declare").click().then(() => page.keyboard.press("Escape")).finally(() => node.signal("SIGCONT"));
  await page.locator("#toasts").getByText(/New topic: .*already exists/).waitFor();
});

describe("among many topics", async () => {
  await node.topics(...Array.from({ length: 40 }, (_, at) => `app${at}-logs`), "logs", "`2026-payments`", "payments");

  check("the search opens the exact match", async ({ page, go }) => {
    await node.script("DEFINE GROUP 'sorters' ON TOPIC logs ACK DEADLINE 1m");
    await go("#/topics");
    await row(page, "app0-logs").waitFor();
    for (const [name, hash] of [["logs", "topics/main/main/logs"], ["payments", "topics/main/main/payments"],
      ["sorters", "queues?find=sorters"]]) {
      await page.getByRole("button", { name: "Search" }).click();
      await page.keyboard.type(name);
      await page.locator("#found-0").getByText(name, { exact: true }).waitFor();
      await page.keyboard.press("Enter");
      await page.waitForURL(`${node.url}#/${hash}`);
    }
  });

  check("Back returns to the same place and order", async ({ page, go }) => {
    await go("#/topics");
    await page.locator("thead button").first().click();
    const last = page.locator("tbody tr").last().getByRole("link", { name: "2026-payments" });
    await last.scrollIntoViewIfNeeded();
    const top = await page.evaluate(() => globalThis.scrollY);
    assert(top > 0);
    await last.click();
    await heading(page, /^2026-payments/);
    await page.goBack();
    await last.waitFor();
    await page.waitForFunction((expected) => globalThis.scrollY === expected, top);
  });
});

check("the page loads again if one of its files did not arrive", async ({ page, go }) => {
  await page.route("**/series.js", (route) => route.abort(), { times: 1 });
  await go("");
  await heading(page, "Overview");
});

check("a session of a store that has no users any more is forgotten", async ({ page, go }) => {
  await page.addInitScript(() =>
    Object.assign(globalThis.sessionStorage, { "tessaridb.user": "ada", "tessaridb.token": "old" }));
  await go("");
  await page.getByRole("link", { name: "open store" }).waitFor();
});

check("a topic's rate counts messages that are deleted at once", async ({ page, go }) => {
  await node.topics("trimmed");
  await go("#/topics?find=trimmed");
  await eventually(async () => {
    await node.numbers("trimmed", 0, 100);
    await node.script("TRIM TOPIC trimmed TO LATEST");
    assert.match(await row(page, "trimmed").getByRole("cell").nth(1).innerText({ timeout: 500 }), /^[1-9]/);
  });
});

check("a rate leaves out the time in which its view was closed", async ({ page, go }) => {
  await go("");
  const rates = await page.evaluate(async () => {
    const samples = new (await import("/console/series.js")).Samples();
    return [[0, 0], [2, 10], [62, 6000], [64, 6020]].map(([second, total]) => {
      samples.add(new Map([["member", total]]), second * 1000);
      return samples.rate("member");
    });
  });
  assert.deepEqual(rates, [undefined, 5, undefined, 10]);
});

// The console does not misstate a cluster whose members hang or die.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { eventually, heading, launch, problem, row, values, withPage } from "./browser.mjs";
import { PLAIN_NAMES, cluster, healthy } from "./store.mjs";

const browser = await launch();
after(() => browser.close());
const nodes = await cluster([PLAIN_NAMES]), [first] = nodes;
await first.topics("live", "orders PARTITIONS 3");
await first.script("DEFINE NAMESPACE solo REPLICATION NONE; USE NAMESPACE solo; DEFINE DATABASE db; " +
  "DEFINE TOPIC solo.db.events PARTITIONS 3");

const leaders = async (topic) =>
  (await first.script(`INFO FOR TOPIC ${topic}`)).each.map((one) => nodes[one.leader_name.slice(1)]);

test("Live loses nothing when the leader changes", async () => {
  await healthy(nodes);
  const [leader] = await leaders("live"), other = nodes.find((node) => node !== leader);
  await withPage(browser, other.url, async ({ page, go }) => {
    await other.numbers("live", 0, 10);
    await go("#/topics/main/main/live");
    await row(page, "9").first().waitFor();
    await leader.kill();
    await other.produce("live", Array.from({ length: 150 }, (_, at) => ({ value: String(10 + at) })));
    const stored = (await other.consume("live")).map(({ value }) => String(Buffer.from(value, "hex"))).reverse();
    assert.equal(stored.length, 160);
    await eventually(async () => assert.deepEqual(await values(page), stored));
  }).finally(() => leader.start());
});

test("while a member hangs, warnings stay and the problem shows", async () => {
  await healthy(nodes);
  await first.numbers("orders", 0, 3, 3);
  await first.commit("fraud", "orders", [0, 1, 2].map((partition) => [partition, 0, "@14d4bfa896bafe01"]));
  const [hanging] = await leaders("orders"), other = nodes.find((node) => node !== hanging);
  await withPage(browser, other.url, async ({ page, go }) => {
    await go("#/overview");
    await problem(page, "the connector fraud has stopped").waitFor();
    await page.evaluate(() => new globalThis.MutationObserver(() => {
      globalThis.hasVanished ||= !globalThis.document.body.textContent.includes("the connector fraud has stopped");
    }).observe(globalThis.document.body, { subtree: true, childList: true, characterData: true }));
    // The member stops just before a check of health, so that this check does not come after the failover.
    await page.route("**/script", (route) => {
      if (route.request().postData().includes("INFO FOR HEALTH")) hanging.signal("SIGSTOP");
      return route.continue();
    });
    await problem(page, `m${nodes.indexOf(hanging)} does not respond`).waitFor();
    assert.equal(await page.evaluate(() => globalThis.hasVanished), false);
  }).finally(() => hanging.signal("SIGCONT"));
});

test("lag is a lower bound while a partition has no leader", async () => {
  await healthy(nodes);
  const records = Array.from({ length: 90 }, (_, at) => `{ value: 'v', partition: ${at % 3} }`);
  await first.script(`PRODUCE INTO solo.db.events [${records}]; RESET NEW GROUP 'slow' ON solo.db.events TO EARLIEST`);
  const all = await leaders("solo.db.events");
  const lost = all.at(-1), other = nodes.find((node) => node !== lost);
  await withPage(browser, other.url, async ({ page, go }) => {
    await lost.kill();
    const known = `at least ${30 * all.filter((node) => node !== lost).length}`;
    for (const hash of ["#/groups", "#/groups/slow", "#/overview", "#/topics/solo/db/events/consumers"]) {
      await go(hash);
      await page.getByText(known, { exact: true }).first().waitFor();
    }
    await go("#/overview");
    await problem(page, "the groups could not be checked").waitFor();
  }).finally(() => lost.start());
});

test("without a majority, the overview says that its figures are old", async () => {
  await healthy(nodes);
  await withPage(browser, first.url, async ({ page, go }) => {
    await go("#/overview");
    const tiles = page.getByRole("img", { name: /leads/ }).first();
    await tiles.waitFor();
    await Promise.all(nodes.slice(1).map((node) => node.kill()));
    await problem(page, "there is no majority").waitFor();
    await page.getByText("shows its last known state").waitFor();
    await page.getByRole("heading", { name: /^Groups .* as of \d/ }).waitFor();

    await first.kill();
    await page.getByRole("alert").getByRole("link", { name: nodes[1].http }).waitFor();
    first.launch();
    await eventually(async () => {
      await page.reload();
      await page.getByText("This member is not ready").waitFor({ timeout: 2000 });
    });
    nodes[1].launch();
    await heading(page, "Overview");
  });
});

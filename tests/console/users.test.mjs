// Users, their rights and their sessions, over HTTPS.

import assert from "node:assert/strict";
import { globSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { heading, launch, row, signIn, values, withPage } from "./browser.mjs";
import { Node, PASSWORD, PLAIN_NAMES, PYTHON, TLS, directory, run } from "./store.mjs";

const browser = await launch();
after(() => browser.close());
const node = await Node.start([PLAIN_NAMES, ...TLS]);
await node.topics("orders", "`com.acme.orders`", "`user`");
await node.close();

/** Opens `hash` as a user, and runs `use`. */
const as = (user, hash, use) => withPage(browser, node.url, async (one) => {
  await one.go(hash);
  await signIn(one.page, user, PASSWORD);
  await use(one);
}, { ignoreHTTPSErrors: true });
const define = (user, role) => node.script(`DEFINE USER ${user} ${role} PASSWORD '${PASSWORD}'`);

test("client code works with TLS, for a user who can't see the members", async () => {
  await define("team", "ON main.main ROLE editor");
  await as("team", "#/topics/main/main/orders", async ({ page, button, field }) => {
    await button("Client code").click();
    for (const [language, program] of [["Python", PYTHON], ["kcat", "sh"]]) {
      await button(language).click();
      await run(program, [], await field("Code").innerText(), { KAFKA_PASSWORD: PASSWORD });
    }
    await row(page, "c-17").nth(1).waitFor();
    assert.deepEqual(await values(page), ["120.00", "120.00"]);
  });
});

test("the page follows a change of the user's own rights", async () => {
  await define("ada", "ROLE viewer");
  await as("ada", "#/topics/main/main/orders", async ({ page, go, button }) => {
    await button("Client code").waitFor();
    assert.equal(await button("Produce").count(), 0);
    await node.script("ALTER USER ada SET ROLE owner");
    await button("Produce").waitFor();
    await go("#/users");
    await row(page, "root").waitFor();
    await node.script("ALTER USER ada SET ROLE none");
    await page.getByText("You are signed in as ada. Has no permissions yet.").waitFor();
  });
});

test("Users shows and sets certificates, old passwords and scopes", async () => {
  await define("rotating", "ON main.main ROLE none");
  await node.script("ALTER USER rotating SET PASSWORD 'another password' RETAIN CURRENT PASSWORD");
  await as("root", "#/users", async ({ page, dialog, button, field }) => {
    await row(page, "rotating").getByText("Is limited to main.main").waitFor();
    await button("Discard old password").click();
    await button("Discard it").click();
    await page.getByText("and its old password").waitFor({ state: "detached" });

    await button("New user").click();
    await field("Name").fill("billing");
    await field("Subject of its certificate").fill("CN=billing");
    await button("Declare").click();
    await button("Certificate", row(page, "CN=billing")).click();
    await field("Subject of its certificate").fill("CN=billing,O=Shop");
    await button("Change", dialog).click();
    await button("Password", row(page, "CN=billing,O=Shop")).click();
    await dialog.getByText("This user has no password").waitFor();
    const { subject, no_password: hasNone } = await node.script("INFO FOR USER billing");
    assert.deepEqual([subject, hasNone], ["CN=billing,O=Shop", true]);
  });
});

test("a grant takes any topic's name, and warns of one that does not exist", async () => {
  await define("clerk", "ROLE none");
  await as("root", "#/users", async ({ page, dialog, button, field }) => {
    for (const name of ["com.acme.orders", "user", "main.main.orders", "ordres"]) {
      await button("Grant", row(page, "clerk")).click();
      await field("Name or prefix").fill(name);
      await button("Grant", dialog).click();
      await dialog.waitFor({ state: "detached" });
    }
    await page.locator("#toasts").getByText("There is no topic main.main.ordres").waitFor();
    await page.setViewportSize({ width: 390, height: 800 });
    for (const part of [page.locator("#toasts .status").getByText("ordres").last(), button("Dismiss")]) {
      const { x, width } = await part.boundingBox();
      assert(x >= 0 && x + width <= 390, `a part of the toast goes from ${x} to ${x + width}`);
    }
    await button("Dismiss").click();
    assert.deepEqual(Object.keys((await node.script("INFO FOR USER clerk")).grants),
      ["`com.acme.orders`", "`user`", "orders", "ordres"].map((name) => `main.main.${name}`));
  });
});

test("a long name leaves all views and buttons in sight", async () => {
  const name = `${"operations.".repeat(7)}team@example.com`;
  await define(`\`${name}\``, "ROLE owner");
  await as(name, "#/users", async ({ page }) => {
    await row(page, name).waitFor();
    for (const width of [390, 900]) {
      await page.setViewportSize({ width, height: 800 });
      const edges = await page.locator("header :is(a, summary), tbody button")
        .evaluateAll((all) => all.map((one) => one.getBoundingClientRect().right));
      assert(Math.max(...edges) <= width + 1, `something ends at ${Math.max(...edges)} of ${width} pixels`);
    }
  });
});

test("the search finds a user", async () => {
  await define("auditor", "ROLE viewer");
  await as("root", "#/topics", async ({ page }) => {
    await page.getByRole("button", { name: "Search" }).click();
    await page.keyboard.type("audit");
    await page.locator("#found-0").getByText("auditor", { exact: true }).waitFor();
    await page.keyboard.press("Enter");
    await row(page, "auditor").waitFor();
    assert.equal(await row(page, "root").count(), 0);
  });
});

test("Sign out ends the session and forgets the scripts, or says that it has failed", () =>
  as("root", "#/query", async ({ page, button, field }) => {
    await field("TessariQL").fill("READ FROM orders WHERE key = 'secret'");
    await button("Run").click();
    await page.getByText("History").waitFor();
    const token = await page.evaluate(() => globalThis.sessionStorage.getItem("tessaridb.token"));
    const menu = page.locator("header summary");
    await menu.click();
    await page.keyboard.press("Escape");
    assert(await button("Sign out").isHidden());
    await menu.click();
    await page.route("**/session", (route) => route.abort(), { times: 1 });
    await button("Sign out").click();
    await page.getByText("You are still signed in").waitFor();
    await button("Sign out").click();
    await heading(page, /^Sign in/);
    await assert.rejects(node.script("INFO FOR STORE", `Bearer ${token}`), /401/);
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify([globalThis.localStorage, globalThis.sessionStorage])),
      /secret/);
  }));

test("the first owner types the password twice, and an expired session says so", async () => {
  const clock = join(directory, "clock"), [library] = globSync("/usr/lib/*/faketime/libfaketimeMT.so.1");
  assert(library, "libfaketime is not installed");
  writeFileSync(clock, "+0");
  const aging = await Node.start([], { LD_PRELOAD: library, FAKETIME_TIMESTAMP_FILE: clock,
    FAKETIME_CACHE_DURATION: "1", FAKETIME_DONT_FAKE_MONOTONIC: "1" });
  await withPage(browser, aging.url, async ({ page, go, dialog, button, field }) => {
    await go("#/users");
    await button("Declare the owner").click();
    await field("Name").fill("root");
    await field("Password").fill(PASSWORD);
    await field("Type it again").fill("correct hores");
    await dialog.getByText("The two passwords differ").waitFor();
    await field("Type it again").fill(PASSWORD);
    await button("Require authentication").click();
    await row(page, "root").waitFor();
    writeFileSync(clock, "+13h");
    await page.getByText("Your session has ended").waitFor();
    await signIn(page, "root", PASSWORD);
    await row(page, "root").waitFor();
  });
});

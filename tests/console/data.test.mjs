// The console neither changes nor misstates data.

import assert from "node:assert/strict";
import { after, describe, test } from "node:test";
import { eventually, launch, row, values, withPage } from "./browser.mjs";
import { Node, PLAIN_NAMES, PYTHON, background, encoded, run } from "./store.mjs";

const browser = await launch();
after(() => browser.close());
const [node, plain] = await Promise.all([Node.start(), Node.start([PLAIN_NAMES])]);

const check = (name, use, on = node) => test(name, () => withPage(browser, on.url, use));
const topicPage = (name, query = "") => `#/topics/main/main/${name}?${query}`;
const countdown = (from, to = 0) => Array.from({ length: from - to }, (_, at) => String(from - 1 - at));
const shows = (page, expected) => eventually(async () => assert.deepEqual(await values(page), expected));

async function runScript({ page, go, field }, text) {
  await go("#/query");
  await field("TessariQL").fill(text);
  await page.keyboard.press("Control+Enter");
}

check("only a Kafka record is shown as one, whatever the fields of a message", async (tools) => {
  await node.topics("alike");
  await node.script(`USE main.main; PRODUCE INTO alike { value: 'hi' };
    CREATE alike = { headers: [], key: NULL, timestamp: NULL, value: '6869' }`);
  const alike = '{"headers":[],"key":null,"timestamp":null,"value":"6869"}';
  await tools.go(topicPage("alike"));
  await shows(tools.page, [alike, "hi"]);
  await runScript(tools, "READ FROM main.main.alike");
  for (const text of [alike, "hi"]) await tools.page.getByLabel("Results").getByText(text, { exact: true }).waitFor();
});

describe("the editor", async () => {
  await node.topics("test", "test_keep");

  check("Enter changes nothing unless a completion was chosen", async ({ page, go, field }) => {
    await go("#/query");
    const editor = field("TessariQL"), offered = page.getByRole("option");
    const type = async (text) => {
      await editor.fill(text.slice(0, -1));
      await editor.press(text.at(-1));
    };
    await eventually(async () => (await type("READ FROM test_"), await offered.waitFor({ timeout: 500 })));
    for (const text of ["INFO FOR TOPIC", "-- DROP TOPIC te", "DROP TOPIC main.main.test"]) {
      await type(text);
      assert.equal(await offered.count() === 0, text.startsWith("--"), text);
      await editor.press("Enter");
      assert.equal(await editor.inputValue(), `${text}\n`);
    }
    await editor.press("Control+Enter");
    await page.getByText("Done").waitFor();
    const { topics } = await node.script("USE main.main; INFO FOR DATABASE");
    assert.deepEqual(topics.filter((name) => name.startsWith("test")), ["test_keep"]);

    await type("READ FROM test_");
    for (const key of ["ArrowDown", "Home", "Enter"]) await editor.press(key);
    assert.equal(await editor.inputValue(), "\nREAD FROM test_");
    await type("READ FROM test_");
    for (const key of ["ArrowDown", "Enter"]) await editor.press(key);
    assert.equal(await editor.inputValue(), "READ FROM main.main.test_keep");
    await editor.press("Control+z");
    assert.equal(await editor.inputValue(), "READ FROM test_");
  });

  check("a result is whole, or has a mark and a way to the rest", async (one) => {
    const { page, button, clipboard } = one;
    const long = `${"x".repeat(396)}1234567.89`;
    await node.topics("long");
    await node.produce("long", [{ key: "a  b\nc", value: long, headers: [["h", long], ["b", [255]]] }]);
    await node.script("CREATE main.main.long = { n: 1000.0 }");
    await runScript(one, "READ FROM main.main.long");
    await page.getByText('{"n":1000.0}').waitFor();
    assert.equal(await page.getByText("… 6 more characters").count(), 2);
    assert.equal(await page.getByText("a  b↵c").innerText(), "a  b↵c");
    await button("Show all").first().click();
    assert.equal(await one.field("Value").innerText(), long);
    await button("Copy as JSON").click();
    const [{ key, value, headers }] = JSON.parse(await clipboard());
    assert.deepEqual([key, value, headers[1]], ["a  b\nc", long, { key: "b", value: { base64: "/w==" } }]);

    await one.go(topicPage("long"));
    await row(page, "xxxx").getByRole("button").click();
    await button("Show all").click();
    assert.equal(await one.field("h").innerText(), long);
  });

  check("a script survives a reload, has line numbers in errors, and can be cancelled", async (one) => {
    const { page, field, button } = one, text = "INFO FOR STORE;\nREAD FROM main.main.nothing";
    await runScript(one, text);
    await page.getByRole("alert").getByText(/^Line 2: /).waitFor();
    await page.reload();
    assert.equal(await field("TessariQL").inputValue(), text);
    await runScript(one, "READ FROM main.main.test_keep WAIT 30s");
    await button("Cancel").click();
    await page.getByText("It is not known whether the script ran").waitFor();
    await field("TessariQL").focus();
    await page.keyboard.press("Escape");
    assert.equal(await page.locator("#script:focus").count(), 0);
  });
});

describe("with what the store reports", () => {
  check("a failed script shows the results of its earlier statements", async (one) => {
    await node.topics("partly");
    await runScript(one, "PRODUCE INTO main.main.partly { value: 'stored' };\nREAD FROM main.main.nothing");
    await one.page.getByRole("alert").getByText("The statements before this one have taken effect").waitFor();
    await one.page.getByRole("region", { name: "Results" }).getByText("stored").waitFor();
  });

  check("Value contains finds text that JSON escapes", async ({ page, go }) => {
    const escaped = String.raw`{"name":"M\u00fcller"}`;
    await node.topics("escapes");
    await node.produce("escapes", [{ value: escaped }, { value: "other" }]);
    await go(topicPage("escapes", "text=Müller"));
    await shows(page, [escaped]);
  });

  check("Live notices a new topic that is longer than the old one", async ({ page, go }) => {
    await node.topics("again");
    await node.numbers("again", 0, 1);
    await go(topicPage("again"));
    await shows(page, ["0"]);
    await node.script("USE main.main; DROP TOPIC again; DEFINE TOPIC again; " +
      "PRODUCE INTO again [{ value: 'a' }, { value: 'b' }]");
    await shows(page, ["b", "a"]);
  });
});

describe("Produce", () => {
  check("stores each header, or says what it lacks", async ({ page, go, dialog, field, button }) => {
    await node.topics("form");
    await go(topicPage("form"));
    await button("Produce").click();
    await field("Key").fill("0xdeadbeef");
    await field("Value").fill("0x0");
    await field("Type of value").selectOption("bytes");
    await dialog.getByText("Value: write each byte as two hexadecimal digits").waitFor();
    await field("Value").fill("0x00ff");
    await button("Add a header").click();
    await field("Header 1").fill("web");
    await dialog.getByText("header 1 has no name").waitFor();
    await field("Name of header 1").fill("source=x:y");
    await page.mouse.click(5, 5);
    await button("Produce", dialog).click();
    await page.getByText("Stored in partition 0 at offset 0").waitFor();
    assert.deepEqual(await node.consume("form"),
      [encoded({ key: "0xdeadbeef", value: [0, 255], headers: [["source=x:y", "web"]], partition: 0 })]);
  });
});

describe("Live", () => {
  check("shows all messages in order, or a gap that can be opened", async ({ page, go, button }) => {
    await node.topics("live");
    await node.numbers("live", 0, 1);
    await go(topicPage("live", "live=off"));
    await shows(page, ["0"]);
    await node.numbers("live", 1, 301);
    await button("Live").click();
    const gap = page.locator(".messages .gap");
    await gap.waitFor();
    assert.equal(await gap.innerText(), "100 messages not shown here. Show");
    await gap.locator("button").click();
    await shows(page, countdown(301));

    // Live adds no rows above somebody who has scrolled down.
    await page.evaluate(() => globalThis.scrollTo(0, 0));
    await node.numbers("live", 301, 451);
    await shows(page, countdown(451));

    await node.kill();
    await page.locator(".live.stalled").waitFor();
    await node.start();
    await node.numbers("live", 451, 601);
    await shows(page, countdown(601, 101));
    await button("Older").click();
    await shows(page, countdown(601));
  });

  check("keeps the order while a row is open, and notices a new topic", async ({ page, go }) => {
    await node.topics("order");
    await node.numbers("order", 0, 3);
    await go(topicPage("order"));
    const first = page.locator(".messages .time").first();
    await first.click();
    await node.numbers("order", 3, 6);
    await page.getByRole("button", { name: "Show 3 new messages" }).waitFor();
    await first.click();
    await node.numbers("order", 6, 9);
    await shows(page, countdown(9));

    await node.script("USE main.main; DROP TOPIC order; DEFINE TOPIC order; PRODUCE INTO order { value: 'new' }");
    await shows(page, ["new"]);
    await page.getByText("The topic was created again").waitFor();
  });

  check("Older reaches the first message of each partition", async ({ page, go, button }) => {
    await node.topics("old PARTITIONS 3");
    await node.numbers("old", 0, 500, 3);
    await go(topicPage("old"));
    for (const count of [250, 450, 500]) {
      await button("Older").click();
      await eventually(async () => assert.equal((await values(page)).length, count));
    }
    assert.deepEqual(new Set(await values(page)), new Set(countdown(500)));
    assert.equal(await button("Older").count(), 0);
  });
});

describe("a search", () => {
  check("finds a key by its type", async ({ page, go, field }) => {
    await node.topics("keyed");
    await node.produce("keyed", [{ key: "0x5290", value: "text" }, { key: [0x52, 0x90], value: "bytes" },
      { value: "none" }]);
    await go(topicPage("keyed"));
    await field("Key is").fill("0x5290");
    await page.keyboard.press("Enter");
    await shows(page, ["text"]);
    for (const [kind, value] of [["bytes", "bytes"], ["null", "none"]]) {
      await field("Type of the key to find").selectOption(kind);
      await shows(page, [value]);
    }
  });

  check("begins at an offset as the table prints it, and refuses the rest", async ({ page, go, field, button }) => {
    await node.topics("offsets PARTITIONS 2");
    await node.numbers("offsets", 0, 5000, 2);
    await go(topicPage("offsets", "from=offset"));
    await field("Offset").fill("2,419");
    await page.keyboard.press("Enter");
    await eventually(async () => assert.equal((await values(page))[0], "4838"));
    await button("More").click();
    await shows(page, Array.from({ length: 81 }, (_, at) => String(4838 + 2 * at)));
    await field("Offset").fill("abc");
    await page.keyboard.press("Enter");
    await page.getByRole("alert").getByText("“abc” is not a whole number").waitFor();
    assert.deepEqual(await values(page), []);
  });

  check("that runs or was stopped claims no result", async ({ page, go, field, button }) => {
    await node.topics("slow");
    await node.numbers("slow", 0, 3);
    for (const from of ["", "0"]) {
      await go(topicPage("slow", `from=${from}`));
      await eventually(async () => assert.equal((await values(page)).length, 3));
      node.signal("SIGSTOP");
      try {
        await field("Value contains").fill("2");
        await page.keyboard.press("Enter");
        await page.getByText("Searching").waitFor();
        assert.deepEqual(await values(page), []);
        if (from) await button("Stop").click();
      } finally {
        node.signal("SIGCONT");
      }
    }
    await page.getByText("The search was stopped").waitFor();
    await button("Continue").click();
    await shows(page, ["2"]);
  });
});

for (const [names, on] of [["full names", node], ["plain names", plain]]) {
  describe(`with ${names}`, () => {
    check("the Python consumer prints tombstones and empty values", async ({ go, button, field }) => {
      await on.topics("code");
      await on.produce("code", [{ key: "a" }, { key: "b", value: "" }, { key: "c", value: "3" }]);
      await go(topicPage("code"));
      for (const name of ["Client code", "Consume"]) await button(name).click();
      const code = await field("Code").innerText();
      assert(code.includes(on.kafka), code);
      const { lines, stop } = background(PYTHON, ["-u", "-c", code]);
      await eventually(() => assert.deepEqual(lines, ["b'a' None", "b'b' b''", "b'c' b'3'"]));
      await stop();
    }, on);

    check("the links of a queue lead to its topics", async ({ page, go }) => {
      await on.topics("jobs", "dead");
      await on.script("USE main.main; DEFINE GROUP 'workers' ON TOPIC jobs ACK DEADLINE 1m DELIVERIES 2 " +
        "DEAD LETTER TO dead");
      for (const [name, topic] of [[on.kafkaName("jobs"), "jobs"], ["0", "dead"]]) {
        await go("#/queues");
        await row(page, "workers").getByRole("link", { name, exact: true }).click();
        await page.getByText("No messages yet").waitFor();
        assert.equal(new URL(page.url()).hash, `#/topics/main/main/${topic}`);
      }
    }, on);
  });
}

check("fields whose names are integers keep the store's order", async ({ page, go }) => {
  await node.topics("numbered");
  await node.script("USE main.main; CREATE numbered = { '10': 1, '9': 2, a: 3 }");
  const [{ value }] = await node.consume("numbered");
  await go(topicPage("numbered"));
  await shows(page, [String(Buffer.from(value, "hex"))]);
});

check("client code has the full name, unless a plain name hides it", async ({ page, go, button, dialog, field }) => {
  await plain.topics("`shop.hr.staff`");
  await plain.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE hr; DEFINE TOPIC shop.hr.staff; " +
    "DEFINE TOPIC shop.hr.pay");
  await go("#/topics/shop/hr/pay");
  await button("Client code").click();
  await run(PYTHON, [], await field("Code").innerText());
  await shows(page, ["120.00"]);

  await go("#/topics/shop/hr/staff");
  await button("Client code").click();
  await dialog.getByRole("alert").getByText("whose scope is the database shop.hr").waitFor();
  assert(await button("Copy").isDisabled());
}, plain);

test("client code and the overview have the advertised address", async () => {
  const advertising = await Node.start(["--kafka-advertise", "kafka.example:19092"]);
  await advertising.topics("t");
  await withPage(browser, advertising.url, async ({ page, go, button, field }) => {
    await go("#/overview");
    await page.getByRole("columnheader").getByRole("link").first().click();
    await page.getByText("kafka.example:19092").waitFor();
    await go(topicPage("t"));
    await button("Client code").click();
    await field("Code").getByText('"kafka.example:19092"').waitFor();
  });
});

// A copy of a record has the same bytes, whether the form or a snippet makes it, or the console says why it can't.
//
//   CONSOLE_SEED, CONSOLE_RECORDS   choose other random records, and more

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { after, test } from "node:test";
import { launch, withPage } from "./browser.mjs";
import { Node, PLAIN_NAMES, PYTHON, encoded, run } from "./store.mjs";

const SEED = Number(process.env.CONSOLE_SEED ?? 1), RECORDS = Number(process.env.CONSOLE_RECORDS ?? 6);

let state = SEED;
const below = (limit) => Math.floor((state = (state * 48_271) % 2_147_483_647) / 7) % limit;
const pick = (all) => all[below(all.length)];
const several = (most, make) => Array.from({ length: below(most + 1) }, make);

const TEXTS = ["0xdeadbeef", "0x", "null", "NULL", " ", "a  b", "\n", "one\ntwo\n", "\r\n", "\t", "x: y", "a=b", "-k",
  "%s \\n \\", "it's $(echo run) `echo run` \"x\" !", "<key>", "<end>", "<<key", "\ufeffMüller 😀", "\u0085\u2028",
  '{"n": 1000.0}'];
const part = () => pick([
  () => null, () => "", () => pick(TEXTS), () => several(3, () => pick(TEXTS)).join(""),
  () => several(12, () => below(256)), () => several(4, () => pick([0, 10, 13, 37, 92, 255])),
])();
const randomRecord = () => ({ key: part(), value: part(),
  headers: several(3, () => [pick(["b", "a", "a", "x:y", "", " é", pick(TEXTS)]), part()]) });

const KNOWN = [
  { key: "0xdeadbeef", value: "", headers: [["z", null], ["x:y", "3"], ["z", "two\nlines"], ["b", [255, 10]]] },
  { key: "", value: "0xdeadbeef" },
  { key: "gone", value: null },
  { key: "large", value: Array.from({ length: 1_010_000 }, () => below(256)) },
];

/** What kcat has no flags for. */
const isBeyondKcat = ({ key, value, headers }) => (key === null && value === "") || (key === "" && value === null) ||
  headers.some(([name, digits]) => /^$|=/.test(name) || Buffer.from(digits ?? "", "hex").includes(0));

const browser = await launch();
after(() => browser.close());

for (const [names, flags, known] of [["full names", [], KNOWN], ["plain names", [PLAIN_NAMES], []]]) {
  test(`copies have the same bytes, with ${names} and the seed ${SEED}`, async () => {
    const node = await Node.start(flags);
    await node.topics("copies PARTITIONS 3");
    const records = [...known, ...Array.from({ length: RECORDS }, randomRecord)]
      .map((one) => ({ ...one, partition: 1 }));
    await node.produce("copies", records);
    const expected = records.map(encoded);
    await withPage(browser, node.url, async ({ page, go, dialog, button, clipboard }) => {
      await go("#/topics/main/main/copies?from=0");
      for (const [at, original] of records.map(encoded).entries()) {
        if (at > 0 && at % 50 === 0) await button("More").click();
        const opener = page.locator(".messages .time").nth(at);
        await opener.click();
        await button("Produce again").click();
        await button("Produce", dialog).click();
        await dialog.waitFor({ state: "detached" });
        await page.getByText(/^Stored in partition 1 /).last().waitFor();
        expected.push(original);

        await button("Copy as client code").click();
        for (const [language, program] of [["Python", PYTHON], ["kcat", "sh"]]) {
          await button(language).click();
          if (language === "kcat" && isBeyondKcat(original)) {
            await dialog.getByRole("alert").getByText("kcat can't write").waitFor();
            continue;
          }
          await button("Copy").click();
          await run(program, [], await clipboard());
          expected.push(original);
        }
        await page.keyboard.press("Escape");
        await opener.click();
      }
    });
    const brief = (one) => ({ ...one, value: one.value?.length > 1000 ? hash("sha1", one.value) : one.value });
    assert.deepEqual((await node.consume("copies")).map(brief), expected.map(brief));
  });
}

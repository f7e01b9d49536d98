// Continues a partial search on the query page. tests/it/operations/shell/paging.rs prepares the store.
//
//   node tests/console/partial.mjs URL

import { launch } from "./browser.mjs";

const browser = await launch();
try {
  const page = await browser.newPage();
  page.setDefaultTimeout(60_000);
  await page.goto(`${process.argv[2]}#/query`);
  await page.getByLabel("TessariQL", { exact: true }).fill("READ FROM shop.orders.big WHERE key = 'c-199';");
  await page.keyboard.press("Control+Enter");
  await page.getByText("unfinished: a search ends").waitFor();
  const rest = page.getByRole("button", { name: "Read the rest" });
  const match = page.getByRole("cell", { name: "c-199" });
  do {
    await Promise.all([page.waitForResponse((response) => response.request().postData()?.includes("UNTIL")),
      rest.click()]);
    await rest.or(match).first().waitFor();
  } while (await match.count() === 0);
} finally {
  await browser.close();
}

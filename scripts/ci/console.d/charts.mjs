// Checks how the charts combine the samples of several nodes. The page receives prepared histories.
import assert from "node:assert/strict";
import { show, tab } from "./browser.mjs";

/** The time of each node's newest sample, relative to a multiple of the sampling interval. */
const OFFSETS_MS = {
  "the nodes take their samples at different times": [0, 1000, 4000],
  "the clock of one node is two hours ahead": [0, 0, 7_200_000],
  "the clock of one node is two hours behind": [-7_200_000, 0, 4000],
};

export async function charts(browser, nodes, check) {
  for (const [name, offsets] of Object.entries(OFFSETS_MS)) {
    await check(`a chart shows the whole load when ${name}`, async () => {
      const page = await tab(browser);
      const histories = offsets.map((offset, index) => ({ node: `n${index + 1}`, end: 1_800_000_000_000 + offset, series: { reads: Array(10).fill(100) } }));
      await page.route(/v1\/status\/history/, (route) => route.fulfill({ json: { nodes: histories } }));
      await show(page, `${nodes[0].console}#overview`, ".chart");
      const figures = await page.locator(".chart tbody tr", { hasText: "reads" }).locator("td").allTextContents();
      await page.context().close();
      assert.deepEqual(figures, ["300", "300", "300"]);
    });
  }
}

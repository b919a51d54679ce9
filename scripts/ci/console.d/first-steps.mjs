// Checks what a new user sees first, and the views that explain the data of a namespace.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { show, tab } from "./browser.mjs";
import { KeysPage } from "./keys-page.mjs";
import { Node, until } from "./nodes.mjs";

const MARKUP = "<b>bold</b>:";

async function welcome(keys, node) {
  const { page } = keys;
  const command = await page.locator(".welcome code", { hasText: "redis-cli" }).textContent();
  await keys.inspect("welcome");

  const [program, ...words] = command.split(" ");
  execFileSync(program, words);
  assert.equal(node.cli("GET", "greeting"), "hello");
  await page.waitForSelector(".welcome", { state: "detached", timeout: 60_000 });
}

async function defaults(keys) {
  await keys.go("changes");
  await keys.page.click('.notice.info:has-text("keeps no history") a');
  await keys.page.waitForSelector('dd:has-text("synced (default)")');
  await keys.page.waitForSelector('dd:has-text("1 (default)")');
}

async function json(keys, node) {
  const deep = "[".repeat(20_000) + "]".repeat(20_000);
  node.cli("HSET", "documents", "ada", '{"id":9007199254740993}');
  node.cli("RPUSH", "deep", deep);

  await keys.go("keys?key=documents");
  await keys.shows([["ada", '{\n  "id": 9007199254740993\n}']]);
  await keys.inspect("json-elements");
  await keys.page.click("text=Format JSON");
  await keys.shows([["ada", '{"id":9007199254740993}']]);

  await keys.go("keys?key=deep");
  await keys.page.waitForSelector('.elements td:has-text("[[[[")');
  node.cli("FLUSHDB");
}

async function space(keys, node) {
  await node.fill(100_200, (number) => `user:${number % 2 === 0 ? "even" : "odd"}:${number}`);
  node.cli("RPUSH", `${MARKUP}list`, "x".repeat(900));
  node.cli("SET", "plain", "x".repeat(300));

  await keys.go("space");
  await keys.press("Count", "main");
  await keys.go("overview");
  await keys.page.waitForSelector(".tiles");
  await keys.go("space");
  await keys.page.waitForSelector('.notice:has-text("The first 100,000 keys")', { timeout: 180_000 });

  await keys.press("Continue", "main");
  await keys.shows([["user:", "100,200"], [MARKUP, "1"], ["all other keys", "1"]], "Largest prefixes");
  await keys.shows([["string", "100,201"], ["list", "1"]], "Types");
  assert.deepEqual((await keys.page.locator('td[data-title="Key"]').allTextContents()).slice(0, 2), [`${MARKUP}list`, "plain"]);
  await keys.inspect("space");

  await keys.go("space?prefix=user%3Aodd%3A9999");
  await keys.press("Count", "main");
  await keys.shows([["all other keys", "6"]], "Largest prefixes");
}

/** Regression test: the oldest changes came first, so that recent ones were many pages away. */
async function newestFirst(keys, node) {
  node.cli("NAMESPACE", "SET", "1", "history", "1h");
  const together = Array.from({ length: 700 }, (_, number) => `together${number}`);
  const single = Array.from({ length: 400 }, (_, number) => `single${number}`);
  node.cli("-n", "1", "MSET", ...together.flatMap((key) => [key, "v"]));
  const written = Date.now();
  await until("the millisecond has passed", () => Date.now() > written);
  execFileSync("redis-cli", ["-p", String(node.resp), "-n", "1"], { input: single.map((key) => `SET ${key} v\n`).join("") });

  await keys.go("changes?ns=1");
  const shown = await until("all changes are listed", async () => {
    const listed = await keys.page.locator('td[data-title="Key"]').allTextContents();
    await keys.page.evaluate(() => document.querySelector("main .buttons button:enabled")?.click());
    return listed.length >= together.length + single.length && listed;
  });
  assert.deepEqual(shown.slice(0, single.length), single.toReversed());
  assert.deepEqual(shown.slice(single.length).sort(), together.sort());
}

export async function firstSteps(browser, check, directory) {
  const node = await Node.make("new");
  await node.start();
  const page = await tab(browser, { withAxe: true });
  await show(page, `${node.console}#overview`, ".welcome");

  for (const [name, run] of [
    ["an empty node shows a command that connects to it", welcome],
    ["a missing history is explained, and default settings show their values", defaults],
    ["JSON inside a collection is formatted", json],
    ["the count of the space goes on in the background, pauses, and adds up all keys", space],
    ["the newest changes come first, and none is missing", newestFirst],
  ]) await check(name, () => run(new KeysPage(page, node, directory), node));

  assert.deepEqual(page.findings, []);
  await page.context().close();
  await node.kill();
}

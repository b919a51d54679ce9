// Checks that keys of every type can be created, found, viewed and edited.
import assert from "node:assert/strict";
import { show, tab } from "./browser.mjs";
import { KeysPage } from "./keys-page.mjs";

/** @typedef {import("./nodes.mjs").Node} Node */

const MARKUP = "<b>bold</b>";

/** @param {KeysPage} keys */
async function hashes(keys) {
  const { page, cli } = keys;
  const long = "lorem ipsum ".repeat(30).trim();
  await keys.create("c:hash", "hash", ["email", long, "9000"]);
  await keys.shows([["email", long]]);
  assert.equal(await page.innerText("dt:text-is('Expires') + dd"), "never");
  // Regression: a long value squeezed the first column until its words broke.
  assert.equal(await page.locator(".elements .text").first().evaluate((text) => text.getClientRects().length), 1);
  cli("HSETEX", "c:hash", "KEEPTTL", "FIELDS", "1", "email", MARKUP);
  await keys.act("edit", 1, ["two\nlines"]);
  assert.equal(await page.innerText("dialog .notice pre"), MARKUP);
  assert.equal(cli("HGET", "c:hash", "email"), MARKUP);
  await keys.inspect("element-conflict");
  await keys.submit();
  await keys.shows([["email", "two\\nlines"]]);
  assert.ok(Number(cli("HTTL", "c:hash", "FIELDS", "1", "email")) > 0);
  await keys.press("Add …");
  await keys.submit(["email", "x", "0"]);
  await page.waitForSelector("text=Enter a whole number of seconds above 0");
  await keys.submit(["email", "x", ""]);
  await page.waitForSelector("text=This field already exists.");
  await keys.press("edit as hex", "dialog .bytes:first-of-type");
  await page.waitForSelector("textarea[name=hex]");
  await keys.submit(["ff 00"]);
  await keys.press("delete", ".elements tr:has-text('xff')");
  assert.match(await page.innerText("dialog[open]"), /field \\xff\\x00\s+value x/);
  await keys.submit();
  await keys.shows([["email"]]);
}

/** @param {KeysPage} keys */
async function documents(keys) {
  const { page, cli } = keys;
  await keys.create("c:document", "ReJSON-RL", [`{"id":18446744073709551615,"note":"${MARKUP}"}`]);
  await page.waitForSelector("pre.value:has-text('18446744073709551615')");
  assert.ok((await page.innerText("pre.value")).includes(MARKUP));
  await keys.press("Edit …");
  await keys.submit(["{"]);
  await page.waitForSelector("dialog >> text=EOF while parsing");
  await keys.submit(['{"id": 2}']);
  await page.waitForSelector("dialog[open]", { state: "detached" });
  await page.waitForSelector("pre.value:not(:has-text('note'))");
  assert.equal(cli("JSON.GET", "c:document"), '{"id":2}');
  await keys.inspect("document");

  await keys.create("c:filter", "MBbloom--", ["a"]);
  await keys.press("Add …");
  await keys.submit(["b"]);
  await page.waitForSelector("dt:text-is('Items') + dd:text-is('2')");
  assert.equal(cli("BF.EXISTS", "c:filter", "b"), "1");
}

/** @param {KeysPage} keys */
async function lists(keys) {
  const { page, cli } = keys;
  await keys.create("c:list", "list", ["a"]);
  await keys.shows([["0", "a"]]);
  cli("LPUSH", "c:list", "b", "a");
  await keys.act("delete", 1);
  await page.waitForSelector("text=The key has changed.");
  await keys.press("Cancel", "dialog");
  await page.getByLabel("Descending").check();
  await keys.shows([["2", "a"], ["1", "b"], ["0", "a"]]);
  await keys.act("delete", 1);
  await keys.shows([["1", "b"], ["0", "a"]]);
  await keys.act("edit", 1, ["c"]);
  await keys.shows([["1", "c"], ["0", "a"]]);
  await keys.press("Add …");
  await page.selectOption("dialog select", "head");
  await keys.submit(["h"]);
  await keys.shows([["2", "c"], ["1", "a"], ["0", "h"]]);
  await keys.press("Expiry …");
  await page.selectOption("dialog select", "after");
  await keys.submit(["9000"]);
  await page.waitForSelector("dialog", { state: "detached" });
  assert.deepEqual([cli("LRANGE", "c:list", "0", "-1"), Number(cli("TTL", "c:list")) > 0], ["h\na\nc", true]);
}

/** @param {KeysPage} keys */
async function sets(keys) {
  const { page, cli } = keys;
  cli("SET", "c:taken", "kept");
  await keys.create("c:taken", "set", ["a"]);
  await page.waitForSelector("text=This key already exists.");
  await page.fill("input[name=key]", "c:set");
  await page.selectOption("select[name=expiry]", "after");
  await keys.submit(["a", "9000"], ".key form");
  await keys.act("edit", 1, ["b"]);
  await keys.shows([["b"]]);
  await keys.press("Rename …");
  await keys.submit(["c:taken"]);
  await page.waitForSelector("text=A key with this name already exists.");
  await keys.submit(["c:renamed"]);
  await page.waitForSelector(".key h2:has-text('c:renamed')");
  assert.deepEqual([cli("GET", "c:taken"), cli("EXISTS", "c:set"), Number(cli("TTL", "c:renamed")) > 0], ["kept", "0", true]);
  await keys.act("delete", 1);
  await page.waitForSelector("text=There is no such key.");
}

/** @param {KeysPage} keys */
async function sortedSets(keys) {
  const { page, cli } = keys;
  await keys.create("c:zset", "zset", ["low", "-inf"]);
  await keys.shows([["low", "-inf"]]);
  cli("ZADD", "c:zset", ...Array.from({ length: 1200 }, (_, score) => [String(score), `m${score}`]).flat());
  await keys.press("refresh");
  await page.waitForSelector("dt:text-is('Elements') + dd:text-is('1,201')");
  await page.getByLabel("Descending").check();
  await page.waitForSelector(".elements >> text=m1199");
  await keys.press("Show more");
  await keys.act("edit", 150, ["1050.5"]);
  await page.waitForSelector(".elements tr:nth-child(150) >> text=1050.5");
  await page.fill("input[name=find]", "L*w");
  await keys.shows([["low"]]);
  await keys.act("delete", 1);
  await keys.shows([]);
  assert.equal(cli("ZCARD", "c:zset"), "1200");
}

/** @param {KeysPage} keys */
async function streams(keys) {
  const { page, cli } = keys;
  await keys.create("c:stream", "stream", ["1-1", "a", "1", "b", MARKUP]);
  await keys.shows([["1-1", `a = 1b = ${MARKUP}`]]);
  cli("XADD", "c:stream", "2-1", "a", "2");
  await keys.act("delete", 1);
  await page.check("input[name=force]");
  cli("XADD", "c:stream", "3-1", "a", "3");
  await keys.submit();
  await keys.shows([["2-1"], ["3-1"]]);
  await page.click("text=Consumer groups");
  await keys.press("New group …");
  await keys.submit([MARKUP, "0"]);
  await keys.shows([[MARKUP, "0-0", "0"]], "Consumer groups");
  cli("XREADGROUP", "GROUP", MARKUP, "ada", "STREAMS", "c:stream", ">");
  await keys.press("refresh");
  await keys.act("claim", 2, ["bob"], "Pending entries");
  await keys.shows([["ada", "1"], ["bob", "1"]], "Consumers");
  await keys.shows([["2-1", "ada"], ["3-1", "bob"]], "Pending entries");
  await keys.inspect("consumer-groups");
  await keys.act("ack", 1, [], "Pending entries");
  await keys.shows([["3-1", "bob"]], "Pending entries");
  await keys.shows([[MARKUP, "3-1", "1"]], "Consumer groups");
  await keys.act("delete", 1, [], "Consumer groups");
  await page.waitForSelector("text=No consumer groups.");
}

/** Regression: a pattern was taken for a prefix, and browsing filled the slow log. @param {KeysPage} keys @param {Node} node */
async function searches(keys, node) {
  const { page, cli } = keys;
  cli("MSET", "s:[1]:a", "v", "s:2:b", "v");
  cli("SADD", "s:1:a", "v");
  node.cli("CONFIG", "SET", "slowlog-log-slower-than", "0");
  node.cli("SLOWLOG", "RESET");
  await keys.go("keys?prefix=s%3A");
  await keys.shows([["s:1:"], ["s:2:"], ["s:[1]:"]], "Keys");
  await page.fill("input[name=prefix]", "s:*:a");
  await keys.shows([["s:1:a", "set"], ["s:[1]:a", "string"]], "Keys");
  await page.selectOption(".search select[name=type]", "set");
  await keys.shows([["s:1:a"]], "Keys");
  await keys.go("keys?prefix=s:[1]&type=string");
  await keys.shows([["s:[1]:a"]], "Keys");
  assert.equal(await page.locator("text=Delete prefix").count(), 0, "it would delete keys that are not shown");
  assert.doesNotMatch(node.cli("SLOWLOG", "GET", "128"), /HTTP/);
}

/** @param {import("playwright-core").Browser} browser @param {Node[]} nodes @param {(name: string, run: () => Promise<void>) => Promise<void>} check @param {string} directory for screenshots */
export async function collections(browser, [node, other], check, directory) {
  const page = await tab(browser, { withAxe: true });
  await show(page, `${node.console}#keys`, ".table td");
  await page.click("header button.lock");
  await page.waitForSelector("header.unlocked");
  for (const [name, run] of [
    ["hash fields are edited conditionally, and keep their expiry", hashes],
    ["list elements are edited and deleted by index", lists],
    ["a set is created, edited and renamed without overwriting a key", sets],
    ["a large sorted set is counted, paged, edited and searched", sortedSets],
    ["a stream and its consumer groups are edited", streams],
    ["a JSON document and a Bloom filter are created and changed", documents],
    ["keys are found by pattern and type, without entries in the slow log", searches],
  ]) await check(name, () => run(new KeysPage(page, other, directory), node));
  assert.deepEqual(page.findings, []);
  await page.context().close();
}

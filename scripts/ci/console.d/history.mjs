// Checks that the earlier values of keys are shown and restored.
import assert from "node:assert/strict";
import { foreign, show, tab } from "./browser.mjs";
import { HOSTILE } from "./hostile.mjs";
import { KeysPage } from "./keys-page.mjs";
import { until } from "./nodes.mjs";

/** @typedef {import("./nodes.mjs").Node} Node */

const DATABASE = "8";
const MARKUP = "<b>bold</b>";

class HistoryPage extends KeysPage {
  /** @param {import("playwright-core").Page} page @param {Node} other @param {string} directory */
  constructor(page, other, directory) {
    super(page, other, directory);
    this.cli = (/** @type {string[]} */ ...words) => other.cli("-n", DATABASE, ...words);
  }

  /** Opens the list of a key's changes. @param {string} key */
  async list(key) {
    await this.go(`keys?ns=${DATABASE}`);
    await this.page.waitForSelector(".key", { state: "detached" });
    await this.go(`keys?ns=${DATABASE}&key=${encodeURIComponent(key)}&history=all`);
  }

  /** Opens the value after a change, counted from 1 for the newest. @param {number} row */
  async open(row) {
    await this.page.locator(`caption:text-is("Changes") ~ tbody tr:nth-child(${row}) a`).dispatchEvent("click");
    await this.page.waitForSelector("h3:text-is('Earlier value')");
  }

  /** Submits the dialog for restoring, and waits for the present value. */
  async confirm() {
    await this.submit();
    await this.page.waitForSelector(".key a:text-is('history')");
  }

  /** Submits the dialog for restoring, and cancels it after the expected error. @param {string} text */
  async isRefused(text) {
    await this.press("Restore …");
    await this.submit();
    await this.page.waitForSelector(`dialog .notice.bad:has-text("${text}")`);
    await this.press("Cancel", "dialog");
  }
}

/** @param {HistoryPage} keys */
async function locked(keys) {
  const { page, cli } = keys;
  cli("SET", "doc", "before");
  await keys.go(`keys?ns=${DATABASE}&key=doc`);
  await page.click(".key a:text-is('history')");
  await page.waitForSelector("text=This namespace keeps no history.");
  assert.equal(cli("NAMESPACE", "SET", DATABASE, "history", "1h"), "OK");
  cli("SET", "doc", "after");
  await keys.list("doc");
  await page.waitForSelector("td a:text-is('before the history')");
  await keys.open(2);
  await page.waitForSelector(".key .value:text-is('before'), .key .value :text-is('before')");
  assert.equal(await page.locator("text=Restore …").count(), 0);
  await page.click("header button.lock");
  await page.waitForSelector("text=Restore …");
}

/** @param {HistoryPage} keys */
async function conflicts(keys) {
  const { page, cli } = keys;
  const deadline = String(Date.now() + 3_600_000);
  cli("SET", "note", MARKUP, "PXAT", deadline);
  cli("SET", "note", "second");
  await keys.list("note");
  await keys.open(2);
  await keys.press("Restore …");
  cli("SET", "note", "theirs");
  await keys.submit();
  await page.waitForSelector("text=Nothing was written.");
  assert.equal(cli("GET", "note"), "theirs");
  await keys.inspect("history-conflict");
  await keys.confirm();
  assert.deepEqual([cli("GET", "note"), cli("PEXPIRETIME", "note")], [MARKUP, deadline]);
}

/** @param {HistoryPage} keys */
async function deletedKeys(keys) {
  const { page, cli } = keys;
  /** The commands that write and read each type, and the rows that are shown. @type {[string[], string[], string[][]][]} */
  const types = [
    [["HSET", "hash", "f", MARKUP], ["HGETALL", "hash"], [["f", MARKUP]]],
    [["RPUSH", "list", "a", "b"], ["LRANGE", "list", "0", "-1"], [["0", "a"], ["1", "b"]]],
    [["SADD", "set", "a"], ["SMEMBERS", "set"], [["a"]]],
    [["ZADD", "zset", "1.5", "a"], ["ZRANGE", "zset", "0", "-1", "WITHSCORES"], [["a", "1.5"]]],
    [["XADD", "stream", "1-1", "a", "1"], ["XRANGE", "stream", "-", "+"], [["1-1", "a = 1"]]],
  ];
  for (const [write, read, rows] of types) {
    const key = write[1];
    cli(...write);
    const expected = cli(...read);
    cli("DEL", key);
    await keys.go(`keys?ns=${DATABASE}&prefix=${key}`);
    await page.click(`a:has-text("History of ${key}")`);
    await keys.open(2);
    await keys.shows(rows);
    if (key === "hash") await keys.inspect("history-value");
    await keys.press("Restore …");
    await keys.confirm();
    assert.equal(cli(...read), expected);
  }
  await keys.list("hash");
  await page.waitForSelector("td:text-is('delete')");
  await keys.inspect("history-changes");
}

/** @param {HistoryPage} keys */
async function feed(keys) {
  const { page, cli } = keys;
  cli("HSET", "f:cart", "apples", "3", "pears", "1");
  cli("HSET", "f:cart", "apples", MARKUP);
  cli("SET", "f:note", "a note");
  const before = Date.now();
  await until("the millisecond has passed", () => Date.now() > before);
  cli("DEL", "f:note");
  const shows = (/** @type {string} */ title, /** @type {string[]} */ expected) =>
    until(`the feed shows ${expected}`, async () => (await page.locator(`td[data-title="${title}"]`).allInnerTexts()).map((text) => text.trim()).join("|") === expected.join("|"));
  await keys.go(`changes?ns=${DATABASE}&prefix=f%3A`);
  await shows("Change", ["", "a note", `HSET apples ${MARKUP}`, "new: HSET apples 3 HSET pears 1"]);
  await keys.inspect("feed");
  await page.click("text=Deleted keys");
  await shows("Key", ["f:note"]);
  await keys.go(`changes?ns=${DATABASE}&prefix=f%3An&view=past&time=${before}`);
  await page.click(`td a[href$="history=${before}"]`);
  await page.waitForSelector(".key .value:has-text('a note')");
}

/** @param {HistoryPage} keys @param {Node} node */
async function usage(keys, node) {
  assert.deepEqual([node.cli("NAMESPACE", "SET", "10", "max-size", "1MiB", "eviction", "allkeys-lru"), node.cli("-n", "12", "STANDBY", "ADD", "11"), node.cli("-n", "11", "STANDBY", "FOLLOW", "12")], ["OK", "OK", "OK"]);
  node.cli("-n", "10", "SET", "large", "x".repeat(105_000));
  node.cli("-n", "10", "MGET", "large", "missing");
  await keys.go("namespaces?ns=10");
  for (const shown of ['dt:text-is("Fill") + dd:has-text("10 %")', 'dt:text-is("Hit rate") + dd:text-is("50 %")', 'td[data-title="Lag"]:has-text(" s")']) await keys.page.waitForSelector(shown);
  await keys.inspect("standbys");
  for (const database of ["10", "11", "12"]) node.cli("NAMESPACE", "DROP", database);
}

/** @param {HistoryPage} keys */
async function expired(keys) {
  const { page, cli } = keys;
  cli("SET", "brief", "v", "PX", "200");
  await until("the key expires", () => cli("EXISTS", "brief") === "0");
  await keys.list("brief");
  await page.click('caption:text-is("Changes") ~ tbody a');
  await keys.press("Restore …");
  await page.waitForSelector("text=restored without an expiry");
  await keys.confirm();
  assert.deepEqual([cli("GET", "brief"), cli("TTL", "brief")], ["v", "-1"]);
}

/** @param {HistoryPage} keys */
async function olderPages(keys) {
  keys.cli("-r", "105", "INCR", "counter");
  await keys.list("counter");
  await keys.press("Show more");
  await keys.open(105);
  assert.equal(await keys.page.innerText(".key .value"), "1");
}

/** @param {HistoryPage} keys */
async function largeValues(keys) {
  keys.cli("SETRANGE", "large", String(17 << 20), "x");
  keys.cli("SET", "large", "small");
  await keys.list("large");
  await keys.open(2);
  await keys.page.waitForSelector("text=Only the beginning is shown");
  await keys.isRefused("kvorum rewind");
  assert.equal(keys.cli("GET", "large"), "small");
}

/** @param {HistoryPage} keys */
async function hostileTexts(keys) {
  // An argument of a process cannot contain a zero byte.
  for (const text of ["", ...HOSTILE.filter((text, index) => (index % 4 === 1 || text.startsWith("..")) && !text.includes("\0"))]) {
    keys.cli("SET", text, text);
    await keys.list(text);
    await keys.open(1);
    await keys.page.waitForSelector(".key .value");
    assert.deepEqual(await foreign(keys.page), [], text);
  }
}

/** @param {HistoryPage} keys @param {Node} node */
async function readers(keys, node) {
  const { page, cli } = keys;
  assert.equal(node.cli("ACL", "SETUSER", "reader", "on", ">a long password for reading", "~*", "+@all", "-@write", "-info"), "OK");
  const { token } = await (await fetch(`http://127.0.0.1:${node.http}/v1/session`, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ user: "reader", password: "a long password for reading", access: "read" }),
  })).json();
  await page.evaluate((token) => sessionStorage.setItem("kvorum-read-token", token), token);
  await page.reload();
  await keys.list("doc");
  await keys.open(2);
  await page.click("header button.lock");
  await page.fill("dialog input[type=password]", "a long password for reading");
  await page.click("dialog button[type=submit]");
  await page.waitForSelector("dialog", { state: "detached" });
  assert.equal(await page.locator("text=NOPERM").count(), 0);
  await keys.isRefused("NOPERM");
  assert.equal(cli("GET", "doc"), "after");
}

/** @param {HistoryPage} keys */
async function gone(keys) {
  const { page, cli } = keys;
  await keys.list("note");
  await page.waitForSelector('caption:text-is("Changes") ~ tbody tr:nth-child(4)');
  for (const duration of ["0", "1h"]) assert.equal(cli("NAMESPACE", "SET", DATABASE, "history", duration), "OK");
  await keys.open(2);
  await page.waitForSelector("text=This part of the history is no longer kept.");
}

/** @param {import("playwright-core").Browser} browser @param {Node[]} nodes @param {(name: string, run: () => Promise<void>) => Promise<void>} check @param {string} directory for screenshots */
export async function history(browser, [node, other], check, directory) {
  const page = await tab(browser, { withAxe: true });
  await show(page, `${node.console}#keys`, ".table td");
  for (const [name, run] of [
    ["a missing history is explained, and a locked console shows but cannot restore earlier values", locked],
    ["a restore overwrites no concurrent write, and keeps the expiry", conflicts],
    ["deleted collections of every type are found, shown and restored", deletedKeys],
    ["recent changes, deleted keys and earlier keys are listed", feed],
    ["the fill of a namespace and the lag of its standby are shown", usage],
    ["an expired value is restored without its expiry", expired],
    ["older changes are loaded on request", olderPages],
    ["a value that is too large to restore refers to kvorum rewind", largeValues],
    ["hostile keys and earlier values stay text", hostileTexts],
    ["a user without write permission cannot restore", readers],
    ["a discarded history is explained", gone],
  ]) await check(name, () => run(new HistoryPage(page, other, directory), node));
  assert.deepEqual(page.findings, []);
  await page.context().close();
  node.cli("ACL", "DELUSER", "reader");
}

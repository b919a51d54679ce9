// Checks that a tab shows nothing of a user whose session has ended.
import assert from "node:assert/strict";
import { join } from "node:path";
import { barriers, show, tab } from "./browser.mjs";
import { Node, until } from "./nodes.mjs";

/** @typedef {import("playwright-core").Page} Page */

const PASSWORD = "a long password";
const SECRET = "only-for-the-administrator";

/** @param {Page} page @param {string} user */
async function logIn(page, user) {
  await page.fill("dialog input[name=user]", user);
  await page.fill("dialog input[type=password]", PASSWORD);
  await page.click("dialog button[type=submit]");
  await page.waitForSelector("dialog", { state: "detached" });
}

/** Returns the status of a request to `/v1/session` with a token. @param {Node} node @param {string} method @param {string} token */
const withToken = async (node, method, token) => (await fetch(`http://127.0.0.1:${node.http}/v1/session`, { method, headers: { Authorization: `Bearer ${token}` } })).status;

/** @param {Page} page @returns {Promise<string>} */
const tokenOf = (page) => page.evaluate(() => sessionStorage.getItem("kvorum-read-token"));

/** Lets the administrator see the secret at the prompt and in the slow log. @param {Page} page @param {Node} node */
async function administer(page, node) {
  await show(page, `${node.console}#prompt`, "dialog");
  await logIn(page, "default");
  await page.fill("input[name=line]", `EXISTS ${SECRET}`);
  await page.press("input[name=line]", "Enter");
  await page.waitForSelector(`.entry:has-text("${SECRET}")`);
  await page.click('nav a[href="#activity"]');
  await page.waitForSelector(`td:has-text("${SECRET}")`);
}

/** @param {Page} page @param {Node} node */
async function endSession(page, node) {
  assert.equal(await withToken(node, "DELETE", await tokenOf(page)), 200);
  await page.waitForSelector("dialog[open] >> text=The session has ended");
}

/** Logs in as the restricted user, who must find the secret neither on the first page nor at the prompt. @param {Page} page */
async function findsNothing(page) {
  await logIn(page, "reader");
  await page.waitForSelector("main h1", { state: "attached" });
  assert.ok(!(await page.textContent("body")).includes(SECRET), "the first page has the secret");
  await page.click('nav a[href="#prompt"]');
  await page.waitForSelector("input[name=line]");
  assert.equal(await page.locator(".entry").count(), 0);
}

/** @param {Page} page @param {Node} node */
async function endedTab(page, node) {
  await page.clock.install();
  await administer(page, node);
  await endSession(page, node);

  for (let press = 0; press < 3; press += 1) await page.keyboard.press("Escape");
  await page.waitForSelector("dialog[open]");
  assert.ok(!(await page.innerText("body")).includes(SECRET), "the secret is visible behind the login");

  const requests = await page.evaluateHandle(() => {
    const send = fetch;
    /** @type {string[]} */
    const all = [];
    globalThis.fetch = (path, options) => {
      all.push(String(path));
      return send(path, options);
    };
    return all;
  });
  await page.clock.runFor(30_000);
  assert.deepEqual(await requests.jsonValue(), []);
}

/** @param {Page} page @param {Node} node */
async function otherUser(page, node) {
  await administer(page, node);
  await endSession(page, node);
  await findsNothing(page);
}

/** @param {Page} page @param {Node} node @param {string} directory */
async function signOut(page, node, directory) {
  await administer(page, node);
  await page.waitForSelector('header .account:has-text("default")');
  await page.screenshot({ path: join(directory, "account.png") });
  assert.deepEqual(await barriers(page), []);

  const token = await tokenOf(page);
  await Promise.all([page.waitForEvent("load"), page.click("text=Sign out")]);
  await until("the token is revoked", async () => (await withToken(node, "GET", token)) === 401);
  await findsNothing(page);
  await page.waitForSelector('header .account:has-text("reader")');
}

/**
 * @param {import("playwright-core").Browser} browser
 * @param {(name: string, run: () => Promise<void>) => Promise<void>} check
 * @param {string} directory for screenshots
 */
export async function users(browser, check, directory) {
  const node = await Node.make("shared", ["--requirepass", PASSWORD]);
  await node.start();
  /** @param {string[]} words */
  const cli = (...words) => assert.equal(node.cli("--no-auth-warning", "-a", PASSWORD, ...words), "OK");
  cli("ACL", "SETUSER", "reader", "on", `>${PASSWORD}`, "~public:*", "+@read");
  cli("CONFIG", "SET", "slowlog-log-slower-than", "0");
  cli("SET", "private", SECRET);

  for (const [name, run] of [
    ["an ended session shows only the login, and sends nothing", endedTab],
    ["another user of an ended tab sees nothing of the former one", otherUser],
    ["signing out revokes the token and clears the tab", signOut],
  ]) {
    const page = await tab(browser, { withAxe: true });
    await check(name, async () => {
      await run(page, node, directory);
      assert.deepEqual(page.findings, []);
    });
    await page.context().close();
  }
  await node.kill();
}

// Checks that an action reaches only the target that its dialog showed.
import assert from "node:assert/strict";
import { connect } from "node:net";
import { show, tab } from "./browser.mjs";
import { KeysPage } from "./keys-page.mjs";
import { until } from "./nodes.mjs";

/** @typedef {import("./nodes.mjs").Node} Node */
/** @typedef {(keys: KeysPage, nodes: Node[], deletes: string[]) => Promise<void>} Scenario `deletes`: the paths of the page's DELETE requests */

/** @param {KeysPage} keys */
const closes = ({ page }) => page.waitForSelector("dialog", { state: "detached" });

/** Regression test: after Back, "Delete 3 keys" deleted the whole namespace. @type {Scenario} */
async function prefix(keys) {
  const { page, cli } = keys;
  for (const database of ["8", "9"]) cli("-n", database, "MSET", "old:1", "v", "old:2", "v", "old:3", "v", "kept", "v");

  for (const earlier of ["keys?ns=8", "keys?ns=9&prefix=old%3A"]) {
    await keys.go(earlier);
    await keys.go("keys?ns=8&prefix=old%3A");
    await page.waitForSelector('nav.path a[href="#keys?ns=8&prefix=old%3A"]');
    await keys.press("Delete prefix …", "main");
    await page.waitForSelector("text=Delete 3 keys");
    await page.goBack();
    await closes(keys);
  }
  for (const database of ["8", "9"]) assert.equal(cli("-n", database, "EXISTS", "old:1", "old:2", "old:3", "kept"), "4");
}

/** Regression test: "Delete 1 keys" also deleted all that had been written since the count. @type {Scenario} */
async function grownPrefix(keys) {
  const { page, cli } = keys;
  cli("-n", "7", "SET", "grows:1", "v");
  await keys.go("keys?ns=7&prefix=grows%3A");
  await keys.press("Delete prefix …", "main");
  await page.fill("dialog input", "grows:");

  cli("-n", "7", "MSET", "grows:2", "v", "grows:3", "v");
  await page.press("dialog input", "Enter");
  await page.waitForSelector("text=Delete 3 keys");
  assert.equal(cli("-n", "7", "EXISTS", "grows:1", "grows:2", "grows:3"), "3");
  await page.fill("dialog input", "grows:");
  await page.press("dialog input", "Enter");
  await page.waitForSelector("text=3 of 3 deleted.");
}

/** Regression test: the confirmed command went to the namespace of the previous URL. @type {Scenario} */
async function prompt(keys) {
  const { page, cli } = keys;
  /** @param {string} line */
  const send = async (line) => {
    await page.fill("input[name=line]", line);
    await page.press("input[name=line]", "Enter");
  };
  cli("-n", "9", "SET", "kept", "v");

  await keys.go("prompt?ns=9");
  await keys.go("prompt?ns=8");
  await page.waitForSelector('input[aria-label="Command for namespace 8"]');
  await send("FLUSHDB");
  await page.fill("dialog input", "FLUSHDB");
  await page.goBack();
  await page.waitForSelector('.entry:has-text("8> FLUSHDB"):has-text("Not sent.")');

  // A command that is queued while the console is locked can be sent after unlocking.
  await page.click("header button.lock");
  await send("MULTI");
  await send("FLUSHDB");
  await page.waitForSelector('dialog:has-text("9> FLUSHDB")');
  assert.equal(cli("-n", "9", "EXISTS", "kept"), "1");
}

/** Regression test: a line that waited for an earlier one ran in the namespace of the next URL. @type {Scenario} */
async function waitingLine(keys) {
  const { page, cli } = keys;
  for (const database of ["0", "8"]) cli("-n", database, "SET", "top", "v");
  await keys.go("prompt?ns=8");
  await page.waitForSelector('input[aria-label="Command for namespace 8"]');

  const hasLeft = Promise.withResolvers();
  await page.route("**/v1/ns/8/commands", (route) => hasLeft.promise.then(() => route.continue()));
  for (const line of ["PING", "DEL top"]) {
    await page.fill("input[name=line]", line);
    await page.press("input[name=line]", "Enter");
  }
  await page.goBack();
  await page.waitForSelector('input[aria-label="Command for namespace 0"]');
  hasLeft.resolve(undefined);

  await page.waitForSelector('.entry:has-text("DEL top")');
  assert.deepEqual([cli("-n", "0", "DEL", "top"), cli("-n", "8", "DEL", "top")], ["1", "0"]);
}

/** Regression test: the dialog stayed open, and dropped the new namespace of that name. @type {Scenario} */
async function recreated(keys, [node]) {
  const { page } = keys;
  node.cli("NAMESPACE", "CREATE", "again");
  await keys.go("namespaces?ns=again");
  await keys.press("Drop …", "main");
  await page.waitForSelector('dialog:has-text("Drop again")');

  // The page must not see the moment in which the namespace is absent.
  await page.route("**/v1/ns", (route) => route.abort());
  node.cli("NAMESPACE", "DROP", "again");
  node.cli("NAMESPACE", "CREATE", "again");
  await page.unroute("**/v1/ns");
  await closes(keys);
  node.cli("NAMESPACE", "DROP", "again");
}

/** Regression test: saving a setting created the namespace again. @type {Scenario} */
async function setting(keys, [node]) {
  const { page } = keys;
  node.cli("NAMESPACE", "CREATE", "brief");
  await keys.go("namespaces?ns=brief");
  await page.click('button[aria-label="Change durability"]');

  // The page must not learn of the drop before the form is sent.
  await page.route("**/v1/ns", (route) => route.abort());
  node.cli("NAMESPACE", "DROP", "brief");
  const answer = page.waitForResponse((response) => response.request().method() === "PUT");
  await page.click("text=Save");
  assert.equal((await answer).status(), 412);
  assert.equal((await fetch(`http://127.0.0.1:${node.http}/v1/ns/brief`)).status, 404);
}

/** Regression test: the second click of a double click closed the client that had moved into the row. @type {Scenario} */
async function disconnect(keys, [node], deletes) {
  const { page } = keys;
  const names = ["first", "second"];
  const sockets = names.map((name) => {
    const socket = connect(node.resp, "127.0.0.1").on("error", () => {});
    socket.write(`CLIENT SETNAME ${name}\r\n`);
    return socket;
  });
  const connected = () => names.filter((name) => node.cli("CLIENT", "LIST").includes(`name=${name} `));
  /** @param {string} name */
  const ask = (name) => page.click(`tr:has(td[data-title="Name"]:has-text("${name}")) button`);

  try {
    await until("both clients have names", () => connected().length === 2);
    await keys.go("activity?view=clients");
    await ask("first");
    await page.hover("dialog[open] [type=submit]");
    await page.mouse.down({ clickCount: 2 });
    await page.mouse.up({ clickCount: 2 });
    await keys.inspect("disconnect");
    await page.click("dialog >> text=Cancel");
    assert.deepEqual(deletes, []);

    await ask("second");
    await page.dblclick("dialog[open] [type=submit]");
    await closes(keys);
    await until("only the chosen client is gone", () => String(connected()) === "first");
    assert.equal(deletes.length, 1);
  } finally {
    for (const socket of sockets) socket.destroy();
  }
}

/** Regression test: cancelling one transfer cancelled all of its node. @type {Scenario} */
async function operation(keys, _, deletes) {
  const { page } = keys;
  let subjects = ["0/0-7 to n3", "0/8-15 to n3"];
  await page.route("**/v1/status?*", async (route) => {
    const json = await (await route.fetch()).json();
    const sender = json.nodes.find((/** @type {{ node: string }} */ one) => one.node === "n2");
    sender.operations = subjects.map((subject) => ({ id: subject, kind: "transfer", subject, done: 1, total: 2, unit: "bytes" }));
    await route.fulfill({ json });
  });
  /** @param {string} subject */
  const ask = (subject) => page.click(`tr:has-text("${subject}") button`);

  await keys.go("overview");
  await ask("0/8-15 to n3");
  await page.click("dialog[open] [type=submit]");
  await closes(keys);

  // The question ends with its operation, although another one takes its place in the table.
  await ask("0/0-7 to n3");
  await page.waitForSelector("dialog[open]");
  subjects = subjects.slice(1);
  await closes(keys);
  assert.deepEqual(deletes, ["/v1/operations/transfer?id=0%2F8-15%20to%20n3&node=n2"]);
}

/** Regression test: a removal that was confirmed while the node was up was sent as a forced one. @type {Scenario} */
async function removal(keys, nodes, deletes) {
  const { page } = keys;
  await page.route("**/v1/cluster/nodes/**", (route) => route.fulfill({ json: {} }));
  await keys.go("nodes?node=n3");
  await keys.press("Remove …", "main");
  await page.fill("dialog input", "n3");

  await nodes[2].kill();
  try {
    await page.waitForSelector('dialog[open]:has-text("cannot rejoin")', { timeout: 60_000 });
    assert.equal(await page.inputValue("dialog input"), "");
    await page.fill("dialog input", "n3");
    await page.press("dialog input", "Enter");
    await page.waitForSelector('dialog:has-text("Data may be lost") [type=submit]:disabled');
    await keys.inspect("forced-removal");
    assert.deepEqual(deletes, []);

    await keys.submit(["force n3"]);
    await closes(keys);
    assert.deepEqual(deletes, ["/v1/cluster/nodes/n3/force"]);
  } finally {
    await nodes[2].start();
    await nodes[2].ready();
  }
}

/** @type {[string, Scenario][]} */
const SCENARIOS = [
  ["Back ends the deletion of a prefix", prefix],
  ["a prefix that has grown is confirmed anew", grownPrefix],
  ["a command is confirmed for one namespace, also in a transaction", prompt],
  ["a waiting line runs in the namespace at which it was typed", waitingLine],
  ["the drop of a namespace ends when that is created anew", recreated],
  ["saving a setting does not create a dropped namespace", setting],
  ["a double click disconnects no other client", disconnect],
  ["only the chosen operation is cancelled", operation],
  ["a removal is confirmed anew when it becomes a forced one", removal],
];

/**
 * @param {import("playwright-core").Browser} browser
 * @param {Node[]} nodes
 * @param {(name: string, run: () => Promise<void>) => Promise<void>} check
 * @param {string} directory for screenshots
 */
export async function confirmations(browser, nodes, check, directory) {
  for (const [name, run] of SCENARIOS) {
    const page = await tab(browser, { withAxe: true });
    /** @type {string[]} */
    const deletes = [];
    page.on("request", (request) => {
      const { pathname, search } = new URL(request.url());
      if (request.method() === "DELETE" && pathname !== "/v1/session") deletes.push(pathname + search);
    });

    await check(name, async () => {
      await show(page, `${nodes[0].console}#prompt`, "input[name=line]");
      await page.click("header button.lock");
      await page.waitForSelector("header.unlocked");
      await run(new KeysPage(page, nodes[0], directory), nodes, deletes);
      assert.deepEqual(page.findings, []);
    });
    await page.unrouteAll({ behavior: "ignoreErrors" });
    await page.context().close();
  }
}

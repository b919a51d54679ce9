// The checks of scripts/ci/console. Usage: node main.mjs SCREENSHOT_DIRECTORY [GROUP…]
import assert from "node:assert/strict";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { barriers, foreign, launch, show, tab, timed } from "./browser.mjs";
import { charts } from "./charts.mjs";
import { collections } from "./collections.mjs";
import { confirmations } from "./confirmations.mjs";
import { firstSteps } from "./first-steps.mjs";
import { history } from "./history.mjs";
import { HOSTILE, spread, walk } from "./hostile.mjs";
import { lightLoad, p99 } from "./light.mjs";
import { end, Node, three, until } from "./nodes.mjs";
import { users } from "./users.mjs";

const [, , folder, ...groups] = process.argv;
const KEYS = Number(process.env.KEYS ?? 1_000_000);
const FOLDERS = 5000;
const PASSWORD = "correct horse";
/** How often the first view of a large namespace is timed. */
const VIEWS = 5;
/** The request that the first view sends. */
const VIEW = "v1/ns/0/keys?prefix=&delimiter=%3A&details=true&limit=40";
/** The duration of one turn of the light load. Turns with and without views alternate. */
const LOAD_MS = 5000;
const TURNS = Number(process.env.TURNS ?? 3);
/** The requests that an open overview page sends, with their intervals in seconds. */
const SERIES = "reads,writes,command_p50,command_p99,command_p999,commit_p99,log_sync_p99,disk_read_p99";
const ASKED = [["status?scope=cluster", 2], [`status/history?scope=cluster&minutes=2&series=${SERIES}`, 10]];
/** The cost is the median of this many rounds, because a flush or another program can double a round's CPU
 * time.
 */
const COST_ROUNDS = 9;
const COST_REQUESTS = 100;

let passed = 0;
let failed = 0;
async function check(name, run) {
  const begun = Date.now();
  try {
    const said = await run();
    passed += 1;
    console.log(`${name}: ${((Date.now() - begun) / 1000).toFixed(1)} s${said ? `; ${said}` : ""}`);
  } catch (error) {
    failed += 1;
    console.log(`FAILED: ${name}: ${error.message}`);
  }
}

/** Prints a figure. It depends on the machine, so nothing is asserted and no check is counted. */
async function measure(name, run) {
  console.log(`${name}: ${await run()}`);
}

const PAGES = {
  overview: "overview",
  nodes: "nodes?node=n2",
  namespaces: "namespaces?ns=0&shard=3",
  keys: "keys?prefix=user%3A1%3A",
  key: "keys?prefix=user%3A1%3A&key=user%3A1%3Aprofile",
  hash: "keys?key=cart",
  space: "space",
  slow: "activity?view=slow",
  hot: "activity?view=hot",
  clients: "activity?view=clients",
  latency: "activity?view=latency",
  prompt: "prompt?line=get",
};

/** Checks every page for accessibility and overflow, in both themes and at phone width. */
async function looks(browser, [node]) {
  for (const [colorScheme, width] of [["light", 1280], ["dark", 1280], ["dark", 390]]) {
    await check(`all pages, ${colorScheme}, ${width} px`, async () => {
      const page = await tab(browser, { colorScheme, width, withAxe: true });
      for (const [name, address] of Object.entries(PAGES)) {
        await show(page, `${node.console}#${address}`);
        await page.waitForLoadState("networkidle");
        await page.screenshot({ path: join(folder, `${name}-${colorScheme}-${width}.png`), fullPage: true });
        assert.deepEqual(await barriers(page), [], name);
      }
      assert.deepEqual(page.findings, []);
      await page.context().close();
    });
  }
}

async function injection(browser, [node]) {
  node.cli("CONFIG", "SET", "slowlog-log-slower-than", "0");
  const leave = await spread(node, "5");
  await check(`${HOSTILE.length} hostile texts as keys, values and names of clients`, async () => {
    const page = await tab(browser);
    assert.deepEqual(await walk(page, node, "5"), []);
    await page.context().close();
  });
  // Tests the check itself: one text node is rendered as markup, with and without the content security
  // policy.
  for (const bypassCSP of [false, true]) {
    await check(`markup is noticed, ${bypassCSP ? "without" : "under"} the policy`, async () => {
      const page = await tab(browser, { bypassCSP });
      await page.route("**/console/text.js", async (route) => {
        const response = await route.fetch();
        const text = await response.text();
        const changed = text.replace("found.push(text.slice(end));", "found.push(html(['<span dangerouslySetInnerHTML=', ' />'], { __html: text.slice(end) }));");
        assert.notEqual(changed, text);
        await route.fulfill({ response, body: changed });
      });
      // A page that is broken in this way may never finish loading, so stop at the first finding.
      let walked = null;
      walk(page, node, "5", []).catch(() => page.findings).then((result) => {
        walked = result;
      });
      const found = await until("the markup is detected", () => walked ?? (page.findings.length > 0 && page.findings));
      await page.context().close();
      assert.ok(found.length > 0, "the markup was not detected");
      return found[0];
    });
  }
  leave();
}

async function editing(browser, [node, other]) {
  const page = await tab(browser);
  const edit = async (text) => {
    await page.click("text=Edit");
    await page.fill("textarea", text);
  };
  await check("a locked console can't write, and the server enforces this", async () => {
    other.cli("SET", "doc", "first");
    await show(page, `${node.console}#keys?prefix=doc&key=doc`, ".key .value");
    assert.equal(await page.locator("text=Edit").count(), 0);
    const status = await page.evaluate(async () => {
      const headers = { Authorization: `Bearer ${sessionStorage.getItem("kvorum-read-token")}`, "Content-Type": "application/json" };
      return (await fetch("v1/ns/0/commands", { method: "POST", headers, body: '[["SET","doc","by a read token"]]' })).status;
    });
    assert.equal(status, 403);
    assert.equal(other.cli("GET", "doc"), "first");
  });
  await check("an edit conflict shows both values and overwrites nothing", async () => {
    await page.click("header button.lock");
    await edit("mine");
    other.cli("SET", "doc", "theirs");
    await page.click("text=Save");
    await page.waitForSelector("text=Nothing was overwritten");
    assert.deepEqual(await page.locator(".both pre").allInnerTexts(), ["mine", "theirs"]);
    assert.equal(other.cli("GET", "doc"), "theirs");
    await page.screenshot({ path: join(folder, "conflict.png"), fullPage: true });
    await page.click("text=Continue with mine");
    await page.click("text=Save");
    await page.waitForSelector(".key .value:has-text('mine')");
    assert.equal(other.cli("GET", "doc"), "mine");
  });
  // Regression test: after a conflict, the editor took the beginning of a long string for the whole value.
  await check("an edit conflict does not offer to edit a value that was read only in part", async () => {
    other.cli("SET", "doc", "short");
    await show(page, `${node.console}#keys?prefix=doc&key=doc`, ".key .value");
    await page.click("header button.lock");
    await edit("mine");
    other.cli("SETRANGE", "doc", "2000000", "end");
    await page.click("text=Save");
    await page.waitForSelector("text=Nothing was overwritten");
    assert.equal(await page.locator("text=Use the current value").count(), 0);
  });
  await check("a deletion is undone, with the remaining TTL", async () => {
    for (const [key, ...command] of [["doc", "SET", "doc", "kept", "PX", "600000"], ["list", "RPUSH", "list", "a", "b"]]) {
      other.cli(...command);
      await show(page, `${node.console}#keys?prefix=${key}&key=${key}`, ".key .facts");
      await page.click("header button.lock");
      await page.click(".key button.danger");
      await page.waitForSelector("text=There is no such key");
      assert.equal(other.cli("EXISTS", key), "0");
      await page.click("text=Undo");
      await until("the key is restored", () => other.cli("EXISTS", key) === "1");
    }
    const left = Number(other.cli("PTTL", "doc"));
    assert.ok(left > 500_000 && left < 600_000, `${left} ms are left`);
    assert.equal(other.cli("LRANGE", "list", "0", "-1"), "a\nb");
  });
  await check("a sparse value that is too large to restore is deleted only after a confirmation", async () => {
    for (const command of [["SETBIT", "sparse", "200000000", "1"], ["BF.RESERVE", "sparse", "0.001", "20000000"]]) {
      other.cli(...command);
      await show(page, `${node.console}#keys?prefix=sparse&key=sparse`, ".key .facts");
      await page.click("header button.lock");
      await page.click(".key button.danger");
      await page.waitForSelector("dialog >> text=cannot be restored");
      assert.equal(other.cli("DEL", "sparse"), "1");
    }
  });
  await check("a long string is deleted and restored in an available namespace", async () => {
    other.cli("NAMESPACE", "CREATE", "spread", "mode", "available");
    const url = new URL("v1/ns/spread/keys/long", new URL("/", node.console));
    const value = "x".repeat(2 << 20);
    await until("the string is stored", async () => (await fetch(url, { method: "PUT", body: value })).ok);
    await show(page, `${node.console}#keys?ns=spread&key=long`, ".key .facts");
    await page.click("header button.lock");
    await page.click(".key button.danger");
    await page.waitForSelector("text=There is no such key");
    await page.click("text=Undo");
    await until("the string is restored", async () => (await (await fetch(url)).text()) === value);
  });
  await check("all keys with a prefix are deleted, and no others", async () => {
    for (let number = 0; number < 30; number += 1) other.cli("SET", `old:${number}`, "v");
    other.cli("SET", "older", "v");
    await show(page, `${node.console}#keys?prefix=old%3A`, ".table td");
    await page.click("header button.lock");
    await page.click("text=Delete prefix");
    await page.fill("dialog input", "old:");
    await page.click("text=Delete 30 keys");
    await page.waitForSelector("text=30 of 30 deleted.");
    assert.equal(other.cli("EXISTS", "old:7", "older"), "1");
  });
  assert.deepEqual(page.findings, []);
  await page.context().close();
}

/** Regression test: `SELECT` and `MULTI` returned OK but had no effect, so later commands changed the wrong
 * keys.
 */
async function prompt(browser, [node]) {
  const page = await tab(browser);
  const send = async (line) => {
    const count = await page.locator(".entry").count();
    await page.fill("input[name=line]", line);
    await page.press("input[name=line]", "Enter");
    return (await page.locator(".entry").nth(count).locator("> :not(.line)").innerText()).trim();
  };
  await check("the prompt honours SELECT and MULTI, and refuses other connection state", async () => {
    node.cli("NAMESPACE", "CREATE", "orders");
    node.cli("SET", "kept", "1");
    await show(page, `${node.console}#prompt`, "input[name=line]");
    await page.click("header button.lock");
    await page.waitForSelector("header.unlocked");
    for (const [line, reply] of [
      ["MULTI", /^OK$/], ["DEL kept", /^QUEUED$/], ["DISCARD", /^OK$/], ["EXEC", /without MULTI/],
      ["multi", /^OK$/], ["DEL kept", /^QUEUED$/], ["GET", /^QUEUED$/], ["EXEC", /EXECABORT.*wrong number/],
      ["SELECT typo", /typo/], ["SELECT orders", /^OK$/], ["SET where here", /^OK$/],
      ["MULTI", /^OK$/], ["APPEND where !", /^QUEUED$/], ["EXEC", /5$/],
      ["CLIENT REQUESTID a", /use kvorum cli/], ["AUTH x", /use kvorum cli/], ["WATCH where", /use kvorum cli/],
    ]) assert.match(await send(line), reply, line);
    assert.deepEqual([node.cli("EXISTS", "kept"), node.cli("EXISTS", "where")], ["1", "0"]);
    assert.match(await send("GET where"), /here!/);
  });
  await check("the prompt does not join pasted lines", async () => {
    await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
    await page.evaluate(() => navigator.clipboard.writeText("DEL tmp\nGET where"));
    await page.press("input[name=line]", "Control+V");
    await page.waitForSelector("text=paste one line at a time");
    assert.equal(await page.inputValue("input[name=line]"), "");
  });
  await page.screenshot({ path: join(folder, "prompt-session.png"), fullPage: true });
  await page.context().close();
}

/** Returns the text of an entry in a list of facts. */
const fact = async (page, name) => (await page.locator(`.facts dt:text-is("${name}") + dd`).innerText()).trim();

async function replicaGroups(browser, [node]) {
  const page = await tab(browser);
  const rows = () => page.locator('table:has(caption:text-is("Replica groups")) tbody tr').evaluateAll((all) => all.map((row) => [...row.cells].map((cell) => cell.textContent)));
  /** Waits until the table has exactly these groups, with the leaders and members that the node reports. */
  const shows = (expected) =>
    until(`the console shows ${JSON.stringify(expected)}`, async () => {
      const cluster = await (await fetch(`http://127.0.0.1:${node.http}/v1/cluster`)).json();
      const wanted = expected.map(([name, shards]) => {
        const group = cluster.groups.find((one) => one.name === name);
        return [name, shards, group?.leader, group?.members.join(", "), "serving"];
      });
      return isDeepStrictEqual(await rows(), wanted);
    });
  await check("a new namespace is shown as one replica group", async () => {
    assert.equal(node.cli("-n", "7", "SET", "used", "1"), "OK");
    await show(page, `${node.console}#namespaces?ns=7&shard=9`, ".shards");
    await shows([["7/0-15", "0 to 15"]]);
    assert.deepEqual([await fact(page, "groups"), await fact(page, "Group")], ["auto", "7/0-15"]);
  });
  await check("the setting groups is changed, and the new groups are shown with their leaders", async () => {
    await page.click("header button.lock");
    await page.click('button[aria-label="Change groups"]');
    await page.fill("input[name=groups]", "2");
    await page.click("text=Save");
    await shows([["7/0-7", "0 to 7"], ["7/8-15", "8 to 15"]]);
    await show(page, `${node.console}#namespaces?ns=7&shard=9`, ".shards");
    assert.deepEqual([await fact(page, "groups"), await fact(page, "Group")], ["2", "7/8-15"]);
    await page.screenshot({ path: join(folder, "groups.png"), fullPage: true });
    assert.deepEqual([...(await foreign(page)), ...page.findings], []);
  });
  await check("an automatic merge is shown with its reason", async () => {
    assert.equal(node.cli("NAMESPACE", "SET", "7", "groups", "auto"), "OK");
    await page.waitForSelector('table:has(caption:text-is("Automatic changes")) tr:has-text("done"):has-text("idle: together")', { timeout: 60_000 });
    await shows([["7/0-15", "0 to 15"]]);
    await page.screenshot({ path: join(folder, "decisions.png"), fullPage: true });
  });
  await check("a new cluster is shown with the newest cluster version", async () => {
    const { newest } = await (await fetch(`http://127.0.0.1:${node.http}/v1/cluster/upgrade`)).json();
    await show(page, `${node.console}#nodes`);
    assert.equal(await fact(page, "Cluster version"), String(newest));
  });
  await page.context().close();
}

/** @param {import("playwright-core").Browser} browser @param {Node[]} nodes */
async function summaries(browser, [node]) {
  const page = await tab(browser);
  await check("charts span their data, up to the chosen time range", async () => {
    const series = Object.fromEntries(SERIES.split(",").map((name) => [name, Array.from({ length: 37 }, (_, at) => 100 + at * at)]));
    const json = { nodes: [{ node: "n1", end: Date.now(), series }] };
    await page.route("**/v1/status/history?*", (route) => route.fulfill({ json }));
    await show(page, `${node.console}#overview`, '.plot[aria-label*="the last 3 min;"]');
    await page.click('a:text-is("1 min")');
    await page.waitForSelector('.plot[aria-label*="the last 55 s;"]');
  });
  await check("empty numbered databases are listed last, and only on request", async () => {
    assert.equal(node.cli("NAMESPACE", "CREATE", "zoo"), "OK");
    const names = () => page.locator('td[data-title="Name"]').allInnerTexts();
    await page.click('a[href="#namespaces"]');
    await page.waitForSelector("td >> text=zoo");
    assert.ok(!(await names()).includes("12"));
    await page.click("text=show empty");
    await page.waitForSelector('td a:text-is("12")');
    assert.deepEqual((await names()).filter((name) => ["0", "12", "zoo"].includes(name)), ["0", "zoo", "12"]);
  });
  // Regression: Preact empties the value of an option without a `value` attribute.
  await check("a namespace setting is chosen from a menu", async () => {
    await page.click("td >> text=zoo");
    await page.click("header button.lock");
    await page.click('button[aria-label="Change durability"]');
    await page.selectOption("select[name=durability]", { label: "written" });
    await page.click("text=Save");
    await until("the setting is shown", async () => (await fact(page, "durability")) === "written change");
  });
  // Regression: a shorter history and eviction deleted data without a question.
  await check("settings that delete data are confirmed, and others are not", async () => {
    for (const [name, value, loss] of [["history", "1h"], ["history", "0", "permanently discards"], ["max-size", "2GiB"], ["eviction", "allkeys-lru", "lets eviction"], ["max-size", "1GiB", "lowers the size"]]) {
      await page.click(`button[aria-label="Change ${name}"]`);
      await (name === "eviction" ? page.selectOption("select[name=eviction]", value) : page.fill(`input[name=${name}]`, value));
      await page.click("text=Save");
      if (loss) {
        await page.waitForSelector(`dialog:has-text("${loss}")`);
        await page.fill("dialog input", "zoo");
        await page.click("dialog button[type=submit]");
      }
      await until(`${name} is ${value}`, async () => (await fact(page, name)) === `${value} change`);
    }
    await page.evaluate(() => location.assign("#prompt?ns=zoo"));
    for (const line of ["CONFIG SET maxmemory 1mb", '"NAMESPACE" SET zoo max-size 1MiB', '"FLUSHDB"', "STANDBY CLUSTER REJOIN"]) {
      await page.fill("input[name=line]", line);
      await page.keyboard.press("Enter");
      await page.click("dialog >> text=Cancel");
      await until(`${line} is not sent`, async () => (await page.locator(".entry").last().innerText({ timeout: 1000 })).replace(/\s+/g, " ").endsWith(`${line} Not sent.`));
    }
  });
  assert.deepEqual(page.findings, []);
  await page.context().close();
}

async function version(browser) {
  const node = await Node.make("upgraded", ["--initial-version", "6"]);
  await node.start();
  const page = await tab(browser);
  await check("an upgrade is shown until it is finalized", async () => {
    await show(page, `${node.console}#nodes`);
    assert.match(await fact(page, "Cluster version"), /^6\. This node can run version \d+; see kvorum cluster upgrade\.$/);
    const { newest } = await (await fetch(`http://127.0.0.1:${node.http}/v1/cluster/upgrade`, { method: "POST" })).json();
    await show(page, `${node.console}#nodes`);
    assert.equal(await fact(page, "Cluster version"), String(newest));
  });
  await page.context().close();
  await node.kill();
}

async function faults(browser, nodes) {
  const page = await tab(browser);
  await check("a node that is killed is reported, and reappears after a restart", async () => {
    await show(page, `${nodes[0].console}#overview`, "text=3 nodes");
    await nodes[2].kill();
    const begun = Date.now();
    await page.waitForSelector("text=2 of 3 nodes respond");
    const took = Date.now() - begun;
    await page.screenshot({ path: join(folder, "node-down.png"), fullPage: true });
    await nodes[2].start();
    await page.waitForSelector("header >> text=/^3 nodes$/");
    return `reported after ${took} ms`;
  });
  await page.context().close();
}

async function cost(_, nodes) {
  await measure("the CPU time that an open console costs the nodes", async () => {
    const spent = () => nodes.reduce((sum, node) => sum + node.cpuMs(), 0);
    const during = async (work) => {
      const [before, begun] = [spent(), Date.now()];
      await work();
      return { cpu: spent() - before, time: Date.now() - begun };
    };
    const idle = await during(() => new Promise((done) => setTimeout(done, 5000)));
    let part = 0;
    for (const [path, seconds] of ASKED) {
      const rounds = [];
      for (let round = 0; round < COST_ROUNDS; round += 1) {
        const { cpu, time } = await during(async () => {
          for (let number = 0; number < COST_REQUESTS; number += 1) await (await fetch(`http://127.0.0.1:${nodes[0].http}/v1/${path}`)).text();
        });
        rounds.push((cpu - (idle.cpu / idle.time) * time) / COST_REQUESTS);
      }
      part += rounds.sort((one, other) => one - other)[COST_ROUNDS >> 1] / (seconds * 1000);
    }
    return `${(part * 100).toFixed(3)} % of a core`;
  });
}

async function login(browser) {
  const node = await Node.make("alone", ["--requirepass", PASSWORD]);
  await node.start();
  const page = await tab(browser);
  const enter = async (password) => {
    await page.fill("dialog input[type=password]", password);
    await page.click("dialog button[type=submit]");
  };
  // An open dialog receives all input, so wait until it has closed.
  const pass = async () => {
    await enter(PASSWORD);
    await page.waitForSelector("dialog", { state: "detached" });
  };
  await check("the console asks for a password, and keeps unsaved input across a restart", async () => {
    await show(page, `${node.console}#keys?new=a`, "dialog");
    await page.screenshot({ path: join(folder, "login.png") });
    await enter("wrong");
    await page.waitForSelector("dialog .notice.bad");
    await pass();
    await page.click("header button.lock");
    await pass();
    await page.fill("textarea", "typed with care");
    await node.kill();
    await page.waitForSelector("text=This node is not responding.");
    await node.start();
    await page.waitForSelector("dialog >> text=The session has ended");
    assert.equal(await page.inputValue("textarea"), "typed with care");
    await pass();
    assert.equal(await page.inputValue("textarea"), "typed with care");
    await page.click("header button.lock");
    await pass();
    await page.click("text=Save");
    await page.waitForSelector(".key .value:has-text('typed with care')");
    // A restart invalidates the token that the tab has stored.
    await node.kill();
    await node.start();
    await page.reload();
    await page.waitForSelector("dialog");
  });
  await page.context().close();
  await node.kill();
}

/** Returns the latencies of a light load while the view is requested every `pauseMs`, or never if it is
 * `null`.
 */
async function besideViews(node, keys, pauseMs) {
  let isOver = false;
  const load = lightLoad(node.resp, keys, LOAD_MS).finally(() => {
    isOver = true;
  });
  while (!isOver && pauseMs !== null) {
    await (await fetch(`http://127.0.0.1:${node.http}/${VIEW}`)).text();
    await pause(pauseMs);
  }
  return load;
}

async function many(browser) {
  const node = await Node.make("large", ["--durability", "written"]);
  await node.start();
  await check(`the first view of ${KEYS.toLocaleString("en")} keys in ${FOLDERS.toLocaleString("en")} folders`, async () => {
    await node.fill(KEYS, (number) => `folder${number % FOLDERS}:${number}`);
    const page = await tab(browser);
    const views = [];
    for (let view = 0; view < VIEWS; view += 1) {
      await show(page, `${node.console}#overview`, ".tile");
      views.push(await timed(page, 'nav.pages a[href="#keys"]', ".folder", "delimiter"));
    }
    await page.context().close();
    return `${views.map(({ all, parts }) => `${all} ms (${parts.join(" + ")})`).join(", ")}: request sent + response received + painted`;
  });
  await node.kill();
}

async function load() {
  const node = await Node.make("loaded", ["--durability", "written"]);
  await node.start();
  await node.fill(KEYS, (number) => `folder${number % FOLDERS}:${number}`);
  await measure("a light load without the first view of many keys, with one opened every second, and with continuous views", async () => {
    const keys = Array.from({ length: 1000 }, (_, number) => `folder${number % FOLDERS}:${number}`);
    const pauses = [null, 1000, 0];
    const times = pauses.map(() => []);
    for (let turn = 0; turn < TURNS; turn += 1) {
      for (const [at, pauseMs] of pauses.entries()) times[at].push(...(await besideViews(node, keys, pauseMs)));
    }
    return `p99 of a GET ${times.map((one) => `${p99(one).toFixed(3)} ms`).join(", ")}`;
  });
  await node.kill();
}

function fill(node) {
  for (let user = 0; user < 20; user += 1) {
    node.cli("SET", `user:${user}:name`, `Ada ${user}`);
    node.cli("SET", `user:${user}:profile`, JSON.stringify({ name: `Ada ${user}`, tags: ["a", "b"], city: "Zürich" }), "EX", "3600");
  }
  node.cli("HSET", "cart", "apples", "3", "pears", "1");
}

/** These groups only measure, and run only when they are named. */
const BENCHMARKS = ["cost", "load"];
const isWanted = (group) => groups.includes(group) || (groups.length === 0 && !BENCHMARKS.includes(group));

/** The groups that need a cluster. */
const TOGETHER = { cost, looks, charts, injection, editing, collections, history, summaries, prompt, groups: replicaGroups, confirmations, faults };
const ALONE = { first: (browser) => firstSteps(browser, check, folder), login, users: (browser) => users(browser, check, folder), version, many, load };

let browser;
try {
  browser = await launch();
  if (Object.keys(TOGETHER).some(isWanted)) {
    const nodes = await three();
    fill(nodes[1]);
    for (const [group, run] of Object.entries(TOGETHER)) if (isWanted(group)) await run(browser, nodes, check, folder);
    await Promise.all(nodes.map((node) => node.kill()));
  }
  for (const [group, run] of Object.entries(ALONE)) if (isWanted(group)) await run(browser);
} catch (error) {
  failed += 1;
  console.log(`FAILED: ${error.stack}`);
} finally {
  await browser?.close();
  end();
}
console.log(`screenshots: ${folder}`);
console.log(`checks: ${passed} passed, ${failed} failed`);
process.exit(failed === 0 ? 0 : 1);

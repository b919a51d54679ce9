// Operates the keys page of the console.
import assert from "node:assert/strict";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { barriers, foreign } from "./browser.mjs";
import { until } from "./nodes.mjs";

/** @typedef {import("./nodes.mjs").Node} Node */

export class KeysPage {
  /** @param {import("playwright-core").Page} page @param {Node} other the node for reads and writes outside of the console @param {string} directory for screenshots */
  constructor(page, other, directory) {
    Object.assign(this, { page, directory, cli: other.cli.bind(other) });
  }

  /** Navigates without a reload, which would lock the console. @param {string} address */
  go(address) {
    return this.page.evaluate((address) => location.assign(`#${address}`), address);
  }

  /** Presses a button without waiting for animation frames. @param {string} label @param {string} [within] */
  press(label, within = ".key") {
    return this.page.locator(`${within} button:text-is("${label}"):enabled`).dispatchEvent("click");
  }

  /** Fills the text controls of a form in order, and submits it. @param {string[]} [values] @param {string} [form] */
  async submit(values = [], form = "dialog[open] form") {
    for (const [at, value] of values.entries()) await this.page.locator(`${form} :is(textarea, input)`).nth(at).fill(value);
    await this.page.locator(`${form} [type=submit]:enabled`).dispatchEvent("click");
  }

  /** Applies an action to a table row, counted from 1. @param {string} label @param {number} row @param {string[]} [values] @param {string} [table] */
  async act(label, row, values = [], table = "Elements") {
    await this.press(label, `caption:text-is("${table}") ~ tbody tr:nth-child(${row})`);
    await this.submit(values);
  }

  /** @param {string} key @param {string} type @param {string[]} values */
  async create(key, type, values) {
    await this.go(`keys?prefix=c%3A&new=${key}`);
    await this.page.selectOption(".key select[name=type]", type);
    await this.page.waitForSelector(".key .bytes");
    if (type === "stream") await this.press("Another field");
    await this.submit(values, ".key form");
  }

  /** Waits until a table has exactly these rows; only their first cells are compared. @param {string[][]} expected @param {string} [table] */
  async shows(expected, table = "Elements") {
    const rows = this.page.locator(`caption:text-is("${table}") ~ tbody tr`);
    const read = () => rows.evaluateAll((all, width) => all.map((row) => [...row.cells].slice(0, width).map((cell) => cell.textContent)), expected[0]?.length);
    await until(table, async () => isDeepStrictEqual(await read(), expected), 20_000).catch(async () => assert.deepEqual(await read(), expected));
  }

  /** Takes a screenshot, and checks accessibility and markup. @param {string} name */
  async inspect(name) {
    await this.page.screenshot({ path: join(this.directory, `${name}.png`) });
    assert.deepEqual([...(await barriers(this.page)), ...(await foreign(this.page))], []);
  }
}

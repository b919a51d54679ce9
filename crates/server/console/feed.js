// The recent changes of a namespace, its deleted keys, and its keys at an earlier time.

import { query } from "./data.js";
import { time } from "./format.js";
import { PAGE_ROWS, usePages } from "./paging.js";
import { SearchInput, Table, Tabs } from "./parts.js";
import { withDetails, withValues } from "./past.js";
import { link, replace, word } from "./route.js";
import { patternOf } from "./search.js";
import { eventOf, summary } from "./summary.js";
import { Text } from "./text.js";
import { pairs } from "./types.js";
import { html } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./past.js").KeyChange} KeyChange */
/** @typedef {{ namespace: string, prefix: string, moment: string }} Place */

const VIEWS = { all: "All changes", deleted: "Deleted keys", past: "Keys as of a time" };
/** The most requests for one page of rows. */
const REQUESTS_MAX = 20;

/** Returns the time in a form that `ASOF` takes. A time of day is that of the browser. @param {Place} place */
function timeOf({ moment }) {
  const local = /^\d\d?:\d\d(:\d\d)?$/.test(moment) ? `${new Date().toDateString()} ${moment}` : /^\d{4}-/.test(moment) && moment;
  const ms = local ? Date.parse(local) : Number.NaN;
  return Number.isNaN(ms) ? moment : String(ms);
}

/** @param {Place} place @param {boolean} onlyDeleted @param {string | null} cursor */
async function changes(place, onlyDeleted, cursor) {
  /** @param {string[]} from */
  const read = (from) => withDetails(place.namespace, ["CHANGES", ...from, "PREFIX", place.prefix, "COUNT", onlyDeleted ? 1000 : PAGE_ROWS]);
  // A history that is younger than the time is shown from its beginning.
  const first = () => read(["SINCE", timeOf(place)]).catch((error) => (error.message.includes("HISTORYGONE") ? read(["0"]) : Promise.reject(error)));
  /** @type {KeyChange[]} */
  const rows = [];
  let next = cursor;
  for (let requests = 0; requests < REQUESTS_MAX && rows.length < PAGE_ROWS; requests += 1) {
    const [end, page] = await (next ? read([next]) : first());
    const found = page.map((/** @type {any[]} */ fields) => Object.fromEntries(pairs(fields)));
    rows.push(...found.filter((/** @type {KeyChange} */ row) => !onlyDeleted || row.event !== "write"));
    if (end === next) break;
    next = end;
  }
  return { rows: await withValues(place.namespace, rows), next };
}

/** @param {Place} place @param {string | null} position the Unix milliseconds of the first page, and the cursor of `SCAN` */
async function pastKeys(place, position) {
  // A time such as -10m would move from page to page, so the first page fixes it.
  const resolve = async () => String(await query(place.namespace, ["EVAL_RO", "local t = redis.call('TIME') return t[1] * 1000 + math.floor(t[2] / 1000)", 0], timeOf(place)));
  const [at = "", cursor = ""] = position?.split(" ") ?? [await resolve(), "0"];
  const [next, keys] = await query(place.namespace, ["SCAN", cursor, "MATCH", patternOf(place.prefix), "COUNT", PAGE_ROWS], at);
  return { rows: keys.map((/** @type {KeyChange["key"]} */ key) => ({ key, event: "write", cursor: at })), next: next === "0" ? null : `${at} ${next}` };
}

/** @param {{ params: import("./route.js").Params }} props */
export function Feed({ params }) {
  const place = { namespace: word(params, "ns", "0"), prefix: word(params, "prefix"), moment: word(params, "time", "-10m") };
  const view = word(params, "view", "all");
  const pages = usePages((from) => (view === "past" ? pastKeys(place, from) : changes(place, view === "deleted", from)), [view, ...Object.values(place)], null);
  /** @param {string} name */
  const set = (name) => (/** @type {string} */ text) => replace(link("changes", { ...params, [name]: text }));
  /** @type {import("./parts.js").Column<KeyChange>} */
  const key = {
    title: "Key",
    cell: (row) => (row.key === null ? "all keys" : html`<a href=${link("keys", { ns: place.namespace, key: row.key, history: row.event === "write" ? row.cursor : "all" })}><${Text} of=${row.key} /></a>`),
  };
  /** @type {import("./parts.js").Column<KeyChange>[]} */
  const columns = [{ title: "Time", cell: (row) => time(row.time ?? 0) }, { title: "Event", cell: eventOf }, key, ...(view === "all" ? [{ title: "Change", cell: summary }] : [])];
  return html`<h1>Changes</h1>
    <${Tabs} label="Views" tabs=${Object.entries(VIEWS).map(([to, name]) => ({ name, to: link("changes", { ...params, view: to }), isHere: to === view }))} />
    <form class="search" role="search" onSubmit=${(/** @type {Event} */ event) => event.preventDefault()}>
      <${SearchInput} label=${`${view === "past" ? "As of" : "Since"}, such as -10m or 14:00`} name="time" value=${place.moment} onChange=${set("time")} />
      <${SearchInput} label="Prefix" name="prefix" value=${place.prefix} onChange=${set("prefix")} />
    </form>
    <${Table} name="Feed" columns=${view === "past" ? [key] : columns} rows=${pages.rows} empty=${pages.emptyText("There are none.")} />${pages.footer}`;
}

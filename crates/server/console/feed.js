// The recent changes of a namespace, its deleted keys, and its keys at an earlier time.

import { query } from "./data.js";
import { time } from "./format.js";
import { PAGE_ROWS, usePages } from "./paging.js";
import { SearchInput, Table, Tabs } from "./parts.js";
import { recentChanges, timeAt } from "./recent.js";
import { link, replace, word } from "./route.js";
import { patternOf } from "./search.js";
import { eventOf, summary } from "./summary.js";
import { Text } from "./text.js";
import { html } from "./vendor/htm/standalone.module.js";
import { IfHistory } from "./versions.js";

/** @typedef {import("./past.js").KeyChange} KeyChange */
/** @typedef {{ namespace: string, prefix: string, moment: string }} Place */

const VIEWS = { all: "All changes", deleted: "Deleted keys", past: "Keys as of a time" };

/** Returns the time in a form that `ASOF` takes. A time of day is that of the browser. @param {Place} place */
function timeOf({ moment }) {
  const local = /^\d\d?:\d\d(:\d\d)?$/.test(moment) ? `${new Date().toDateString()} ${moment}` : /^\d{4}-/.test(moment) && moment;
  const ms = local ? Date.parse(local) : Number.NaN;
  return Number.isNaN(ms) ? moment : String(ms);
}

/** @param {Place} place @param {string | null} position the Unix milliseconds of the first page, and the cursor of `SCAN` */
async function pastKeys(place, position) {
  // A time such as -10m would move from page to page, so the first page fixes it.
  const [at = "", cursor = ""] = position?.split(" ") ?? [String(await timeAt(place.namespace, timeOf(place))), "0"];
  const [next, keys] = await query(place.namespace, ["SCAN", cursor, "MATCH", patternOf(place.prefix), "COUNT", PAGE_ROWS], at);
  return { rows: keys.map((/** @type {KeyChange["key"]} */ key) => ({ key, event: "write", cursor: at })), next: next === "0" ? null : `${at} ${next}` };
}

/** @param {{ params: import("./route.js").Params }} props */
function Views({ params }) {
  const place = { namespace: word(params, "ns", "0"), prefix: word(params, "prefix"), moment: word(params, "time", "-10m") };
  const view = word(params, "view", "all");
  const filter = { namespace: place.namespace, prefix: place.prefix, since: timeOf(place), onlyDeleted: view === "deleted" };
  const pages = usePages((from) => (view === "past" ? pastKeys(place, from) : recentChanges(filter, from)), [view, ...Object.values(place)], null);
  /** @param {string} name */
  const set = (name) => (/** @type {string} */ text) => replace(link("changes", { ...params, [name]: text }));
  /** @type {import("./parts.js").Column<KeyChange>} */
  const key = {
    title: "Key",
    cell: (row) => (row.key === null ? "all keys" : html`<a href=${link("keys", { ns: place.namespace, key: row.key, history: row.event === "write" ? row.cursor : "all" })}><${Text} of=${row.key} /></a>`),
  };
  /** @type {import("./parts.js").Column<KeyChange>[]} */
  const columns = [{ title: "Time", cell: (row) => time(row.time ?? 0) }, { title: "Event", cell: eventOf }, key, ...(view === "all" ? [{ title: "Change", cell: summary }] : [])];
  return html`<${Tabs} label="Views" tabs=${Object.entries(VIEWS).map(([to, name]) => ({ name, to: link("changes", { ...params, view: to }), isHere: to === view }))} />
    <form class="search" role="search" onSubmit=${(/** @type {Event} */ event) => event.preventDefault()}>
      <${SearchInput} label=${`${view === "past" ? "As of" : "Since"}, such as -10m or 14:00`} name="time" value=${place.moment} onChange=${set("time")} />
      <${SearchInput} label="Prefix" name="prefix" value=${place.prefix} onChange=${set("prefix")} />
    </form>
    <${Table} name="Feed" columns=${view === "past" ? [key] : columns} rows=${pages.rows} empty=${pages.emptyText("There are none.")} />${pages.footer}`;
}

/** @param {{ params: import("./route.js").Params }} props */
export const Feed = ({ params }) => html`<h1>Changes</h1><${IfHistory} namespace=${word(params, "ns", "0")}><${Views} params=${params} /></${IfHistory}>`;

// Shows and searches the elements of a collection.
import { raw } from "./bytes.js";
import { actionColumn } from "./change.js";
import { expiry } from "./format.js";
import { indented } from "./json.js";
import { PAGE_ROWS, usePages } from "./paging.js";
import { SearchInput, Table } from "./parts.js";
import { Text } from "./text.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {{ cells: any[], version: string }} Row `version`: the key's version before the row was read */

/** Longer elements are truncated. */
const SHOWN = 2000;
/** Longer elements are not parsed, because a page has hundreds of them. */
const JSON_LENGTH_MAX = 50_000;
/** The number of elements that a search reads per request. */
const SEARCHED_ROWS = 500;

/** Returns whether a cell contains the search text, ignoring case. `*` matches anything. @param {any} cell @param {string} search */
function contains(cell, search) {
  const text = (typeof cell === "object" ? new TextDecoder().decode(raw(cell)) : String(cell)).toLowerCase();
  let from = 0;
  return search.toLowerCase().split("*").every((part) => {
    const at = text.indexOf(part, from);
    from = at + part.length;
    return at >= 0;
  });
}

/** Returns the indented form of a value that is a JSON document, or null. @param {unknown} value */
const jsonOf = (value) => (typeof value === "string" && value.length <= JSON_LENGTH_MAX ? indented(value) : null);

/** Renders a value, or the fields of a stream entry. Short values never wrap. @param {any} cell @returns {unknown} */
function shown(cell, formatsJson = false) {
  if (Array.isArray(cell)) return cell.map(([field, value]) => html`<div>${shown(field)} = ${shown(value, formatsJson)}</div>`);

  const json = formatsJson ? jsonOf(cell) : null;
  if (json !== null) return html`<pre class="value" tabindex="0"><${Text} of=${json} lines=${true} limit=${SHOWN} /></pre>`;
  return html`<span class=${String(cell.base64 ?? cell).length > 32 ? "long" : "short"}><${Text} of=${cell} limit=${SHOWN} /></span>`;
}

/** @param {{ namespace: string, found: import("./data.js").Found, type: import("./types.js").Type, propose: ((change: import("./change.js").Proposal) => void) | null }} props */
export function Elements({ namespace, found, type, propose }) {
  const [search, setSearch] = useState("");
  const [isDown, setDown] = useState(false);
  const [formatsJson, formatJson] = useState(true);
  const { key, version } = found;
  const pages = usePages(async (from) => {
    const { rows, next } = await type.page(namespace, found, from, search ? SEARCHED_ROWS : PAGE_ROWS, isDown);
    const matches = rows.filter((cells) => cells.slice(0, 2).flat(2).some((cell) => contains(cell, search)));
    return { rows: matches.map((cells) => ({ cells, version })), next };
  }, [search, isDown], found);
  /** @type {import("./parts.js").Column<Row>[]} */
  const columns = type.columns.map((title, at) => ({ title, cell: (row) => shown(row.cells[at], formatsJson) }));
  const hasJson = pages.rows.some((row) => row.cells.flat(2).some(jsonOf));
  // The third cell of a hash field is its time to live in seconds.
  if (pages.rows.some((row) => row.cells[2] >= 0)) columns.push({ title: "expires", end: true, cell: ({ cells }) => (cells[2] < 0 ? "" : expiry(cells[2] * 1000)) });
  /** @param {Row} row */
  const actions = ({ cells, version }) => {
    const facts = type.columns.map((title, at) => html`<div><span class="dim">${title}</span> ${shown(cells[at])}</div>`);
    return {
      edit: type.edit && { ...type.edit(key, cells), title: "Edit element", version, content: facts[0] },
      delete: { ...type.remove(key, cells), title: "Delete element permanently", version, content: facts, isDeletion: true },
    };
  };
  return html`<div class="buttons search">
      <${SearchInput} label="Find" name="find" value=${search} onChange=${setSearch} />
      ${type.isOrdered && html`<label><input type="checkbox" checked=${isDown} onChange=${() => setDown(!isDown)} /> Descending</label>`}
      ${hasJson && html`<label><input type="checkbox" checked=${formatsJson} onChange=${() => formatJson(!formatsJson)} /> Format JSON</label>`}
      ${propose && html`<button type="button" class="main" onClick=${() => propose({ ...type.add(key), title: "Add element", version })}>Add …</button>`}
    </div>
    <div class="elements"><${Table} name="Elements" columns=${[...columns, ...actionColumn(propose, actions)]} rows=${pages.rows} empty=${pages.emptyText("No elements found.")} /></div>
    ${pages.footer}`;
}

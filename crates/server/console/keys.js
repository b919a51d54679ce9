// The key browser, which groups keys into folders. The server seeks from prefix to prefix instead of reading the whole namespace.
import { get } from "./api.js";
import { idOf, isSame, keyOf, percent } from "./bytes.js";
import { NewKey } from "./create.js";
import { expiry, size } from "./format.js";
import { useLive } from "./live.js";
import { isUnused } from "./namespaces.js";
import { PAGE_ROWS, usePages } from "./paging.js";
import { SearchInput, Table } from "./parts.js";
import { DeletePrefix } from "./prefix.js";
import { go, link, replace, word } from "./route.js";
import { patternOf, search } from "./search.js";
import { session } from "./session.js";
import { plain, Text } from "./text.js";
import { TYPE_NAMES } from "./types.js";
import { html, useState } from "./vendor/htm/standalone.module.js";
import { Key } from "./value.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {import("./route.js").Params} Params */
/** @typedef {{ id: Bytes, isFolder: boolean, type?: string, bytes?: number | null, ttl_ms?: number | null }} Row */

/** One screenful is requested first: in a large namespace each folder costs a seek per shard, and each row takes time to render. */
const SCREEN = 40;

/** @param {Params} params @returns {import("./parts.js").Column<Row>[]} */
const columns = (params) => [
  {
    title: "Key",
    cell: (row) => html`<a class=${row.isFolder ? "folder" : "leaf"} href=${link("keys", row.isFolder ? { ...params, prefix: row.id, key: null, new: null } : { ...params, key: row.id, new: null, view: null, history: null })}><${Text} of=${row.id} /></a>`,
  },
  { title: "Type", cell: (row) => (row.isFolder ? html`<span class="dim aside">folder</span>` : row.type) },
  { title: "Size", end: true, cell: (row) => (row.isFolder ? "" : size(row.bytes)) },
  { title: "Expires", end: true, cell: (row) => (row.isFolder ? "" : expiry(row.ttl_ms)) },
];

/** Breadcrumb links to the parent folders. @param {{ params: Params, prefix: Bytes, delimiter: string }} props */
function Path({ params, prefix, delimiter }) {
  /** @type {string[]} */
  const above = [];
  if (typeof prefix === "string" && delimiter) {
    for (let at = prefix.indexOf(delimiter); at >= 0; at = prefix.indexOf(delimiter, at + delimiter.length)) above.push(prefix.slice(0, at + delimiter.length));
  }
  const root = link("keys", { ...params, prefix: null, match: null, type: null, key: null, new: null });
  return html`<nav class="path" aria-label="Folders"><a href=${root}>all keys</a>${above.map(
    (one, at) => html` › <a href=${link("keys", { ...params, prefix: one, key: null, new: null })} aria-current=${one === prefix ? "true" : undefined}><${Text} of=${one.slice(above[at - 1]?.length ?? 0)} /></a>`,
  )}</nav>`;
}

/** The search form. @param {{ params: Params, prefix: Bytes, delimiter: string, names: string[] }} props */
function Search({ params, prefix, delimiter, names }) {
  /** @param {Params} change */
  const show = (change) => replace(link("keys", { ...params, key: null, new: null, ...change }));
  /** @param {string} text */
  const find = (text) => show(/[*?[]/.test(text) ? { prefix: null, match: text } : { prefix: text, match: null });
  const namespace = word(params, "ns", "0");
  return html`<form class="search" role="search" onSubmit=${(/** @type {Event} */ event) => event.preventDefault()}>
    <label>Namespace <select value=${namespace} onChange=${(/** @type {any} */ event) => go(link("keys", { ns: event.target.value }))}>
      ${(names.includes(namespace) ? names : [namespace, ...names]).map((name) => html`<option key=${name} value=${name} selected=${name === namespace}>${name}</option>`)}
    </select></label>
    <${SearchInput} label="Prefix or pattern" name="prefix" value=${plain(params.match ?? prefix)} onChange=${find} />
    <label>Type <select name="type" value=${word(params, "type")} onChange=${(/** @type {any} */ event) => show({ type: event.target.value })}>
      <option value="">all</option>${TYPE_NAMES.map((name) => html`<option value=${name}>${name}</option>`)}
    </select></label>
    <label>Folder delimiter <input name="delimiter" size="3" autocomplete="off" value=${delimiter} onInput=${(/** @type {any} */ event) => show({ delimiter: event.target.value || " " })} /></label>
  </form>`;
}

/** Returns a page of folders and keys. @param {{ namespace: string, prefix: Bytes, delimiter: string }} place @param {string | null} cursor */
async function load({ namespace, prefix, delimiter }, cursor) {
  const path = `v1/ns/${percent(namespace)}/keys?prefix=${percent(prefix)}&delimiter=${percent(delimiter)}&details=true&limit=${cursor ? `${PAGE_ROWS}&cursor=${cursor}` : SCREEN}`;
  const { prefixes, keys, next } = await get(path);
  /** @type {Row[]} */
  const rows = [...prefixes.map((/** @type {Bytes} */ id) => ({ id, isFolder: true })), ...keys.map((/** @type {any} */ row) => ({ ...row, id: keyOf(row), isFolder: false }))];
  return { rows, next };
}

/** Sorts by name, with folders first. @param {Row} one @param {Row} other */
const order = (one, other) => Number(other.isFolder) - Number(one.isFolder) || (idOf(one.id) < idOf(other.id) ? -1 : 1);

/** @param {{ status: import("./status.js").Status | null, params: Params }} props */
export function Keys({ status, params }) {
  const { isUnlocked } = session.use();
  const [isDeleting, erase] = useState(false);
  const namespace = word(params, "ns", "0");
  const prefix = params.prefix ?? "";
  // A space as the delimiter disables folders.
  const delimiter = word(params, "delimiter", ":").trim();
  const [pattern, type] = [params.match ?? patternOf(prefix), word(params, "type")];
  const isFiltered = Boolean(params.match || type);
  const [revision, setRevision] = useState(0);
  const changed = () => setRevision((before) => before + 1);
  // Request the keys first, because a later request may have to wait for a connection.
  const pages = usePages((from) => (isFiltered ? search(namespace, pattern, type, from) : load({ namespace, prefix, delimiter }, from)), [namespace, idOf(pattern), type, delimiter, isFiltered], revision);
  const empty = pages.emptyText(isFiltered ? "No key matches." : prefix === "" ? "This namespace has no keys." : "No key has this prefix.");
  const { data: names } = useLive(/** @returns {Promise<string[]>} */ async () => (await get("v1/ns")).namespaces.map((/** @type {{ name: string }} */ one) => one.name), 0, []);
  const key = params.key ?? null;
  const isNew = params.new !== undefined;
  const isFolder = typeof prefix === "string" && delimiter !== "" && prefix.endsWith(delimiter);
  // A deleted key is in no listing, so its name is the only way to reach it.
  const mayBeDeleted = prefix !== "" && !isFiltered && !pages.rows.some((row) => isSame(row.id, prefix) || isFolder);
  return html`<h1 class="unseen">Keys</h1>
    <${Search} params=${params} prefix=${prefix} delimiter=${delimiter} names=${(names ?? []).toSorted((one, other) => Number(isUnused(status, one)) - Number(isUnused(status, other)))} />
    <div class="title"><${Path} params=${params} prefix=${prefix} delimiter=${delimiter} />
      <a class="space" href=${link("space", { ns: params.ns, prefix, delimiter: params.delimiter })}>What takes the space?</a>
      ${isUnlocked && html`<span class="buttons"><a class="button" href=${link("keys", { ...params, key: null, new: prefix, history: null })}>New key</a>${prefix !== "" && !isFiltered && html`<button type="button" class="danger" onClick=${() => erase(true)}>Delete prefix …</button>`}</span>`}
    </div>
    <div class=${key !== null || isNew ? "split" : ""}>
      <div class="list">
        <${Table} name="Keys" columns=${columns(params)} rows=${pages.rows.toSorted(order)} id=${(/** @type {Row} */ row) => `${row.isFolder} ${idOf(row.id)}`}
          isChosen=${(/** @type {Row} */ row) => !row.isFolder && isSame(row.id, key)} empty=${empty} />
        ${pages.footer}
        ${mayBeDeleted && html`<p class="dim">Was it deleted? <a href=${link("keys", { ...params, key: prefix, new: null, view: null, history: "all" })}>History of <${Text} of=${prefix} /></a></p>`}
      </div>
      ${key !== null && !isNew && html`<${Key} key=${`${namespace} ${idOf(key)}`} namespace=${namespace} id=${key} params=${params} onChange=${changed} />`}
      ${isNew && html`<${NewKey} key=${namespace} namespace=${namespace} params=${params} onChange=${changed} />`}
    </div>
    ${isDeleting && html`<${DeletePrefix} namespace=${namespace} prefix=${prefix} onClose=${() => erase(false)} onChange=${changed} />`}`;
}

// Shows and changes JSON documents and Bloom filters.
import { query, WHOLE_BYTES } from "./data.js";
import { count, size } from "./format.js";
import { indented } from "./json.js";
import { useLive } from "./live.js";
import { Trouble } from "./parts.js";
import { Text } from "./text.js";
import { pairs } from "./types.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {import("./change.js").Change} Change */
/** @typedef {{ namespace: string, found: import("./data.js").Found, propose: ((change: import("./change.js").Proposal) => void) | null }} Props */

/** The number of characters shown initially. */
const SHOWN = 20_000;

/** @param {Bytes} key @param {string} [text] @returns {Change} */
const setDocument = (key, text = "") => ({
  inputs: [{ name: "JSON", bytes: text }],
  commands: ([json]) => [["JSON.SET", key, "$", json]],
  current: ["JSON.GET", key],
});

/** @param {Bytes} key @returns {Change} */
const addItem = (key) => ({ inputs: [{ name: "Item" }], commands: ([item]) => [["BF.ADD", key, item]] });

/** @param {Props} props */
function Document({ namespace, found, propose }) {
  const { key, version, cursor } = found;
  const [limit, raise] = useState(SHOWN);
  const isTooLarge = Number(found.bytes) > WHOLE_BYTES;
  const { data, error } = useLive(async () => ({ text: isTooLarge ? null : await query(namespace, ["JSON.GET", key], cursor) }), 0, [namespace, version, cursor]);
  if (isTooLarge) return html`<p class="dim">This document is too large to show. Read a part of it with <code>JSON.GET</code> and a path.</p>`;

  const text = typeof data?.text === "string" ? (indented(data.text) ?? data.text) : null;
  return html`<${Trouble} of=${error} />
    ${text !== null && html`<pre class="value" tabindex="0" aria-label="Value"><${Text} of=${text} lines=${true} limit=${limit} /></pre>
      <p class="buttons">
        ${text.length > limit && html`<button type="button" onClick=${() => raise(limit * 10)}>Show more</button>`}
        ${propose && html`<button type="button" onClick=${() => propose({ title: "Edit document", version, ...setDocument(key, text) })}>Edit …</button>`}
      </p>`}`;
}

/** @param {Props} props */
function BloomFilter({ namespace, found, propose }) {
  const { key, version, cursor } = found;
  const { data, error } = useLive(async () => Object.fromEntries(pairs(await query(namespace, ["BF.INFO", key], cursor))), 0, [namespace, version, cursor]);
  return html`<${Trouble} of=${error} />
    ${data && html`<dl class="facts">
        <div><dt>Items</dt><dd>${count(data["Number of items inserted"])}</dd></div>
        <div><dt>Capacity</dt><dd>${count(data.Capacity)}</dd></div>
        <div><dt>Layers</dt><dd>${count(data["Number of filters"])}</dd></div>
        <div><dt>Size of the bits</dt><dd>${size(data.Size)}</dd></div>
      </dl>
      ${propose && html`<p class="buttons"><button type="button" onClick=${() => propose({ title: "Add item", version, ...addItem(key) })}>Add …</button></p>`}`}`;
}

/** The types that have no elements to list, by the names that `TYPE` reports.
 * @type {Map<string, { View: (props: Props) => unknown, add: (key: Bytes) => Change }>} */
export const DOCUMENT_TYPES = new Map([
  ["ReJSON-RL", { View: Document, add: setDocument }],
  ["MBbloom--", { View: BloomFilter, add: addItem }],
]);

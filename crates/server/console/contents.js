// Shows the present or an earlier value of a key of any type.
import { request } from "./api.js";
import { percent, wrapped } from "./bytes.js";
import { ConsumerGroups } from "./consumers.js";
import { DOCUMENT_TYPES } from "./documents.js";
import { Elements } from "./elements.js";
import { indented } from "./json.js";
import { Tabs } from "./parts.js";
import { link } from "./route.js";
import { plain, Text } from "./text.js";
import { TYPES } from "./types.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./data.js").Found} Found */
/** @typedef {import("./route.js").Params} Params */
/** @typedef {import("./change.js").Proposal} Proposal */

/** The number of characters and bytes shown initially. */
const SHOWN = 20_000;
const HEX_BYTES = 4096;

/** Formats a hex dump: offset, bytes and ASCII. @param {Uint8Array} value */
function dump(value) {
  const lines = [];
  for (let at = 0; at < Math.min(value.length, HEX_BYTES); at += 16) {
    const row = Array.from(value.slice(at, at + 16));
    const digits = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const text = row.map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : "·")).join("");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits.padEnd(47)}  ${text}`);
  }
  if (value.length > HEX_BYTES) lines.push(`… ${(value.length - HEX_BYTES).toLocaleString("en")} more bytes`);
  return lines.join("\n");
}

/** Saves the whole value as a file. @param {string} namespace @param {Found} found */
async function download(namespace, { key, cursor }) {
  const response = await request(`v1/ns/${percent(namespace)}/keys/${percent(key)}${cursor ? `?at=${percent(cursor)}` : ""}`);
  const address = URL.createObjectURL(await response.blob());
  const anchor = document.createElement("a");
  anchor.href = address;
  anchor.download = plain(key).replace(/[^\w.-]+/g, "_") || "value";
  anchor.click();
  URL.revokeObjectURL(address);
}

/** @param {{ found: Found, params: Params, namespace: string }} props */
function Value({ found, params, namespace }) {
  const [limit, raise] = useState(SHOWN);
  const value = found.value ?? new Uint8Array();
  const bytes = wrapped(value);
  const json = typeof bytes === "string" && found.isWhole ? indented(bytes) : null;
  const wanted = String(params.view ?? "");
  const view = wanted === "hex" || wanted === "text" ? wanted : json === null ? "text" : "json";
  /** @param {string} name @param {string} to */
  const tab = (name, to) => ({ name, to: link("keys", { ...params, view: to }), isHere: view === to });
  const shown = view === "json" && json !== null ? json : bytes;
  return html`<${Tabs} label="View" tabs=${[tab("Text", "text"), ...(json === null ? [] : [tab("JSON", "json")]), tab("Hex", "hex")]} />
    <pre class="value" tabindex="0" aria-label="Value">${view === "hex" ? dump(value) : html`<${Text} of=${shown} lines=${true} limit=${limit} />`}</pre>
    <p class="buttons">
      ${view !== "hex" && typeof shown === "string" && shown.length > limit && html`<button type="button" onClick=${() => raise(limit * 10)}>Show more</button>`}
      ${!found.isWhole && html`<span class="dim">Only the beginning is shown, and it cannot be edited here.</span>`}
      ${value.length > 0 && !["", ".", ".."].includes(String(found.key)) && html`<button type="button" class="plain" onClick=${() => download(namespace, found)}>download</button>`}
    </p>
    ${found.siblings.length > 0 && html`<h3>Concurrent writes that lost</h3>${found.siblings.map((sibling) => html`<pre class="value" tabindex="0">${sibling === null ? "a deletion" : html`<${Text} of=${sibling} lines=${true} limit=${SHOWN} />`}</pre>`)}`}`;
}

/** @param {{ namespace: string, found: Found, params: Params, propose: ((change: Proposal) => void) | null }} props */
function Collection(props) {
  const { found, params } = props;
  const type = TYPES.get(found.type);
  if (!type) return html`<p class="dim">This console cannot show the type ${found.type}.</p>`;
  const elements = html`<${Elements} ...${props} type=${type} />`;
  if (found.type !== "stream") return elements;
  const isGroups = params.view === "groups";
  const tabs = [{ name: "Entries", to: link("keys", { ...params, view: null }), isHere: !isGroups }, { name: "Consumer groups", to: link("keys", { ...params, view: "groups" }), isHere: isGroups }];
  return html`<${Tabs} label="View" tabs=${tabs} />${isGroups ? html`<${ConsumerGroups} ...${props} />` : elements}`;
}

/** @param {Parameters<typeof Collection>[0]} props */
export const Contents = (props) => html`<${props.found.value ? Value : (DOCUMENT_TYPES.get(props.found.type)?.View ?? Collection)} key=${props.found.type} ...${props} />`;

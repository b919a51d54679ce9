// The details of one key: its value, version, expiry and actions.
import { request } from "./api.js";
import { idOf, percent, wrapped } from "./bytes.js";
import { ChangeDialog } from "./change.js";
import { ConsumerGroups } from "./consumers.js";
import { expire, expiryCommand, isUndoable, read, remove } from "./data.js";
import { Editor, Expiry, ttlOf } from "./edit.js";
import { Elements } from "./elements.js";
import { count, expiry, size, time } from "./format.js";
import { indented } from "./json.js";
import { useLive } from "./live.js";
import { Confirmation, Dialog, Form, Tabs, Trouble } from "./parts.js";
import { go, link } from "./route.js";
import { session } from "./session.js";
import { plain, Text } from "./text.js";
import { TYPES } from "./types.js";
import { tellDeleted } from "./undo.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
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

/** Saves the whole value as a file. @param {string} namespace @param {Bytes} key */
async function download(namespace, key) {
  const response = await request(`v1/ns/${percent(namespace)}/keys/${percent(key)}`);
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
      ${value.length > 0 && !["", ".", ".."].includes(String(found.key)) && html`<button type="button" class="plain" onClick=${() => download(namespace, found.key)}>download</button>`}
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

/** @param {{ namespace: string, found: Found, onClose: () => void, onChange: () => void }} props */
const SetExpiry = ({ namespace, found, onClose, onChange }) => html`<${Dialog} title="Set expiry" onClose=${onClose}>
  <${Form} label="Set" onCancel=${onClose} act=${async (/** @type {FormData} */ form) => {
    await expire(namespace, found, ttlOf(form, found));
    onChange();
    onClose();
  }}><${Expiry} found=${found} /></${Form}>
</${Dialog}>`;

/** The actions on a key, shown while the console is unlocked. @param {{ namespace: string, found: Found, params: Params, propose: (change: Proposal) => void, edit: () => void, onChange: () => void, onGone: () => void }} props */
function Actions({ namespace, found, params, propose, edit, onChange, onGone }) {
  const [dialog, open] = useState("");
  const [trouble, tell] = useState(/** @type {unknown} */ (null));
  const erase = async () => {
    const undo = await remove(namespace, found);
    tellDeleted(html`<${Text} of=${found.key} limit=${40} />`, undo && (() => undo().then(onChange)));
    onGone();
  };
  const { key, version } = found;
  const rename = () => propose({
    title: "Rename key",
    version,
    inputs: [{ name: "New name", bytes: key }],
    commands: ([name]) => [["RENAMENX", key, name]],
    ifZero: "A key with this name already exists.",
    onDone: ([name]) => go(link("keys", { ...params, key: name })),
  });
  const setExpiry = () => (found.value ? open("expiry") : propose({ title: "Set expiry", version, content: html`<${Expiry} found=${found} />`, commands: (_, form) => [expiryCommand(key, ttlOf(form, found))] }));
  const press = () => {
    if (!isUndoable(found)) return open("delete");
    tell(null);
    return erase().catch(tell);
  };
  return html`<p class="buttons">
      ${found.value && found.isWhole && html`<button type="button" class="main" onClick=${edit}>Edit</button>`}
      <button type="button" onClick=${rename}>Rename …</button>
      <button type="button" onClick=${setExpiry}>Expiry …</button>
      <button type="button" class="danger" onClick=${press}>Delete</button>
    </p>
    <${Trouble} of=${trouble} />
    ${dialog === "expiry" && html`<${SetExpiry} namespace=${namespace} found=${found} onClose=${() => open("")} onChange=${onChange} />`}
    ${dialog === "delete" && html`<${Confirmation} title="Delete permanently" name=${plain(found.key)} label="Delete" act=${erase} onClose=${() => open("")}>
      <p>${found.type === "stream" ? "A stream" : `A value of ${size(found.bytes)}`} cannot be restored.</p></${Confirmation}>`}`;
}

/** @param {{ namespace: string, id: Bytes, params: Params, onChange: () => void }} props `id`: the key */
export function Key({ namespace, id, params, onChange }) {
  const { isUnlocked } = session.use();
  const [isEdited, edit] = useState(false);
  const { data, error, at, refresh } = useLive(async () => ({ found: await read(namespace, id) }), 0, [namespace, idOf(id)]);
  const found = data?.found;
  const [proposal, setProposal] = useState(/** @type {{ change: Proposal, found: Found } | null} */ (null));
  const propose = isUnlocked && found ? (/** @type {Proposal} */ change) => setProposal({ change, found }) : null;
  const close = link("keys", { ...params, key: null, view: null });
  const changed = () => {
    edit(false);
    setProposal(null);
    refresh();
    onChange();
  };
  return html`<section class="key" aria-label="Key">
    <div class="title"><h2><${Text} of=${id} limit=${2000} /></h2><a href=${close}>close</a></div>
    <${Trouble} of=${error} />
    ${data && !found && html`<p>There is no such key. ${isUnlocked && html`<a href=${link("keys", { ...params, key: null, new: id })}>Create it</a>`}</p>`}
    ${
      found &&
      html`<dl class="facts">
        <div><dt>Type</dt><dd>${found.type}</dd></div>
        ${found.length !== undefined && html`<div><dt>Elements</dt><dd>${count(found.length)}</dd></div>`}
        <div><dt>In memory</dt><dd>${size(found.bytes)}</dd></div>
        <div><dt>Expires</dt><dd>${expiry(found.ttl)}</dd></div>
        <div><dt>Version</dt><dd><code>${found.version}</code></dd></div>
        <div><dt>Read at</dt><dd>${time(at)} <button type="button" class="plain" onClick=${refresh}>refresh</button></dd></div>
      </dl>
      ${
        isEdited
          ? html`<${Editor} namespace=${namespace} id=${id} found=${found} onSaved=${changed} onCancel=${() => edit(false)} />`
          : html`${propose && html`<${Actions} namespace=${namespace} found=${found} params=${params} propose=${propose} edit=${() => edit(true)} onChange=${changed} onGone=${changed} />`}
            <${found.value ? Value : Collection} key=${found.type} namespace=${namespace} found=${found} params=${params} propose=${propose} />`
      }`
    }
    ${proposal && html`<${ChangeDialog} namespace=${namespace} ...${proposal} onClose=${changed} />`}
  </section>`;
}

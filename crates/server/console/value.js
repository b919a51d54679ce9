// The details of one key: its value, version, expiry and actions.
import { idOf } from "./bytes.js";
import { ChangeDialog } from "./change.js";
import { Contents } from "./contents.js";
import { expire, expiryCommand, isUndoable, read, remove } from "./data.js";
import { Editor, Expiry, ttlOf } from "./edit.js";
import { count, expiry, size, time } from "./format.js";
import { useLive } from "./live.js";
import { Confirmation, Dialog, Form, Trouble } from "./parts.js";
import { go, link } from "./route.js";
import { session } from "./session.js";
import { plain, Text } from "./text.js";
import { tellDeleted } from "./undo.js";
import { html, useState } from "./vendor/htm/standalone.module.js";
import { Versions } from "./versions.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {import("./data.js").Found} Found */
/** @typedef {import("./route.js").Params} Params */
/** @typedef {import("./change.js").Proposal} Proposal */

/** @param {{ namespace: string, found: Found, onClose: () => void, onChange: () => void }} props */
const SetExpiry = ({ namespace, found, onClose, onChange }) => html`<${Dialog} title="Set expiry" about=${[namespace, found.key, found.version]} onClose=${onClose}>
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
    ${dialog === "delete" && html`<${Confirmation} title="Delete permanently" about=${[namespace, key, version]} name=${plain(found.key)} label="Delete" act=${erase} onClose=${() => open("")}>
      <p>${found.type === "stream" ? "A stream" : `A value of ${size(found.sentBytes ?? found.bytes)}`} cannot be restored.</p></${Confirmation}>`}`;
}

/** @param {{ namespace: string, id: Bytes, params: Params, onChange: () => void }} props `id`: the key */
export function Key({ namespace, id, params, onChange }) {
  const { isUnlocked } = session.use();
  const [isEdited, edit] = useState(false);
  const { data, error, at, refresh } = useLive(async () => ({ found: await read(namespace, id) }), 0, [namespace, idOf(id)]);
  const found = data?.found;
  const [proposal, setProposal] = useState(/** @type {{ change: Proposal, found: Found } | null} */ (null));
  const propose = isUnlocked && found ? (/** @type {Proposal} */ change) => setProposal({ change, found }) : null;
  const close = link("keys", { ...params, key: null, view: null, history: null });
  const isPast = Boolean(params.history);
  const changed = () => {
    edit(false);
    setProposal(null);
    refresh();
    onChange();
  };
  return html`<section class="key" aria-label="Key">
    <div class="title"><h2><${Text} of=${id} limit=${2000} /></h2>
      <span class="buttons"><a href=${link("keys", { ...params, view: null, history: isPast ? null : "all" })}>${isPast ? "present value" : "history"}</a><a href=${close}>close</a></span></div>
    <${Trouble} of=${error} />
    ${data && isPast && html`<${Versions} namespace=${namespace} id=${id} params=${params} present=${data} onChange=${changed} />`}
    ${data && !found && !isPast && html`<p>There is no such key. ${isUnlocked && html`<a href=${link("keys", { ...params, key: null, new: id })}>Create it</a>`}</p>`}
    ${
      found && !isPast &&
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
            <${Contents} namespace=${namespace} found=${found} params=${params} propose=${propose} />`
      }`
    }
    ${proposal && html`<${ChangeDialog} namespace=${namespace} ...${proposal} onClose=${changed} />`}
  </section>`;
}

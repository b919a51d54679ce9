// The form for a new key of any type.
import { Inputs, valuesOf } from "./change.js";
import { Conflict, expiryCommand, transact } from "./data.js";
import { DOCUMENT_TYPES } from "./documents.js";
import { Editor, Expiry, ttlOf } from "./edit.js";
import { focused, Form } from "./parts.js";
import { go, link } from "./route.js";
import { session } from "./session.js";
import { plain } from "./text.js";
import { TYPE_NAMES, TYPES } from "./types.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @param {{ namespace: string, params: import("./route.js").Params, onChange: () => void }} props */
export function NewKey({ namespace, params, onChange }) {
  const { isUnlocked } = session.use();
  const asked = params.new ?? "";
  const [name, setName] = useState(plain(asked));
  const [type, setType] = useState("string");
  // A name that is not UTF-8 is preserved until another one is typed.
  const id = plain(asked) === name ? asked : name;
  const close = link("keys", { ...params, new: null });
  const saved = () => {
    onChange();
    go(link("keys", { ...params, new: null, key: id }));
  };
  const add = (TYPES.get(type) ?? DOCUMENT_TYPES.get(type))?.add(id);
  /** @param {FormData} form */
  const create = (form) => add && transact(namespace, id, "0", [...add.commands(valuesOf(form), form), expiryCommand(id, ttlOf(form, null))]).then(saved, (error) => {
    throw error instanceof Conflict ? new Error("This key already exists. Nothing was written.") : error;
  });
  return html`<section class="key" aria-label="New key">
    <div class="title"><h2>New key</h2><a href=${close}>close</a></div>
    <p class="buttons"><label>Key <input name="key" autocomplete="off" spellcheck=${false} ref=${focused} value=${name} onInput=${(/** @type {any} */ event) => setName(event.target.value)} /></label>
      <label>Type <select name="type" onChange=${(/** @type {any} */ event) => setType(event.target.value)}>${TYPE_NAMES.map((one) => html`<option value=${one}>${one}</option>`)}</select></label></p>
    ${add
      ? html`<${Form} key=${type} label="Save" act=${create} onCancel=${() => go(close)} isBlocked=${!isUnlocked}><${Inputs} of=${add} /><${Expiry} found=${null} /></${Form}>`
      : html`<${Editor} namespace=${namespace} id=${id} found=${null} onCancel=${() => go(close)} onSaved=${saved} />`}
  </section>`;
}

// The form for a change to a key, which is applied only if the key still has the version that was shown.
import { raw, wrapped } from "./bytes.js";
import { Conflict, query, read, transact } from "./data.js";
import { Turn, typedValue, useTyped } from "./edit.js";
import { Lock } from "./login.js";
import { Dialog, Form, Notice } from "./parts.js";
import { session } from "./session.js";
import { Text } from "./text.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./api.js").Command} Command */
/** @typedef {{ name: string, bytes?: import("./bytes.js").Bytes, line?: string, hint?: string, options?: string[] }} Input a choice of `options`, a `line` of text, or else `bytes` */
/**
 * @typedef {object} Change
 * @property {Input[]} [inputs]
 * @property {string[]} [repeated] the names of inputs that the user can repeat
 * @property {(values: any[], form: FormData) => Command[]} commands
 * @property {string} [ifZero] the error if the first command returns 0
 * @property {Command} [current] reads the value that the change would overwrite
 * @property {boolean} [isByIndex] whether other writes can move the element
 * @property {(values: any[]) => void} [onDone]
 */
/** @typedef {Change & { title: string, version: string, content?: unknown, isDeletion?: boolean }} Proposal */

/** @param {Input} props */
function Field({ name, bytes = "", line, hint, options }) {
  const { isHex, typed, turn, onInput } = useTyped(raw(line ?? bytes));
  if (options) return html`<label>${name} <select name="line">${options.map((one) => html`<option value=${one}>${one}</option>`)}</select></label>`;
  if (line !== undefined) return html`<label>${name} <input name="line" autocomplete="off" placeholder=${hint} value=${typed} onInput=${onInput} /></label>`;
  const rows = Math.min(10, typed.split("\n", 10).length + Math.floor(typed.length / 60));
  return html`<div class="bytes"><label>${name}${isHex && ", in hexadecimal digits"}
    <textarea name=${isHex ? "hex" : "text"} rows=${rows} spellcheck=${false} value=${typed} onInput=${onInput}></textarea></label><${Turn} isHex=${isHex} turn=${turn} /></div>`;
}

/** @param {{ of: Change }} props */
export function Inputs({ of: { inputs = [], repeated = [] } }) {
  const [length, setLength] = useState(1);
  const numbered = Array.from({ length }, (_, at) => repeated.map((name) => ({ name: `${name} ${at + 1}` }))).flat();
  return html`${[...inputs, ...numbered].map((input) => html`<${Field} key=${input.name} ...${input} />`)}${
    repeated.length > 0 && html`<p class="buttons"><button type="button" onClick=${() => setLength(length + 1)}>Another field</button>
      ${length > 1 && html`<button type="button" onClick=${() => setLength(length - 1)}>Remove the last</button>`}</p>`
  }`;
}

/** Returns the values of `Inputs` in order. The name of each control is its format. @param {FormData} form */
export const valuesOf = (form) =>
  [...form].filter(([name]) => ["line", "text", "hex"].includes(name)).map(([name, typed]) => (name === "line" ? String(typed).trim() : wrapped(typedValue(String(typed), name === "hex"))));

/** After a conflict, this dialog keeps the input and shows the current value.
 * @param {{ namespace: string, found: import("./data.js").Found, change: Proposal, onClose: () => void }} props
 */
export function ChangeDialog({ namespace, found: { key, type }, change, onClose }) {
  const { isUnlocked } = session.use();
  const [conflict, setConflict] = useState(/** @type {{ version: string, value: any } | null} */ (null));
  /** @param {FormData} form */
  const apply = async (form) => {
    const values = valuesOf(form);
    try {
      const [first] = await transact(namespace, key, form.has("force") ? null : (conflict ?? change).version, change.commands(values, form));
      if (first === 0 && change.ifZero) throw new Error(change.ifZero);
      onClose();
      change.onDone?.(values);
    } catch (error) {
      if (!(error instanceof Conflict)) throw error;
      const now = await read(namespace, key);
      if (now?.type !== type) throw new Error("The key was deleted or replaced. Nothing was written.");
      setConflict({ version: now.version, value: change.current && (await query(namespace, change.current)) });
    }
  };
  return html`<${Dialog} title=${change.title} about=${[namespace, key, change.version]} onClose=${onClose}>
    <${Form} label=${change.isDeletion ? "Delete" : "Save"} isDangerous=${change.isDeletion} act=${apply} onCancel=${onClose} isBlocked=${!isUnlocked}>
      ${change.content}
      <${Inputs} of=${change} />
      ${conflict && html`<${Notice} kind="warn">
        <p><strong>The key has changed.</strong> Nothing was written. Submit again to apply your change to version ${conflict.version}.</p>
        ${change.current && html`<p>Current value${change.isByIndex && " at this index"}:</p><pre class="value" tabindex="0"><${Text} of=${conflict.value} lines=${true} limit=${2000} /></pre>`}
        ${!change.isByIndex && html`<label><input type="checkbox" name="force" /> Apply even if the key changes again</label>`}
      </${Notice}>`}
    </${Form}>
    ${!isUnlocked && html`<${Lock} />`}
  </${Dialog}>`;
}

/** Returns the table column with each row's actions; none while the console is locked.
 * @template Row
 * @param {((change: Proposal) => void) | null} propose
 * @param {(row: Row) => Record<string, Proposal | undefined>} actions by button label
 * @returns {import("./parts.js").Column<Row>[]}
 */
export const actionColumn = (propose, actions) => (propose ? [{
  title: "",
  end: true,
  cell: (row) => Object.entries(actions(row)).map(([label, change]) => change && html` <button type="button" class=${change.isDeletion ? "plain danger" : "plain"} onClick=${() => propose(change)}>${label}</button>`),
}] : []);

// The editor for strings. If saving would overwrite a concurrent change, it shows both values instead.
import { fromHex, toHex, wrapped } from "./bytes.js";
import { Conflict, read, ttlNow, write } from "./data.js";
import { duration } from "./format.js";
import { focused, Form, Notice } from "./parts.js";
import { session } from "./session.js";
import { Text } from "./text.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {import("./data.js").Found} Found */

const SHOWN = 20_000;

/** Returns the value as text if a textarea preserves it, otherwise null. A textarea converts carriage returns to newlines.
 * @param {Uint8Array} value
 */
function editable(value) {
  const text = wrapped(value);
  return typeof text === "string" && !text.includes("\r") ? text : null;
}

/** @param {string} typed @param {boolean} isHex */
export function typedValue(typed, isHex) {
  const value = isHex ? fromHex(typed) : new TextEncoder().encode(typed);
  if (value === null) throw new Error("Enter pairs of hexadecimal digits.");
  return value;
}

/** The state of an input for bytes, which are typed as text or in hexadecimal. @param {Uint8Array} initial */
export function useTyped(initial) {
  /** @param {Uint8Array} value */
  const stateOf = (value) => ({ isHex: editable(value) === null, typed: editable(value) ?? toHex(value) });
  const [{ isHex, typed }, set] = useState(() => stateOf(initial));
  const turn = () => {
    const now = typedValue(typed, isHex);
    if (isHex && editable(now) === null) throw new Error("These bytes cannot be edited as text without changing them.");
    set(isHex ? stateOf(now) : { isHex: true, typed: toHex(now) });
  };
  return { isHex, typed, turn, onInput: (/** @type {any} */ event) => set({ isHex, typed: event.target.value }), reset: (/** @type {Uint8Array} */ value) => set(stateOf(value)) };
}

/** Returns the chosen time to live, in milliseconds. @param {FormData} form @param {Found | null} found */
function ttlOf(form, found) {
  const choice = form.get("expiry");
  if (choice === "keep" && found) return ttlNow(found);
  const seconds = Number(form.get("seconds"));
  if (choice !== "after") return null;
  if (!(seconds > 0)) throw new Error("Enter the number of seconds until the key expires.");
  return seconds * 1000;
}

/** The expiry inputs: a selection and, for one option, a number of seconds. @param {{ found: Found | null }} props */
export function Expiry({ found }) {
  const hasTtl = found !== null && found.ttl !== null;
  const [choice, choose] = useState(hasTtl ? "keep" : "never");
  return html`<label>Expires <select name="expiry" value=${choice} onChange=${(/** @type {any} */ event) => choose(event.target.value)}>
      ${hasTtl && html`<option value="keep">as before: in ${duration(Number(ttlNow(found)) / 1000)}</option>`}
      <option value="never">never</option>
      <option value="after">after …</option>
    </select></label>
    ${choice === "after" && html`<label>Seconds <input name="seconds" type="number" min="1" step="any" required ref=${focused} /></label>`}`;
}

export { ttlOf };

/** Shows both values of a conflict, and the ways to resolve it. Only a whole string can be edited further: saving a part would truncate it.
 * @param {{ typed: Uint8Array, there: Found | null, onMine: () => void, onTheirs: () => void }} props
 */
const Both = ({ typed, there, onMine, onTheirs }) => html`<${Notice} kind="warn">
  <p><strong>The value was ${there ? "changed" : "deleted"} while you were editing.</strong> Nothing was overwritten.</p>
  <div class="both">
    <section><h3>Yours, not saved</h3><pre tabindex="0"><${Text} of=${wrapped(typed)} lines=${true} limit=${SHOWN} /></pre></section>
    <section><h3>${there ? html`Current value <small>version ${there.version}</small>` : "Current value"}</h3><pre tabindex="0">${
      there ? (there.value ? html`<${Text} of=${wrapped(there.value)} lines=${true} limit=${SHOWN} />` : `a ${there.type}`) : "nothing"
    }</pre></section>
  </div>
  ${there && !there.isWhole && html`<p>The current value is too large to be edited here. Only its beginning is shown.</p>`}
  <p class="buttons"><button type="button" onClick=${onMine}>Continue with mine</button>${there?.value && there.isWhole && html`<button type="button" onClick=${onTheirs}>Use the current value</button>`}</p>
</${Notice}>`;

/** @param {{ namespace: string, id: Bytes, found: Found | null, onSaved: () => void, onCancel: () => void }} props `id`: the key; `found`: null for a new one */
export function Editor({ namespace, id, found, onSaved, onCancel }) {
  // The editor keeps its input when the console locks itself.
  const { isUnlocked } = session.use();
  const { isHex, typed, turn, onInput, reset } = useTyped(found?.value ?? new Uint8Array());
  const [base, setBase] = useState(found);
  const [conflict, setConflict] = useState(/** @type {{ there: Found | null } | null} */ (null));
  /** @param {FormData} form */
  const save = async (form) => {
    try {
      await write(namespace, id, typedValue(typed, isHex), { version: base?.version ?? "0", ttl: ttlOf(form, base) });
      onSaved();
    } catch (error) {
      if (!(error instanceof Conflict)) throw error;
      setConflict({ there: await read(namespace, id) });
    }
  };
  if (conflict) {
    const { there } = conflict;
    const goOn = () => {
      setBase(there);
      setConflict(null);
    };
    const take = () => {
      reset(there?.value ?? new Uint8Array());
      goOn();
    };
    return html`<${Both} typed=${typedValue(typed, isHex)} there=${there} onMine=${goOn} onTheirs=${take} />`;
  }
  return html`<${Form} label="Save" act=${save} onCancel=${onCancel} isBlocked=${!isUnlocked}>
    <label>Value${isHex && ", in hexadecimal digits"}
      <textarea name="value" rows="12" spellcheck=${false} ref=${found && focused} value=${typed} onInput=${onInput}></textarea></label>
    <${Turn} isHex=${isHex} turn=${turn} />
    <${Expiry} found=${base} />
    ${!isUnlocked && html`<p class="dim">The console is locked: unlock it to save.</p>`}
  </${Form}>`;
}

/** A button that switches between text and hexadecimal. @param {{ isHex: boolean, turn: () => void }} props */
export function Turn({ isHex, turn }) {
  const [trouble, tell] = useState("");
  const press = () => {
    try {
      turn();
      tell("");
    } catch (error) {
      tell(error instanceof Error ? error.message : String(error));
    }
  };
  return html`<p><button type="button" class="plain" onClick=${press}>edit as ${isHex ? "text" : "hex"}</button> ${trouble && html`<span class="bad">${trouble}</span>`}</p>`;
}

// Deletes all keys with a prefix. Counts them first, and can be stopped.
import { errorOf, get, run } from "./api.js";
import { keyOf, percent } from "./bytes.js";
import { count } from "./format.js";
import { Dialog, Trouble } from "./parts.js";
import { plain, Text } from "./text.js";
import { html, useEffect, useRef, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */

const PART = 1000;
const GROWTH_MAX = 1.5;

/** Yields all keys with a prefix, page by page. @param {string} namespace @param {Bytes} prefix */
async function* parts(namespace, prefix) {
  let next = "";
  do {
    const found = await get(`v1/ns/${percent(namespace)}/keys?prefix=${percent(prefix)}&delimiter=&limit=${PART}${next && `&cursor=${encodeURIComponent(next)}`}`);
    yield /** @type {Bytes[]} */ (found.keys.map(keyOf));
    next = found.next ?? "";
  } while (next);
}

/** @param {{ namespace: string, prefix: Bytes, onClose: () => void, onChange: () => void }} props */
export function DeletePrefix({ namespace, prefix, onClose, onChange }) {
  const [state, set] = useState({ step: "counting", all: 0, done: 0, refused: "", error: /** @type {unknown} */ (null) });
  const [typed, type] = useState("");
  const isStopped = useRef(false);
  const name = plain(prefix);
  const tally = async () => {
    let all = 0;
    for await (const keys of parts(namespace, prefix)) {
      if (isStopped.current) return;
      all += keys.length;
      set((before) => ({ ...before, all }));
    }
    set((before) => ({ ...before, step: "asking" }));
  };
  /** Returns whether the prefix has far more keys by now than the user has confirmed. Some growth is normal. */
  const hasGrown = async () => {
    let all = 0;
    for await (const keys of parts(namespace, prefix)) {
      all += keys.length;
      if (all > GROWTH_MAX * state.all || isStopped.current) break;
    }
    return all > GROWTH_MAX * state.all;
  };
  const erase = async () => {
    let done = 0;
    let refused = "";
    set((before) => ({ ...before, step: "deleting" }));
    if (await hasGrown()) {
      type("");
      set((before) => ({ ...before, step: "counting" }));
      return tally();
    }
    for await (const keys of parts(namespace, prefix)) {
      if (isStopped.current) break;
      if (keys.length === 0) continue;
      const replies = await run(namespace, keys.map((key) => ["DEL", key]), "write");
      done += replies.filter((reply) => reply === 1).length;
      refused ||= replies.map(errorOf).find((error) => error !== null) ?? "";
      set((before) => ({ ...before, done, refused }));
    }
    set((before) => ({ ...before, step: "over" }));
    onChange();
  };
  /** @param {unknown} error */
  const fail = (error) => set((before) => ({ ...before, step: "over", error }));
  useEffect(() => {
    tally().catch(fail);
    return () => {
      isStopped.current = true;
    };
  }, []);
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    if (typed === name) erase().catch(fail);
  };
  const { step, all, done } = state;
  return html`<${Dialog} title="Delete all keys with a prefix" about=${[namespace, prefix]} onClose=${onClose} isFirm=${step === "deleting"}>
    <p>Prefix <code><${Text} of=${prefix} /></code> in namespace <code>${namespace}</code></p>
    <p role="status">${
      step === "counting" ? `Counting: ${count(all)} …` : step === "asking" ? `${count(all)} keys.` : `${count(done)} of ${count(all)} deleted${step === "over" ? "." : " …"}`
    }</p>
    ${step === "deleting" && html`<progress aria-label="Deleted" max=${all} value=${done}></progress>`}
    ${state.refused && html`<${Trouble} of=${`Some deletions failed: ${state.refused}`} />`}
    <${Trouble} of=${state.error} />
    <form onSubmit=${submit}>
      ${
        step === "asking" &&
        all > 0 &&
        html`<p>This cannot be undone.</p><label>Type the prefix <code>${name}</code> to confirm
          <input name="prefix" autocomplete="off" spellcheck=${false} autofocus value=${typed} onInput=${(/** @type {any} */ event) => type(event.target.value)} /></label>`
      }
      <p class="buttons">
        ${step === "asking" && all > 0 && html`<button type="submit" class="danger" disabled=${typed !== name}>Delete ${count(all)} keys</button>`}
        ${
          step === "deleting"
            ? html`<button type="button" onClick=${() => {
                isStopped.current = true;
              }}>Stop</button>`
            : html`<button type="button" onClick=${onClose}>Close</button>`
        }
      </p>
    </form>
  </${Dialog}>`;
}

// Lets the user undo a deletion for a short time.
import { textOf } from "./api.js";
import { shared } from "./live.js";
import { html, useEffect, useState } from "./vendor/htm/standalone.module.js";

/** How long a deletion can be undone. */
const SECONDS = 30;

/** @typedef {{ id: number, what: unknown, undo: (() => Promise<unknown>) | null, until: number, trouble: string }} Deletion */

const deletions = shared({ all: /** @type {Deletion[]} */ ([]) });
let last = 0;

/** @param {number} id */
const forget = (id) => deletions.set({ all: deletions.get().all.filter((one) => one.id !== id) });

/** Shows a notice about a deletion, with an undo button if `undo` is given.
 * @param {unknown} what
 * @param {(() => Promise<unknown>) | null} undo
 */
export function tellDeleted(what, undo) {
  last += 1;
  const id = last;
  deletions.set({ all: [...deletions.get().all, { id, what, undo, until: Date.now() + SECONDS * 1000, trouble: "" }] });
  setTimeout(() => forget(id), SECONDS * 1000);
}

/** @param {Deletion} deletion */
async function undo({ id, undo: act }) {
  try {
    await act?.();
    forget(id);
  } catch (error) {
    const trouble = textOf(error);
    deletions.set({ all: deletions.get().all.map((one) => (one.id === id ? { ...one, trouble } : one)) });
  }
}

export function Deletions() {
  const { all } = deletions.use();
  const [, tick] = useState(0);
  useEffect(() => {
    if (all.length === 0) return;
    const timer = setInterval(() => tick((before) => before + 1), 1000);
    return () => clearInterval(timer);
  }, [all.length === 0]);
  return html`<div class="deletions" role="status">${all.map(
    (one) => html`<div key=${one.id} class="deletion">
      <span>Deleted ${one.what}</span>
      ${one.undo && html`<button type="button" onClick=${() => undo(one)}>Undo <span aria-hidden="true">(${Math.max(0, Math.ceil((one.until - Date.now()) / 1000))} s)</span></button>`}
      ${one.trouble && html`<span class="bad">${one.trouble}</span>`}
    </div>`,
  )}</div>`;
}

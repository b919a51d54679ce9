// What a change has written, in one line.

import { count } from "./format.js";
import { Text } from "./text.js";
import { html } from "./vendor/htm/standalone.module.js";

const EDITS_SHOWN = 3;
const WORDS_SHOWN = 6;

/** @param {import("./past.js").KeyChange} change */
export const eventOf = (change) => (change.cause === "expiry" ? "expiry" : change.event);

/** Shows the new value of a string, or the changed elements of a collection. @param {import("./past.js").KeyChange} change */
export function summary({ event, value, elements }) {
  if (event !== "write") return null;
  if (!elements) return html`<${Text} of=${value} limit=${60} />`;
  const edits = elements.filter(([name]) => name !== "DEL");
  return html`${edits.length < elements.length && html`<span class="dim">new: </span>`}${edits
    .slice(0, EDITS_SHOWN)
    .map(([name, ...words]) => html`<span class="dim">${name}</span> ${words.slice(0, WORDS_SHOWN).map((word) => html`<${Text} of=${word} limit=${30} />${" "}`)}`)}${
    edits.length > EDITS_SHOWN && html`<span class="dim">and ${count(edits.length - EDITS_SHOWN)} more</span>`
  }${elements.length === 0 && html`<span class="dim">same elements</span>`}`;
}

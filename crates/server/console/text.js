// Renders untrusted text as text nodes. Invisible characters, and those that would reorder the text around them, are shown as marks.
import { raw } from "./bytes.js";
import { html } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */

/** The default number of characters shown. */
const SHOWN = 200;

// Controls, formats (U+202E), fillers, private and unassigned characters, line separators, odd spaces; and spaces at either end.
const HIDDEN = /[[\p{C}\p{DI}\p{Z}]--[ ]]+|^ +| +$/gv;
// The same pattern for multi-line text.
const HIDDEN_IN_LINES = /[[\p{C}\p{DI}\p{Z}]--[ \n\t]]+/gv;

const ESCAPES = new Map([[" ", "␣"], ["\0", "\\0"], ["\t", "\\t"], ["\n", "\\n"], ["\r", "\\r"], ["\x1b", "\\e"]]);

/** @param {string} char */
function nameOf(char) {
  const code = char.codePointAt(0) ?? 0;
  const digits = code.toString(16);
  return ESCAPES.get(char) ?? (code < 0x80 ? `\\x${digits.padStart(2, "0")}` : `U+${digits.toUpperCase().padStart(4, "0")}`);
}

/** @param {string} run */
const mark = (run) => html`<span class="mark">${Array.from(run, nameOf).join("")}</span>`;

/**
 * @param {string} text
 * @param {RegExp} hidden
 */
function pieces(text, hidden) {
  const found = [];
  let end = 0;
  for (const { 0: run, index } of text.matchAll(hidden)) {
    if (index > end) found.push(text.slice(end, index));
    found.push(mark(run));
    end = index + run.length;
  }
  found.push(text.slice(end));
  return found;
}

/** Renders bytes that are not UTF-8: ASCII as it is, other bytes as \xff.
 * @param {Uint8Array} array
 */
function escaped(array) {
  const found = [];
  for (const run of String.fromCharCode(...array).match(/[ -~]+|[^ -~]+/g) ?? []) {
    const isText = run.charCodeAt(0) >= 0x20 && run.charCodeAt(0) < 0x7f;
    found.push(isText ? run : html`<span class="mark">${Array.from(run, (char) => `\\x${char.charCodeAt(0).toString(16).padStart(2, "0")}`).join("")}</span>`);
  }
  return found;
}

/** Renders bytes as text.
 * @param {{ of: Bytes | number | null | undefined, limit?: number, lines?: boolean }} props `lines`: preserve line breaks and tabs.
 */
export function Text({ of, limit = SHOWN, lines = false }) {
  if (of === null || of === undefined) return html`<span class="dim">–</span>`;
  if (typeof of === "number") return html`<span class="text">${String(of)}</span>`;
  if (of === "") return html`<span class="dim">(empty)</span>`;
  const whole = typeof of === "string" ? of : raw(of);
  // Do not split a character.
  const cut = typeof whole === "string" && /[\ud800-\udbff]/.test(whole.charAt(limit - 1)) ? limit - 1 : limit;
  const shown = whole.length > limit ? whole.slice(0, cut) : whole;
  const rest = whole.length - shown.length;
  return html`<bdi class="text">${typeof shown === "string" ? pieces(shown, lines ? HIDDEN_IN_LINES : HIDDEN) : escaped(shown)}${
    rest > 0 && html`<span class="dim"> … ${rest.toLocaleString("en")} more</span>`
  }</bdi>`;
}

/** Converts bytes to plain text for attributes and titles, which cannot contain marks.
 * @param {Bytes} bytes
 */
export function plain(bytes) {
  const text = typeof bytes === "string" ? bytes : String.fromCharCode(...raw(bytes).slice(0, SHOWN));
  return text.slice(0, SHOWN).replace(HIDDEN, (run) => (run.startsWith(" ") ? run : Array.from(run, nameOf).join("")));
}

// Components shared by all pages: tables, dialogs, notices, tabs.
import { textOf } from "./api.js";
import { useRoute } from "./route.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "./vendor/htm/standalone.module.js";

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => unknown} cell
 * @property {(row: Row) => string | number | null | undefined} [by] the sort key; without one, the column is not sortable
 * @property {boolean} [end] whether the column is numeric and right-aligned
 */

/** @param {string | number | null | undefined} one @param {string | number | null | undefined} other */
function compare(one, other) {
  if (one === other) return 0;
  // Missing values sort last.
  if (one === null || one === undefined) return 1;
  if (other === null || other === undefined) return -1;
  return one < other ? -1 : 1;
}

/** A table; on a phone each row is a card.
 * @template Row
 * @param {{ name: string, columns: Column<Row>[], rows: Row[], id?: (row: Row) => string | number, empty?: unknown, isChosen?: (row: Row) => boolean }} props
 */
export function Table({ name, columns, rows, id, empty = "No entries.", isChosen = () => false }) {
  const [sorted, sort] = useState({ at: -1, isDown: false });
  const by = columns[sorted.at]?.by;
  const shown = by ? rows.toSorted((one, other) => compare(by(one), by(other)) * (sorted.isDown ? -1 : 1)) : rows;
  /** @param {Column<Row>} column @param {number} at */
  const head = (column, at) => {
    const isThis = sorted.at === at;
    // Numeric columns sort in descending order first.
    const next = { at, isDown: isThis ? !sorted.isDown : column.end === true };
    if (column.title === "") return html`<td></td>`;
    return html`<th scope="col" class=${column.end ? "end" : ""} aria-sort=${isThis ? (sorted.isDown ? "descending" : "ascending") : undefined}>${
      column.by ? html`<button type="button" class="plain" onClick=${() => sort(next)}>${column.title}${isThis && (sorted.isDown ? " ↓" : " ↑")}</button>` : column.title
    }</th>`;
  };
  if (rows.length === 0) return html`<p class="dim">${empty}</p>`;
  return html`<div class="table"><table>
    <caption class="unseen">${name}</caption>
    <thead><tr>${columns.map(head)}</tr></thead>
    <tbody>${shown.map(
      (row) => html`<tr key=${id?.(row)} class=${isChosen(row) ? "chosen" : ""}>${columns.map(
        (column) => html`<td class=${column.end ? "end" : ""} data-title=${column.title}>${column.cell(row)}</td>`,
      )}</tr>`,
    )}</tbody>
  </table></div>`;
}

/** The row of a changing table that the user has chosen for a dialog. The choice ends when the row is gone.
 * @template Row
 * @param {Row[]} rows
 * @param {(row: Row) => string} identity
 */
export function useChoice(rows, identity) {
  const [id, setId] = useState(/** @type {string | null} */ (null));
  const chosen = rows.find((row) => identity(row) === id);
  useLayoutEffect(() => {
    if (!chosen) setId(null);
  }, [id, chosen]);
  return { chosen, choose: (/** @type {Row} */ row) => setId(identity(row)), dismiss: () => setId(null) };
}

/** The debounce delay of search inputs. */
const TYPING_MS = 250;

/** An input that reports its text when the user pauses. @param {{ label: string, name: string, value: string, onChange: (text: string) => void }} props */
export function SearchInput({ label, name, value, onChange }) {
  const [typed, type] = useState(value);
  const latest = useRef({ timer: 0, onChange }).current;
  latest.onChange = onChange;
  useLayoutEffect(() => type(value), [value]);
  useEffect(() => () => clearTimeout(latest.timer), []);
  /** @param {any} event */
  const typing = ({ target }) => {
    type(target.value);
    clearTimeout(latest.timer);
    latest.timer = setTimeout(() => latest.onChange(target.value), TYPING_MS);
  };
  return html`<label class="wide">${label} <input name=${name} type="search" autocomplete="off" spellcheck=${false} value=${typed} onInput=${typing} /></label>`;
}

/** A `ref` that focuses the element when it appears. Dialogs do the same for `autofocus`. @param {HTMLElement | null} element */
export const focused = (element) => element?.focus();

/** A notice of kind `bad`, `warn` or `info`.
 * @param {{ kind?: "bad" | "warn" | "info", children?: unknown }} props
 */
export const Notice = ({ kind = "info", children }) => html`<div class=${`notice ${kind}`} role=${kind === "bad" ? "alert" : "status"}>${children}</div>`;

/** Shows an error, if there is one. @param {{ of: unknown }} props */
export const Trouble = ({ of }) => (of ? html`<${Notice} kind="bad">${textOf(of)}</${Notice}>` : null);

/** The window of a dialog. Escape calls `onClose`, unless `isFirm` is set. Everything but the login uses `Dialog`.
 * @param {{ title: string, onClose?: () => void, isFirm?: boolean, children?: unknown }} props
 */
export function Modal({ title, onClose = () => {}, isFirm = false, children }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useEffect(() => {
    const shown = dialog.current;
    if (shown && !shown.open) shown.showModal();
    return () => shown?.close();
  }, []);
  /** @param {Event} event */
  const cancel = (event) => {
    event.preventDefault();
    if (!isFirm) onClose();
  };
  // Browsers do not let a page refuse every Escape.
  const closed = () => {
    if (!dialog.current?.isConnected) return;
    if (isFirm) dialog.current.showModal();
    else onClose();
  };
  return html`<dialog ref=${dialog} aria-label=${title} onCancel=${cancel} onClose=${closed}><h2>${title}</h2>${children}</dialog>`;
}

/** A dialog that is bound to what it showed when it opened. `about` lists every value that decides what its action does.
 * When one of them, the title or the URL changes, its controls disappear in that same rendering, and it calls `onClose`.
 * @param {{ title: string, about: unknown[], onClose: () => void, isFirm?: boolean, children?: unknown }} props
 */
export function Dialog({ title, about, onClose, isFirm, children }) {
  const subject = JSON.stringify([useRoute(), title, ...about]);
  const isOutdated = subject !== useRef(subject).current;
  useLayoutEffect(() => {
    if (isOutdated) onClose();
  }, [isOutdated]);
  return isOutdated ? null : html`<${Modal} title=${title} onClose=${onClose} isFirm=${isFirm}>${children}</${Modal}>`;
}

/** Ignores the second click of a double click if the first one has put another button under the pointer. */
export function guardDoubleClicks() {
  let first = { button: /** @type {Element | null} */ (null), label: "" };
  addEventListener("click", (event) => {
    const button = event.target instanceof Element ? event.target.closest("button") : null;
    const label = button?.textContent ?? "";
    if (event.detail <= 1) first = { button, label };
    if (button === null || (button === first.button && label === first.label)) return;

    event.preventDefault();
    event.stopPropagation();
  }, { capture: true });
}

/** A form with one action. It cannot be submitted again while the action runs, and shows the action's error.
 * @param {{ act: (form: FormData) => unknown, label: string, onCancel?: () => void, isDangerous?: boolean, isBlocked?: boolean, children?: unknown }} props
 */
export function Form({ act, label, onCancel, isDangerous = false, isBlocked = false, children }) {
  const [state, set] = useState({ isBusy: false, error: /** @type {unknown} */ (null) });
  /** @param {SubmitEvent} event */
  const submit = async (event) => {
    event.preventDefault();
    if (state.isBusy || isBlocked) return;
    set({ isBusy: true, error: null });
    try {
      await act(new FormData(/** @type {HTMLFormElement} */ (event.currentTarget ?? event.target)));
      set({ isBusy: false, error: null });
    } catch (error) {
      set({ isBusy: false, error });
    }
  };
  return html`<form onSubmit=${submit}>
    ${children}
    <${Trouble} of=${state.error} />
    <p class="buttons">
      <button type="submit" class=${isDangerous ? "danger" : "main"} disabled=${state.isBusy || isBlocked}>${state.isBusy ? "…" : label}</button>
      ${onCancel && html`<button type="button" onClick=${onCancel}>Cancel</button>`}
    </p>
  </form>`;
}

/** Asks the user to confirm an action, by typing `name` if that is given. `about` is that of `Dialog`.
 * @param {{ title: string, about: unknown[], name?: string, label: string, act: () => unknown, onClose: () => void, children?: unknown }} props
 */
export function Confirmation({ title, about, name, label, act, onClose, children }) {
  const [typed, type] = useState("");
  return html`<${Dialog} title=${title} about=${[name, label, ...about]} onClose=${onClose}>
    <${Form} act=${act} label=${label} onCancel=${onClose} isDangerous=${true} isBlocked=${typed !== (name ?? "")}>
      ${children}
      ${name !== undefined && html`<label>Type <code>${name}</code> to confirm
        <input name="name" autocomplete="off" spellcheck=${false} value=${typed} onInput=${(/** @type {any} */ event) => type(event.target.value)} />
      </label>`}
    </${Form}>
  </${Dialog}>`;
}

/** Links between views of one page. @param {{ label: string, tabs: { name: string, to: string, isHere: boolean }[] }} props */
export const Tabs = ({ label, tabs }) => html`<nav class="tabs" aria-label=${label}>${tabs.map(
  ({ name, to, isHere }) => html`<a href=${to} aria-current=${isHere ? "true" : undefined}>${name}</a>`,
)}</nav>`;

/** A state label, with a symbol as well as a colour. @param {{ kind: "good" | "warn" | "bad" | "idle", children?: unknown }} props */
export const State = ({ kind, children }) => html`<span class=${`state ${kind}`}>${children}</span>`;

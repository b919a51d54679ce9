// Loads long listings page by page.
import { AGAIN } from "./live.js";
import { Trouble } from "./parts.js";
import { html, useLayoutEffect, useRef, useState } from "./vendor/htm/standalone.module.js";

/** @template Row @typedef {{ rows: Row[], next: any }} Page `next`: the cursor of the next page, or null */

export const PAGE_ROWS = 100;
/** A search pauses after this many requests, so that a rare match does not keep the server busy. */
const REQUESTS_MAX = 100;

/** Loads rows until a page is full. New `inputs` start a new listing; a new `revision` reloads the rows that are shown.
 * @template Row
 * @param {(cursor: any) => Promise<Page<Row>>} load gets null for the first page
 * @param {unknown[]} inputs
 * @param {unknown} revision
 */
export function usePages(load, inputs, revision) {
  const empty = { rows: /** @type {Row[]} */ ([]), next: null, isLoading: true, error: /** @type {unknown} */ (null) };
  const [state, set] = useState(empty);
  const listing = useRef({ run: 0, wanted: PAGE_ROWS }).current;
  /** @param {Page<Row>} from */
  const fill = async ({ rows, next }) => {
    const run = ++listing.run;
    let error = null;
    set((before) => ({ ...before, isLoading: true }));
    try {
      for (let requests = 0; requests < REQUESTS_MAX; requests += 1) {
        const page = await load(next);
        if (run !== listing.run) return;
        [rows, next] = [rows.concat(page.rows), page.next];
        if (next === null || rows.length >= listing.wanted) break;
        set((before) => (rows.length > before.rows.length ? { ...before, rows } : before));
      }
    } catch (thrown) {
      error = thrown;
    }
    if (run === listing.run) set({ rows, next, isLoading: false, error });
  };
  useLayoutEffect(() => {
    listing.wanted = PAGE_ROWS;
    set(empty);
  }, inputs);
  useLayoutEffect(() => {
    const reload = () => fill(empty);
    reload();
    addEventListener(AGAIN, reload);
    return () => {
      removeEventListener(AGAIN, reload);
      listing.run += 1;
    };
  }, [...inputs, revision]);
  const more = () => {
    listing.wanted = state.rows.length + PAGE_ROWS;
    fill(state);
  };
  const footer = html`<${Trouble} of=${state.error} />${
    state.next !== null && html`<p class="buttons"><button type="button" disabled=${state.isLoading} onClick=${more}>${state.rows.length < listing.wanted ? "Search further" : "Show more"}</button><span class="dim">${state.rows.length} shown</span></p>`
  }`;
  /** Returns the text for a listing without rows. @param {string} final the text if it is complete */
  const emptyText = (final) => (state.isLoading ? "Loading …" : state.error ? "" : state.next === null ? final : "Nothing found so far.");
  return { rows: state.rows, footer, emptyText };
}

// Lists the changes of a namespace with the newest first. `CHANGES` reads only forwards, so each page is a period of time.
import { query } from "./data.js";
import { PAGE_ROWS } from "./paging.js";
import { withDetails, withValues } from "./past.js";
import { pairs } from "./types.js";

/** @typedef {import("./past.js").KeyChange} KeyChange */
/** @typedef {{ namespace: string, prefix: string, since: string, onlyDeleted: boolean }} Filter */
/**
 * @typedef {object} Period Times are Unix milliseconds.
 * @property {number} oldest the beginning of the whole listing
 * @property {number} end the first time after the period
 * @property {number} span its length
 * @property {string} [cursor] the place to continue at, if a single millisecond has too many changes for a page
 */

const FIRST_SPAN_MS = 60_000;
/** A period is shortened if it has more rows, or needs more requests. */
const ROWS_MAX = 3 * PAGE_ROWS;
const REQUESTS_MAX = 5;

/** @param {unknown} error */
const isGone = (error) => error instanceof Error && error.message.includes("HISTORYGONE");

/** Returns the time of a cursor, or of any other argument of `ASOF`. @param {string} namespace @param {string} moment @returns {Promise<number>} */
export const timeAt = async (namespace, moment) => Object.fromEntries(pairs(await query(namespace, ["ASOF"], moment))).time;

/** @param {Filter} filter @returns {Promise<Period>} */
async function newestPeriod({ namespace, since }) {
  const oldest = await timeAt(namespace, since).catch((error) => (isGone(error) ? 0 : Promise.reject(error)));
  const now = await timeAt(namespace, "now");
  return { oldest, end: now + 1, span: FIRST_SPAN_MS };
}

/** Reads the changes from `start` until `end`, oldest first. `cursor` is null if these are all.
 * @param {Filter} filter
 * @param {number} start
 * @param {Period} period
 */
async function read({ namespace, prefix, onlyDeleted }, start, { end, cursor: from }) {
  /** @param {string[]} position */
  const request = (...position) => withDetails(namespace, ["CHANGES", ...position, "PREFIX", prefix, "COUNT", onlyDeleted ? 1000 : PAGE_ROWS]);
  let isOldest = false;
  /** @param {unknown} error */
  const fromBeginning = (error) => {
    isOldest = true;
    return isGone(error) ? request("0") : Promise.reject(error);
  };

  /** @type {KeyChange[]} */
  const rows = [];
  let cursor = from;
  for (let requests = 0; requests < REQUESTS_MAX && rows.length < ROWS_MAX; requests += 1) {
    const [next, page] = await (cursor ? request(cursor) : request("SINCE", String(start - 1)).catch(fromBeginning));
    /** @type {KeyChange[]} */
    const changes = page.map((/** @type {any[]} */ fields) => Object.fromEntries(pairs(fields)));
    const within = changes.filter(({ time }) => Number(time) >= start && Number(time) < end);
    rows.push(...within.filter(({ event }) => !onlyDeleted || event !== "write"));

    if (next === cursor || (changes.at(-1)?.time ?? (await timeAt(namespace, next))) >= end) return { rows, isOldest, cursor: null };
    cursor = next;
  }
  return { rows, isOldest, cursor };
}

/** Returns a page of changes, which may be empty although more follow.
 * @param {Filter} filter
 * @param {Period | null} from null for the first page
 * @returns {Promise<import("./paging.js").Page<KeyChange>>}
 */
export async function recentChanges(filter, from) {
  const period = from ?? (await newestPeriod(filter));
  const { oldest, end, span } = period;
  const start = Math.max(oldest, end - span);

  const { rows, isOldest, cursor } = await read(filter, start, period);
  if (cursor && span > 1) return { rows: [], next: { oldest, end, span: Math.ceil(span / 4) } };

  const shown = await withValues(filter.namespace, rows.reverse());
  if (cursor) return { rows: shown, next: { ...period, cursor } };
  if (isOldest || start === oldest) return { rows: shown, next: null };
  return { rows: shown, next: { oldest, end: start, span: rows.length < PAGE_ROWS ? span * 2 : span } };
}

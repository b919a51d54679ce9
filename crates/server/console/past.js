// Reads the history of a key, and restores its earlier values.
import { browse, get, Refusal } from "./api.js";
import { percent, raw } from "./bytes.js";
import { good, LENGTH_COMMANDS, PART_BYTES, query, RESTORABLE_BYTES, transact, WHOLE_BYTES } from "./data.js";
import { PAGE_ROWS } from "./paging.js";
import { pairs } from "./types.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {{ cursor: string, time: number | null, event: string, type: string, version: string, expires_at: number | null, key: Bytes | null, value?: Bytes | null, elements?: Bytes[][] | null, cause?: string }} KeyChange */
/** @typedef {import("./data.js").Found & { cursor: string, deadline: number | null }} Earlier `deadline`: Unix milliseconds */

const TOO_LARGE = "This value is too large to restore through the browser. Use kvorum rewind.";

/** Returns whether a namespace keeps history. @param {string} namespace */
export async function hasHistory(namespace) {
  const { history } = await get(`v1/ns/${percent(namespace)}`);
  return Boolean(history) && history !== "0";
}

/** @param {unknown} error @returns {never} */
function explain(error) {
  throw error instanceof Refusal && error.message.startsWith("HISTORYGONE") ? new Error(`This part of the history is no longer kept. ${error.message}`) : error;
}

/** The number of changes in a page whose strings are read, and the bytes of each. */
const PREVIEWS = 25;
const PREVIEW_BYTES = 256;

/** Runs `HISTORY` or `CHANGES`.
 * @param {string} namespace
 * @param {import("./api.js").Command} command */
export const withDetails = (namespace, command) =>
  query(namespace, [...command, "WITHELEMENTS", "WITHCAUSE"]).catch(explain);

/** Adds the beginnings of the first strings. `WITHVALUES` would load them whole, however large they are.
 * @param {string} namespace
 * @param {KeyChange[]} changes */
export const withValues = (namespace, changes) =>
  Promise.all(
    changes.map(async (change, index) => {
      if (change.type !== "string" || change.key === null || index >= PREVIEWS) return change;
      return { ...change, value: await query(namespace, ["GETRANGE", change.key, 0, PREVIEW_BYTES - 1], change.cursor).catch(() => null) };
    }),
  );

/** Returns a page of changes, newest first.
 * @param {string} namespace
 * @param {Bytes} key
 * @param {string | null} before
 * @returns {Promise<import("./paging.js").Page<KeyChange>>}
 */
export async function changesOf(namespace, key, before) {
  // The route for histories has the key in its path, where a browser cannot send keys such as `..`.
  const reply = await withDetails(namespace, ["HISTORY", key, "COUNT", PAGE_ROWS, ...(before ? ["BEFORE", before] : [])]);
  const changes = reply.map((/** @type {any[]} */ fields) => Object.fromEntries(pairs(fields)));
  return { rows: await withValues(namespace, changes), next: changes.length < PAGE_ROWS && !changes.at(-1)?.shortened ? null : changes.at(-1).cursor };
}

/** Reads a key as of a cursor; null if it did not exist.
 * @param {string} namespace
 * @param {Bytes} key
 * @param {string} cursor
 * @returns {Promise<Earlier | null>}
 */
export async function readEarlier(namespace, key, cursor) {
  const [type, deadline, bytes] = (await browse(namespace, [["TYPE", key], ["PEXPIRETIME", key], ["MEMORY", "USAGE", key]], cursor).catch(explain)).map(good);
  if (type === "none") return null;
  const earlier = { key, type, bytes, cursor, deadline: deadline > 0 ? deadline : null, ttl: null, readAt: Date.now(), version: "", value: null, isWhole: true, siblings: [] };
  const counting = LENGTH_COMMANDS.get(type);
  if (counting) return { ...earlier, length: await query(namespace, [counting, key], cursor) };
  if (type !== "string") return earlier;
  // A sparse string is longer than the space that it takes.
  const length = await query(namespace, ["STRLEN", key], cursor);
  const isWhole = length <= WHOLE_BYTES;
  return { ...earlier, bytes: length, isWhole, value: raw(await query(namespace, ["GETRANGE", key, 0, isWhole ? -1 : PART_BYTES - 1], cursor)) };
}

/** Writes an earlier value if the key still has this version (0: if it is absent).
 * @param {string} namespace
 * @param {Earlier} earlier
 * @param {string} version
 * @param {number | null} deadline
 */
export async function restore(namespace, { key, cursor, bytes }, version, deadline) {
  if (Number(bytes) > RESTORABLE_BYTES) throw new Error(TOO_LARGE);
  const dump = await query(namespace, ["DUMP", key], cursor).catch(explain);
  // With a deadline in the past, RESTORE would delete the key.
  if (deadline !== null && deadline <= Date.now()) throw new Error("This value has expired by now. Restore it without its expiry.");
  await transact(namespace, key, version, [["RESTORE", key, deadline ?? 0, dump, "REPLACE", "ABSTTL"]]).catch((error) => {
    throw error instanceof Refusal && error.status === 413 ? new Error(TOO_LARGE) : error;
  });
}

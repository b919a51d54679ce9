// Finds keys by pattern and type, with `SCAN`.
import { browse } from "./api.js";
import { raw, wrapped } from "./bytes.js";
import { query } from "./data.js";
import { PAGE_ROWS } from "./paging.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */

/** The number of keys examined per request. */
const SCANNED_KEYS = 5000;

/** Returns the pattern for all keys with a prefix. @param {Bytes} prefix */
export const patternOf = (prefix) => wrapped(Uint8Array.from([...[...raw(prefix)].flatMap((byte) => (raw("*?[\\").includes(byte) ? [0x5c, byte] : byte)), 0x2a]));

/** Returns a page of matching keys with their details.
 * @param {string} namespace
 * @param {Bytes} pattern
 * @param {string} type empty for all types
 * @param {[string, Bytes[]] | null} from the cursor of `SCAN`, and the keys that did not fit on the last page
 * @returns {Promise<import("./paging.js").Page<any>>}
 */
export async function search(namespace, pattern, type, from) {
  /** @type {[string, Bytes[]]} */
  const [cursor, found] = from?.[1].length ? from : await query(namespace, ["SCAN", from?.[0] ?? 0, "MATCH", pattern, "COUNT", SCANNED_KEYS, ...(type ? ["TYPE", type] : [])]);
  const [keys, rest] = [found.slice(0, PAGE_ROWS), found.slice(PAGE_ROWS)];
  const replies = keys.length > 0 ? await browse(namespace, keys.flatMap((key) => [["TYPE", key], ["MEMORY", "USAGE", key], ["PTTL", key]])) : [];
  const rows = keys.map((id, at) => {
    const [type, bytes, ttl] = replies.slice(at * 3);
    return { id, isFolder: false, type: typeof type === "string" ? type : "", bytes: bytes > 0 ? bytes : null, ttl_ms: ttl >= 0 ? ttl : null };
  });
  return { rows, next: cursor === "0" && rest.length === 0 ? null : [cursor, rest] };
}

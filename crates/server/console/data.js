// Reads and changes single keys. Each change is conditional on the version that was read, so that it overwrites no concurrent change.
import { browse, errorOf, get, Refusal, run, send } from "./api.js";
import { isSame, keyOf, percent, raw, wrapped } from "./bytes.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {import("./api.js").Command} Command */
/**
 * @typedef {object} Found
 * @property {Bytes} key
 * @property {string} type
 * @property {number | null} bytes in memory
 * @property {number} [sentBytes] the size of a string or a Bloom filter when it is sent, which includes its empty pages
 * @property {number | null} ttl milliseconds at `readAt`; null if the key does not expire
 * @property {number} readAt
 * @property {string} version
 * @property {number} [length] the number of elements of a collection
 * @property {Uint8Array | null} value the value of a string, or its beginning
 * @property {boolean} isWhole whether `value` is complete
 * @property {(Bytes | null)[]} siblings concurrent values that lost; null: a deletion
 * @property {string} [cursor] the place in the history, if this is an earlier value
 */

/** Longer strings are truncated and cannot be edited here. */
export const WHOLE_BYTES = 1 << 20;
export const PART_BYTES = 1 << 16;
/** A larger value cannot be restored, because the browser would have to keep it. */
export const RESTORABLE_BYTES = 1 << 24;
export const LENGTH_COMMANDS = new Map([["hash", "HLEN"], ["list", "LLEN"], ["set", "SCARD"], ["zset", "ZCARD"], ["stream", "XLEN"]]);

/** Thrown if the key's version has changed since it was read. */
export class Conflict extends Error {
  constructor() {
    super("The value has changed since it was read. Nothing was overwritten.");
  }
}

/** Returns the reply, or throws it if it is an error. @param {any} reply */
export function good(reply) {
  const error = errorOf(reply);
  if (error === null) return reply;
  throw error.startsWith("CONFLICT ") ? new Conflict() : new Refusal(409, error);
}

/** Returns the reply to a read. @param {string} namespace @param {Command} command @param {string} [cursor] */
export const query = async (namespace, command, cursor) => good((await browse(namespace, [command], cursor))[0]);

/** Runs a transaction if the key has this version (0: if it is absent; null: always). Returns the replies.
 * @param {string} namespace
 * @param {Bytes} key
 * @param {string | null} version
 * @param {Command[]} commands
 * @returns {Promise<any[]>}
 */
export async function transact(namespace, key, version, commands) {
  const condition = version === null ? "" : `?if_key=${percent(key)}&if_version=${version}`;
  try {
    const { replies } = await send("POST", `v1/ns/${percent(namespace)}/commands${condition}`, [["MULTI"], ...commands, ["EXEC"]]);
    return replies.map(good).at(-1).map(good);
  } catch (error) {
    throw error instanceof Refusal && error.status === 412 ? new Conflict() : error;
  }
}

/** Reads the details of a key of any type; null if it does not exist.
 * @param {string} namespace
 * @param {Bytes} key
 * @returns {Promise<Found | null>}
 */
export async function read(namespace, key) {
  const { keys } = await get(`v1/ns/${percent(namespace)}/keys?prefix=${percent(key)}&delimiter=&details=true&limit=1`);
  const row = keys[0];
  if (!row || !isSame(keyOf(row), key)) return null;
  const found = { key, type: row.type, bytes: row.bytes, ttl: row.ttl_ms, readAt: Date.now(), version: row.version, value: null, isWhole: true, siblings: [] };
  const counting = LENGTH_COMMANDS.get(row.type);
  if (counting) {
    // A listing also reports an expiry for a hash whose fields all expire.
    const [length, ttl] = (await browse(namespace, [[counting, key], ["PTTL", key]])).map(good);
    return { ...found, length, ttl: ttl > 0 ? ttl : null };
  }
  if (row.type === "MBbloom--") {
    const [[sentBytes]] = (await browse(namespace, [["BF.INFO", key, "SIZE"]])).map(good);
    return { ...found, sentBytes };
  }
  if (row.type !== "string") return found;
  const [sentBytes] = (await browse(namespace, [["STRLEN", key]])).map(good);
  if (sentBytes > WHOLE_BYTES) {
    const [part] = await browse(namespace, [["GETRANGE", key, 0, PART_BYTES - 1]]);
    return { ...found, sentBytes, value: raw(good(part)), isWhole: false };
  }
  const [all, left, lost] = await browse(namespace, [["GETV", key], ["PTTL", key], ["CONFLICTS", key]]);
  const [value, version] = good(all);
  if (value === null) return null;
  // Siblings come with their versions, and exist only in available namespaces.
  const siblings = Array.isArray(lost) ? lost.map(([value]) => value) : [];
  return { ...found, version, value: raw(value), ttl: left > 0 ? left : null, siblings };
}

/** Returns the remaining time to live of a key; null if it does not expire. @param {Found} found */
export const ttlNow = (found) => (found.ttl === null ? null : Math.max(1, found.ttl - (Date.now() - found.readAt)));

/** Runs a write with the option `IFVERSION`. An available namespace may refuse that, so the version is then compared just before the write.
 * @param {string} namespace
 * @param {Bytes} key
 * @param {string} version
 * @param {Command} command
 */
async function ifVersion(namespace, key, version, command) {
  const [reply] = await run(namespace, [[...command, "IFVERSION", version]], "write");
  if (!errorOf(reply)?.endsWith("conflicts keep")) return good(reply);
  const [, current] = await query(namespace, ["GETV", key]);
  if (current !== version) throw new Conflict();
  return good((await run(namespace, [command], "write"))[0]);
}

/** Writes a string if the key still has this version (0: if it does not exist). Returns the new version.
 * @param {string} namespace
 * @param {Bytes} key
 * @param {Uint8Array} value
 * @param {{ version: string, ttl: number | null }} how
 * @returns {Promise<string>}
 */
export async function write(namespace, key, value, { version, ttl }) {
  const expiry = ttl === null ? [] : ["PX", Math.round(ttl)];
  return ifVersion(namespace, key, version, ["SETV", key, wrapped(value), ...expiry]);
}

/** @param {Bytes} key @param {number | null} ttl milliseconds; null for no expiry @returns {Command} */
export const expiryCommand = (key, ttl) => (ttl === null ? ["PERSIST", key] : ["PEXPIRE", key, Math.round(ttl)]);

/** Sets the time to live of a string; null removes it.
 * @param {string} namespace
 * @param {Found} found
 * @param {number | null} ttl
 */
export async function expire(namespace, found, ttl) {
  // Available namespaces have no transactions, so rewrite the value conditionally if it was read whole.
  if (found.value && found.isWhole) return write(namespace, found.key, found.value, { version: found.version, ttl });
  const [reply] = await run(namespace, [expiryCommand(found.key, ttl)], "write");
  return good(reply);
}

/** Whether a deletion can be undone. @param {Found} found */
export function isUndoable(found) {
  if (found.value !== null && found.isWhole) return true;
  const bytes = found.sentBytes ?? found.bytes;
  return found.type !== "stream" && bytes !== null && bytes <= RESTORABLE_BYTES;
}

/** Deletes a key if its version is unchanged. Returns a function that restores it with its remaining time to live, or null if that is impossible.
 * @param {string} namespace
 * @param {Found} found
 * @returns {Promise<(() => Promise<unknown>) | null>}
 */
export async function remove(namespace, found) {
  const { key, version, value } = found;
  const deletion = ["DELEX", key, "IFVERSION", version];
  const begun = Date.now();
  /** @param {number | null} ttl */
  const left = (ttl) => {
    const rest = ttl === null ? null : ttl - (Date.now() - begun);
    if (rest !== null && rest <= 0) throw new Error("It would have expired by now.");
    return rest;
  };
  // A string needs no transaction, which an available namespace would refuse. The deletion fails if it has changed.
  if (value && isUndoable(found)) {
    const ttl = ttlNow(found);
    const whole = found.isWhole ? null : await query(namespace, ["GET", key]);
    await ifVersion(namespace, key, version, ["DELEX", key]);
    return () => write(namespace, key, found.isWhole ? value : raw(whole), { version: "0", ttl: left(ttl) });
  }
  if (!isUndoable(found)) {
    await ifVersion(namespace, key, version, ["DELEX", key]);
    return null;
  }
  // Dump and delete atomically, so that the dump matches the deleted value.
  const replies = await run(namespace, [["MULTI"], ["DUMP", key], ["PTTL", key], deletion, ["EXEC"]], "write");
  const [dump, ttl, deleted] = good(replies[4]);
  good(deleted);
  return async () => {
    const [reply] = await run(namespace, [["RESTORE", key, Math.round(left(ttl > 0 ? ttl : null) ?? 0), good(dump)]], "write");
    return good(reply);
  };
}

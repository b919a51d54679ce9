// The commands that read and change each type of collection.
import { isSame } from "./bytes.js";
import { query } from "./data.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {import("./change.js").Change} Change */
/**
 * @typedef {object} Type An element is a list of cells. The first cell identifies it.
 * @property {string[]} columns
 * @property {boolean} [isOrdered]
 * @property {(namespace: string, found: import("./data.js").Found, from: any, count: number, isDown: boolean) => Promise<import("./paging.js").Page<any[]>>} page
 * @property {(key: Bytes) => Change} add
 * @property {(key: Bytes, cells: any[]) => Change} [edit]
 * @property {(key: Bytes, cells: any[]) => Change} remove
 */

/** Returns the pairs in a reply, whether it is flat or nested. @param {any[]} items @returns {any[][]} */
export const pairs = (items) => (Array.isArray(items[0]) ? items : Array.from({ length: items.length / 2 }, (_, at) => [items[at * 2], items[at * 2 + 1]]));

/** @param {string} line */
const fieldExpiry = (line) => ({ name: "Seconds until the field expires", line, hint: "never" });

/** Refuses 0 seconds, with which `HSETEX` would delete the field. @param {any} seconds */
function expiryOption(seconds) {
  if (seconds && !/^[1-9]\d*$/.test(seconds)) throw new Error("Enter a whole number of seconds above 0, or nothing for no expiry.");
  return seconds ? ["EX", seconds] : [];
}

/** @type {Type} */
const hash = {
  columns: ["field", "value"],
  async page(namespace, { cursor, key }, from, count) {
    const [next, items] = await query(namespace, ["HSCAN", key, from ?? 0, "COUNT", count], cursor);
    const rows = pairs(items);
    const ttls = rows.length > 0 ? await query(namespace, ["HTTL", key, "FIELDS", rows.length, ...rows.map(([field]) => field)], cursor) : [];
    return { rows: rows.map((row, at) => [...row, ttls[at]]), next: next === "0" ? null : next };
  },
  add: (key) => ({
    inputs: [{ name: "Field" }, { name: "Value" }, fieldExpiry("")],
    commands: ([field, value, ttl]) => [["HSETEX", key, "FNX", ...expiryOption(ttl), "FIELDS", 1, field, value]],
    ifZero: "This field already exists.",
  }),
  edit: (key, [field, bytes, left]) => ({
    inputs: [{ name: "Value", bytes }, fieldExpiry(left < 0 ? "" : String(left))],
    commands: ([value, ttl]) => [["HSETEX", key, "FXX", ...(ttl === (left < 0 ? "" : String(left)) ? ["KEEPTTL"] : expiryOption(ttl)), "FIELDS", 1, field, value]],
    ifZero: "This field no longer exists.",
    current: ["HGET", key, field],
  }),
  remove: (key, [field]) => ({ commands: () => [["HDEL", key, field]], current: ["HGET", key, field] }),
};

/** @type {Type} */
const list = {
  columns: ["index", "element"],
  isOrdered: true,
  async page(namespace, { cursor, key, length }, from, count, isDown) {
    const first = from ?? (isDown ? Number(length) - 1 : 0);
    const [start, stop] = isDown ? [Math.max(0, first - count + 1), Math.max(0, first)] : [first, first + count - 1];
    /** @type {Bytes[]} */
    const items = await query(namespace, ["LRANGE", key, start, stop], cursor);
    const rows = items.map((item, at) => [start + at, item]);
    return isDown ? { rows: rows.reverse(), next: start > 0 ? start - 1 : null } : { rows, next: stop + 1 < Number(length) ? stop + 1 : null };
  },
  add: (key) => ({
    inputs: [{ name: "Element" }, { name: "Position", options: ["tail", "head"] }],
    commands: ([element, end]) => [[end === "head" ? "LPUSH" : "RPUSH", key, element]],
  }),
  edit: (key, [index, bytes]) => ({ inputs: [{ name: "Element", bytes }], commands: ([element]) => [["LSET", key, index, element]], current: ["LINDEX", key, index], isByIndex: true }),
  remove(key, [index]) {
    // LREM deletes by value, so give the element a unique one first.
    const marker = crypto.getRandomValues(new Uint32Array(4)).join("-");
    return { commands: () => [["LSET", key, index, marker], ["LREM", key, 1, marker]], current: ["LINDEX", key, index], isByIndex: true };
  },
};

/** @type {Type} */
const set = {
  columns: ["member"],
  async page(namespace, { cursor, key }, from, count) {
    const [next, items] = await query(namespace, ["SSCAN", key, from ?? 0, "COUNT", count], cursor);
    return { rows: items.map((/** @type {Bytes} */ item) => [item]), next: next === "0" ? null : next };
  },
  add: (key) => ({ inputs: [{ name: "Member" }], commands: ([member]) => [["SADD", key, member]], ifZero: "This member already exists." }),
  // Add before removing, because a set that becomes empty loses its expiry.
  edit: (key, [bytes]) => ({ inputs: [{ name: "Member", bytes }], commands: ([member]) => (isSame(member, bytes) ? [] : [["SADD", key, member], ["SREM", key, bytes]]) }),
  remove: (key, [member]) => ({ commands: () => [["SREM", key, member]] }),
};

/** @type {Type} */
const zset = {
  columns: ["member", "score"],
  isOrdered: true,
  async page(namespace, { cursor, key, length }, from, count, isDown) {
    const end = (from ?? 0) + count;
    const items = await query(namespace, ["ZRANGE", key, from ?? 0, end - 1, ...(isDown ? ["REV"] : []), "WITHSCORES"], cursor);
    return { rows: pairs(items), next: end < Number(length) ? end : null };
  },
  add: (key) => ({ inputs: [{ name: "Member" }, { name: "Score", line: "0" }], commands: ([member, score]) => [["ZADD", key, "NX", score, member]], ifZero: "This member already exists." }),
  edit: (key, [member, old]) => ({ inputs: [{ name: "Score", line: String(old) }], commands: ([score]) => [["ZADD", key, score, member]], current: ["ZSCORE", key, member] }),
  remove: (key, [member]) => ({ commands: () => [["ZREM", key, member]], current: ["ZSCORE", key, member] }),
};

/** @type {Type} */
const stream = {
  columns: ["id", "fields"],
  isOrdered: true,
  async page(namespace, { cursor, key }, from, count, isDown) {
    /** @type {any[]} */
    const items = await query(namespace, [...(isDown ? ["XREVRANGE", key, from ?? "+", "-"] : ["XRANGE", key, from ?? "-", "+"]), "COUNT", count], cursor);
    return { rows: items.map(([id, fields]) => [id, pairs(fields)]), next: items.length < count ? null : `(${items.at(-1)[0]}` };
  },
  add: (key) => ({
    inputs: [{ name: "Id", line: "", hint: "automatic" }],
    repeated: ["Field", "Value"],
    commands: ([id, ...fields]) => [["XADD", key, id || "*", ...fields]],
  }),
  remove: (key, [id]) => ({ commands: () => [["XDEL", key, id]] }),
};

export const TYPES = new Map(Object.entries({ hash, list, set, zset, stream }));
export const TYPE_NAMES = ["string", ...TYPES.keys(), "ReJSON-RL", "MBbloom--"];

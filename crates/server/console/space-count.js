// Adds up the sizes of keys by prefix and by type. The count goes on while other pages are shown.
import { get } from "./api.js";
import { idOf, keyOf, percent, raw, wrapped } from "./bytes.js";
import { shared } from "./live.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {{ namespace: string, prefix: Bytes, delimiter: string }} Scope */
/** @typedef {{ name: Bytes, keys: number, bytes: number }} Total */

const KEYS_PER_REQUEST = 500;
/** The count pauses after this many keys, so that a forgotten tab does not read a whole large namespace. */
const KEYS_PER_RUN = 100_000;
/** Further prefixes are added up together. */
const PREFIXES_MAX = 5000;
const LARGEST_KEYS = 20;

/** @param {Bytes} name @returns {Total} */
const emptyTotal = (name) => ({ name, keys: 0, bytes: 0 });

/** @param {Map<string, Total>} totals @param {Bytes} name */
function totalOf(totals, name) {
  const total = totals.get(idOf(name)) ?? emptyTotal(name);
  totals.set(idOf(name), total);
  return total;
}

/** The totals of the keys that have been listed so far, which are the first ones by name. */
export class Count {
  all = emptyTotal("");
  /** The keys without a further delimiter, and those beyond `PREFIXES_MAX`. */
  others = emptyTotal("");
  /** @type {Map<string, Total>} */
  prefixes = new Map();
  /** @type {Map<string, Total>} */
  types = new Map();
  /** @type {Total[]} */
  largest = [];
  /** @type {Bytes} */
  lastKey = "";
  /** The position in the listing; null at its end. @type {string | null} */
  cursor = "";

  /** @param {Scope} scope */
  constructor(scope) {
    this.scope = scope;
  }

  /** Returns a key's name up to the first delimiter after the scope's prefix; null if it has none. @param {Bytes} key */
  prefixOf(key) {
    const name = raw(key);
    const delimiter = raw(this.scope.delimiter);

    for (let at = raw(this.scope.prefix).length; at < name.length; at += 1) {
      if (delimiter.every((byte, offset) => name[at + offset] === byte)) return wrapped(name.subarray(0, at + delimiter.length));
    }
    return null;
  }

  /** @param {Bytes} key @param {string} type @param {number} bytes */
  add(key, type, bytes) {
    const prefix = this.prefixOf(key);
    const isListed = prefix !== null && (this.prefixes.size < PREFIXES_MAX || this.prefixes.has(idOf(prefix)));
    const ofPrefix = isListed ? totalOf(this.prefixes, prefix) : this.others;

    for (const total of [this.all, ofPrefix, totalOf(this.types, type)]) {
      total.keys += 1;
      total.bytes += bytes;
    }
    this.largest.push({ name: key, keys: 1, bytes });
    this.lastKey = key;
  }

  /** Adds a page of the listing. @param {{ keys: any[], next: string | null }} page */
  addPage({ keys, next }) {
    for (const row of keys) {
      // A key without a size was deleted after it was listed.
      if (row.bytes !== null) this.add(keyOf(row), row.type, row.bytes);
    }
    this.largest = bySize(this.largest).slice(0, LARGEST_KEYS);
    this.cursor = next;
  }
}

/** Returns the totals with the largest first. @param {Iterable<Total>} totals */
export const bySize = (totals) => [...totals].sort((one, other) => other.bytes - one.bytes);

/** The only count of this tab. `run` identifies the loop that may go on with it. */
export const counting = shared({
  count: /** @type {Count | null} */ (null),
  run: /** @type {symbol | null} */ (null),
  error: /** @type {unknown} */ (null),
});

export const pause = () => counting.set({ run: null });

/** Starts or continues a count, in place of any other. @param {Count} count */
export async function resume(count) {
  const run = Symbol();
  const isCurrent = () => counting.get().run === run;
  counting.set({ count, run, error: null });

  const { namespace, prefix } = count.scope;
  const listing = `v1/ns/${percent(namespace)}/keys?prefix=${percent(prefix)}&delimiter=&details=true&limit=${KEYS_PER_REQUEST}`;
  let error = null;
  try {
    for (let listed = 0; listed < KEYS_PER_RUN && count.cursor !== null && isCurrent(); listed += KEYS_PER_REQUEST) {
      const begun = performance.now();
      const page = await get(`${listing}&cursor=${count.cursor}`);
      if (!isCurrent()) return;

      count.addPage(page);
      counting.set({ count });
      // The node works for this count at most half of the time.
      await new Promise((done) => setTimeout(done, performance.now() - begun));
    }
  } catch (thrown) {
    error = thrown;
  }

  if (isCurrent()) counting.set({ run: null, error });
}

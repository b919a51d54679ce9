// Which changes of a namespace's settings delete data. `kvorum cli` applies the same rules.
import { get } from "./api.js";

/** The suffixes of durations and sizes, in milliseconds and bytes. `maxmemory` has the units of Redis. */
const DURATIONS = new Map([["", 1], ["ms", 1], ["s", 1e3], ["sec", 1e3], ["m", 6e4], ["min", 6e4], ["h", 36e5], ["d", 864e5]]);
const SIZES = new Map([
  ["", 1], ["kib", 2 ** 10], ["mib", 2 ** 20], ["gib", 2 ** 30], ["tib", 2 ** 40],
  ["b", 1], ["k", 1e3], ["m", 1e6], ["g", 1e9], ["kb", 2 ** 10], ["mb", 2 ** 20], ["gb", 2 ** 30],
]);

/** The policies, each of which may delete more keys than the one before. */
const POLICIES = ["noeviction", "volatile", "allkeys"];
/** @param {string} policy */
const rank = (policy) => POLICIES.indexOf(policy.split("-")[0] ?? "");

/** Returns 0 for a word such as `off`, and NaN for an unknown unit. @param {string} text @param {Map<string, number>} units */
function amount(text, units) {
  return [...text.matchAll(/([\d.]+)\s*([a-z]*)/g)].reduce((sum, [, digits, unit = ""]) => sum + Number(digits) * (units.get(unit) ?? Number.NaN), 0);
}

/** @param {string} text */
export const bytesOf = (text) => amount(text.toLowerCase(), SIZES) || Number.POSITIVE_INFINITY;

/** Describes the data that new settings delete, or returns "" if they delete none. If the current settings cannot be
 * read, the worst is assumed.
 * @param {string} namespace
 * @param {[string, string][]} settings
 */
export async function lossOf(namespace, settings) {
  const wanted = new Map(settings.map(([name, value]) => [name.toLowerCase(), value.trim().toLowerCase()]));
  const [history, historySize, eviction, size] = ["history", "history-size", "eviction", "max-size"].map((name) => wanted.get(name));
  if ((history ?? historySize ?? eviction ?? size) === undefined) return "";
  // The page may show settings that have changed since.
  const current = await get(`v1/ns/${encodeURIComponent(namespace)}`).catch(() => null);
  const former = (/** @type {string} */ name, /** @type {string} */ absent) => String(current?.[name] ?? absent).toLowerCase();
  const isSmaller = historySize !== undefined && bytesOf(historySize) < bytesOf(former("history-size", "off"));
  if (isSmaller || (history !== undefined && (!current || amount(history, DURATIONS) < amount(former("history", "0"), DURATIONS)))) {
    return `permanently discards earlier values from the history of ${namespace}`;
  }
  const policy = former("eviction", "noeviction");
  if (eviction !== undefined && rank(eviction) > rank(policy)) return `lets eviction delete keys of ${namespace}`;
  const evicts = eviction === undefined ? !current || policy !== "noeviction" : rank(eviction) > 0;
  if (size !== undefined && evicts && bytesOf(size) < bytesOf(former("max-size", "off"))) return `lowers the size above which eviction deletes keys of ${namespace}`;
  return "";
}

// The last hour of metrics of all nodes: loaded once, then updated incrementally.
import { get } from "./api.js";
import { useLive } from "./live.js";
import { useRef } from "./vendor/htm/standalone.module.js";

/** @typedef {(number | null)[]} Values */
/** @typedef {{ end: number, series: Record<string, Values> }} Past `end`: the time of the last value, in steps */

const STEP_MS = 5000;
const MINUTES = 60;
const LENGTH = (MINUTES * 60_000) / STEP_MS;
/** Nodes take their samples at different times. A larger difference than this, in steps, comes from a wrong clock. */
const SPREAD = 2;

/** Returns the newest step that all nodes with a correct clock have sampled. A later sum would lack some of them.
 * @param {number[]} ends the step of each node's newest sample
 */
function commonEnd(ends) {
  // A node that has just started has no history, and reports 0 as its end.
  const sorted = ends.filter((end) => end > 0).sort((one, other) => one - other);
  const median = sorted[sorted.length >> 1] ?? 0;
  return sorted.find((end) => median - end <= SPREAD) ?? Math.round(Date.now() / STEP_MS);
}

/** Returns one hour of values up to `end`, preferring new values to old ones.
 * @param {Past | undefined} old
 * @param {Past} fresh
 * @param {number} end
 * @param {string} name
 */
function merged(old, fresh, end, name) {
  /** @param {Past | undefined} past @param {number} place */
  const at = (past, place) => {
    const values = past?.series[name];
    return past && values && place <= past.end ? values[values.length - 1 - (past.end - place)] : undefined;
  };
  return Array.from({ length: LENGTH }, (_, index) => {
    const place = end - LENGTH + 1 + index;
    return at(fresh, place) ?? at(old, place) ?? null;
  });
}

/** Returns the history of all nodes, by name.
 * @param {string[]} names
 * @returns {import("./live.js").Live<Map<string, Past>>}
 */
export function useHistory(names) {
  const known = useRef(/** @type {Map<string, Past>} */ (new Map()));
  const since = useRef(0);
  return useLive(
    async () => {
      const away = (Date.now() - since.current) / 60_000;
      const minutes = Math.min(MINUTES, Math.ceil(away) + 1);
      const { nodes } = await get(`v1/status/history?scope=cluster&minutes=${minutes}&series=${names.join(",")}`);
      since.current = Date.now();
      /** @type {Map<string, Past>} */
      const all = new Map();
      const told = nodes.filter((/** @type {any} */ node) => node.series);
      const end = commonEnd(told.map((/** @type {any} */ node) => Math.round(node.end / STEP_MS)));
      for (const node of told) {
        const name = node.node ?? "";
        const ownEnd = Math.round(node.end / STEP_MS);
        const fresh = { end: Math.abs(ownEnd - end) <= SPREAD ? ownEnd : end, series: node.series };
        const series = Object.fromEntries(names.map((one) => [one, merged(known.current.get(name), fresh, end, one)]));
        all.set(name, { end, series });
      }
      // An unresponsive node keeps its history, followed by a gap.
      for (const [name, past] of known.current) {
        if (!all.has(name)) all.set(name, { end, series: Object.fromEntries(names.map((one) => [one, merged(past, past, end, one)])) });
      }
      known.current = all;
      return all;
    },
    10,
    [names.join(",")],
  );
}

/** Cuts the history to the last `minutes`, and omits the time before its first value.
 * @param {Map<string, Past>} all
 * @param {number} minutes
 * @returns {Map<string, Past>}
 */
export function recent(all, minutes) {
  const starts = [...all.values()].flatMap((past) => Object.values(past.series).map((values) => values.findIndex((value) => value !== null)));
  // A time axis needs two points.
  const first = Math.min(LENGTH - 2, ...starts.filter((index) => index >= 0));
  const start = Math.max(first, LENGTH - (minutes * 60_000) / STEP_MS);
  return new Map([...all].map(([node, { end, series }]) => [node, { end, series: Object.fromEntries(Object.entries(series).map(([name, values]) => [name, values.slice(start)])) }]));
}

/** The times of the values, in seconds. @param {Map<string, Past>} all */
export function timesOf(all) {
  const [{ end, series } = { end: 0, series: {} }] = all.values();
  return (Object.values(series)[0] ?? []).map((_, index, { length }) => ((end - length + 1 + index) * STEP_MS) / 1000);
}

/** Combines one series of all nodes. Rates are summed; latencies use the maximum, because percentiles cannot be added.
 * @param {Map<string, Past>} all
 * @param {string} name
 * @param {"sum" | "max"} how
 */
export function together(all, name, how) {
  const nodes = [...all.values()].map((past) => past.series[name] ?? []);
  return (nodes[0] ?? []).map((_, at) => {
    const values = nodes.map((values) => values[at]).filter((value) => typeof value === "number");
    if (values.length === 0) return null;
    return how === "sum" ? values.reduce((sum, value) => sum + value, 0) : Math.max(...values);
  });
}

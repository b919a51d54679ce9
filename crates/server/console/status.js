// Converts the response of `/v1/status?scope=cluster` to one row per node.

/** @typedef {import("./format.js").Figure} Figure */
/** @typedef {{ p50: Figure, p99: Figure, p999: Figure }} Percentiles */
/** @typedef {{ code: string, severity: "warning" | "error" | "critical", node?: string, text: string, remedy: string, since: number }} Problem */
/** @typedef {{ id?: string, kind: string, subject: string, done: number, total: number, unit: string }} Operation */
/** @typedef {{ shards: number, slots: number | null, waits: string | null }} Leaving */
/**
 * @typedef {object} ClusterNode
 * @property {string} id
 * @property {string} name
 * @property {string} peer
 * @property {string} resp
 * @property {string} resp_cluster
 * @property {string} http
 * @property {string} state
 * @property {boolean} votes
 * @property {boolean} reachable
 * @property {number | null} clock_ahead_ms
 * @property {number} members
 * @property {number} leads
 * @property {Leaving} [leaving]
 */
/** @typedef {{ role: string, checkpoint: string, committed: string, tail: number, readable: boolean, serving: number, receiving: boolean }} Replica */
/**
 * @typedef {object} Shard
 * @property {string} namespace
 * @property {number} place
 * @property {string} group
 * @property {number} epoch
 * @property {string | null} leader
 * @property {boolean} led
 * @property {string[]} members
 * @property {number} replicas
 * @property {number} wanted
 * @property {string[]} learners
 * @property {Replica | null} here
 */
/**
 * @typedef {object} Group
 * @property {string} name
 * @property {string} namespace
 * @property {number} first
 * @property {number} shards
 * @property {string | null} leader
 * @property {boolean} led
 * @property {string[]} members
 * @property {boolean} sealed
 */
/** @typedef {{ time: number, namespace: string, group: string, action: string, to: string | null, reason: string, detail: string, state: string }} Decision */
/** @typedef {{ cluster: string, me: string, control: string | null, trouble: string | null, nodes: ClusterNode[], shards: Shard[], groups: Group[], planner: { decisions: Decision[], overloaded: { namespace: string, group: string, advice: string }[] } }} Cluster */
/** @typedef {{ name: string, keys: Figure, bytes: Figure, reads: Figure, writes: Figure, used_bytes: Figure, hits: Figure, misses: Figure, evicted: Figure, history_bytes: Figure, history_seconds: Figure }} NamespaceUse */
/** @typedef {{ namespace: string, role: string, source: string | null, standbys: string[], lag_seconds: Figure, error: string | null }} Link */
/**
 * @typedef {object} NodeStatus
 * @property {string | null} node
 * @property {Operation[]} [operations]
 * @property {string} [error] why the node did not respond; the other fields are then absent
 * @property {string} [version]
 * @property {boolean} [ready]
 * @property {string} [durability]
 * @property {Figure} [uptime_seconds]
 * @property {Record<string, Figure>} [rates]
 * @property {Record<string, Percentiles>} [latencies]
 * @property {{ used: Figure, cores: number }} [cpu]
 * @property {Record<string, Figure>} [memory]
 * @property {Record<string, Figure>} [disk]
 * @property {Record<string, Figure>} [connections]
 * @property {NamespaceUse[]} [namespaces]
 * @property {Link[]} [standbys]
 * @property {Problem[]} [problems]
 */
/** @typedef {NodeStatus & { mode: string, resp_port: number, time: number, cluster?: Cluster, nodes?: NodeStatus[] }} Status */
/** @typedef {{ name: string, told: NodeStatus, known: ClusterNode | null, state: string, kind: "good" | "warn" | "bad", isHere: boolean }} NodeRow */

/** The display name of a standalone node. */
export const ALONE = "this node";

const KINDS = new Map(/** @type {[string, "good" | "warn"][]} */ ([["up", "good"], ["draining", "warn"], ["leaving", "warn"]]));

/** Returns all nodes sorted by name, because they respond in any order.
 * @param {Status} status
 * @returns {NodeRow[]}
 */
export function nodesOf(status) {
  const told = status.nodes ?? [status];
  const rows = told.map((one, at) => {
    const known = status.cluster?.nodes.find((node) => node.name === one.node) ?? null;
    const isReady = one.ready !== false;
    const state = one.error ? "down" : known && known.state !== "up" ? known.state : isReady ? "up" : "not ready";
    return { name: one.node ?? ALONE, told: one, known, state, kind: KINDS.get(state) ?? /** @type {const} */ ("bad"), isHere: at === 0 };
  });
  return rows.sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
}

/** Returns the sum of the known values; null if there are none.
 * @param {Figure[]} values
 */
export function sum(values) {
  const known = values.filter((value) => typeof value === "number");
  return known.length === 0 ? null : known.reduce((all, value) => all + value, 0);
}

/** The row with the highest value, if there is any.
 * @param {NodeRow[]} rows
 * @param {(told: NodeStatus) => Figure} by
 */
export function highest(rows, by) {
  /** @type {{ row: NodeRow, value: number } | null} */
  let found = null;
  for (const row of rows) {
    const value = by(row.told);
    if (typeof value === "number" && (found === null || value > found.value)) found = { row, value };
  }
  return found;
}

/** Returns the label and symbol for a shard's state.
 * @param {Shard} shard
 * @returns {{ word: string, sign: string, kind: "good" | "warn" | "bad" }}
 */
export function stateOf(shard) {
  if (!shard.led) return { word: "no leader", sign: "!", kind: "bad" };
  if (shard.learners.length > 0 || shard.here?.readable === false) return { word: "rebuilding", sign: "↻", kind: "warn" };
  if (shard.replicas < shard.wanted) return { word: "too few replicas", sign: "−", kind: "warn" };
  return { word: "all replicas", sign: "", kind: "good" };
}

// The nodes page: the cluster version, a table of all nodes, and the addresses, charts and actions of the
// selected one.
import { get, send } from "./api.js";
import { Chart, minutesOf, TimeRange } from "./chart.js";
import { count, duration, isMissing, micros, percentage, rate, size } from "./format.js";
import { recent, timesOf, useHistory } from "./history.js";
import { measures } from "./latency.js";
import { useLive } from "./live.js";
import { Log } from "./log.js";
import { Unlocked } from "./login.js";
import { Confirmation, Notice, State, Table, Trouble } from "./parts.js";
import { link, word } from "./route.js";
import { nodesOf } from "./status.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./status.js").Status} Status */
/** @typedef {import("./status.js").NodeRow} NodeRow */
/** @typedef {import("./status.js").ClusterNode} ClusterNode */
/** @typedef {import("./route.js").Params} Params */

const SERIES = ["reads", "writes", "command_p50", "command_p99", "cpu", "disk_free", "memory_resident", "replication_lag", "peer_bytes_in", "peer_bytes_out"];

/** Returns the replication lag of each node in seconds, by name. @returns {Promise<Map<string, number | null>>} */
async function lags() {
  const { nodes } = await get("v1/status/history?scope=cluster&minutes=1&series=replication_lag");
  return new Map(nodes.map((/** @type {any} */ node) => [node.node, node.series?.replication_lag.at(-1) ?? null]));
}

/** @param {number | null | undefined} seconds */
const lag = (seconds) => (seconds === null || seconds === undefined ? "–" : `${seconds.toFixed(seconds < 10 ? 1 : 0)} s`);

/** @param {Map<string, number | null> | null} behind @returns {import("./parts.js").Column<NodeRow>[]} */
const columns = (behind) => [
  { title: "Name", cell: (row) => html`<a href=${link("nodes", { node: row.name })}>${row.name}</a>`, by: (row) => row.name },
  { title: "State", cell: (row) => html`<${State} kind=${row.kind}>${row.state}</${State}>`, by: (row) => row.state },
  { title: "Version", cell: ({ told }) => told.version ?? "–", by: ({ told }) => told.version },
  { title: "Uptime", end: true, cell: ({ told }) => duration(told.uptime_seconds), by: ({ told }) => told.uptime_seconds },
  { title: "Leads", end: true, cell: ({ known }) => count(known?.leads), by: ({ known }) => known?.leads },
  { title: "Replicas", end: true, cell: ({ known }) => count(known?.members), by: ({ known }) => known?.members },
  { title: "Lag", end: true, cell: (row) => lag(behind?.get(row.name)), by: (row) => behind?.get(row.name) },
  { title: "CPU", end: true, cell: ({ told }) => (told.cpu && !isMissing(told.cpu.used) ? percentage(Number(told.cpu.used) / told.cpu.cores) : "–"), by: ({ told }) => told.cpu?.used },
  { title: "Memory", end: true, cell: ({ told }) => size(told.memory?.resident), by: ({ told }) => told.memory?.resident },
  { title: "Disk used", end: true, cell: ({ told }) => size(told.disk?.used), by: ({ told }) => told.disk?.used },
  { title: "Free", end: true, cell: ({ told }) => size(told.disk?.free), by: ({ told }) => told.disk?.free },
];

/** @typedef {{ name: string, figures: Map<string, number> }} Peer */

/** The connections of this node to the others. @returns {Promise<Peer[]>} */
async function peersOf() {
  /** @type {Map<string, Peer>} */
  const peers = new Map();
  for (const { name, labels, value } of await measures("kvorum_peer_")) {
    const node = labels.get("node") ?? "";
    const peer = peers.get(node) ?? { name: node, figures: new Map() };
    peers.set(node, peer);
    peer.figures.set(`${name.replace("kvorum_peer_", "")} ${labels.get("direction") ?? ""}`.trim(), value);
  }
  return [...peers.values()];
}

/** @type {import("./parts.js").Column<Peer>[]} */
const PEERS = [
  { title: "Peer", cell: (peer) => peer.name },
  { title: "Connection", cell: ({ figures }) => (figures.get("up") === 1 ? html`<${State} kind="good">up</${State}>` : html`<${State} kind="bad">down</${State}>`) },
  { title: "Sent", end: true, cell: ({ figures }) => size(figures.get("bytes_total out")) },
  { title: "Received", end: true, cell: ({ figures }) => size(figures.get("bytes_total in")) },
  { title: "Queued", end: true, cell: ({ figures }) => size(figures.get("queue_bytes")) },
  { title: "Messages dropped", end: true, cell: ({ figures }) => count(figures.get("rejected_messages_total")) },
];

function Peers() {
  const { data, error } = useLive(peersOf, 5, []);
  return html`<${Trouble} of=${error} />${data && data.length > 0 && html`<${Table} name="Peers" columns=${PEERS} rows=${data} id=${(/** @type {Peer} */ peer) => peer.name} />`}`;
}

/** Shows the progress of a node's removal. @param {{ node: ClusterNode }} props */
function Leaving({ node }) {
  if (!node.leaving) return null;
  const { shards, slots, waits } = node.leaving;
  const slotsLeft = slots === null ? "" : ` and ${count(slots)} slots`;
  return html`<${Notice} kind=${waits ? "warn" : "info"}>This node is being removed: ${count(shards)} shards${slotsLeft} are still to be moved. ${waits}</${Notice}>`;
}

/** @param {ClusterNode} node */
const pathOf = (node) => `v1/cluster/nodes/${encodeURIComponent(node.name)}`;

/** Confirms the removal of a node. @param {{ node: ClusterNode, isForced: boolean, onClose: () => void }} props */
function Removal({ node, isForced, onClose }) {
  const act = async () => {
    await send("DELETE", isForced ? `${pathOf(node)}/force` : pathOf(node));
    onClose();
  };
  const about = [node.id, isForced];
  if (!isForced) {
    return html`<${Confirmation} title=${`Remove ${node.name}`} about=${about} name=${node.name} label="Remove" act=${act} onClose=${onClose}>
      <p>Its data moves to the other nodes first. Then the node exits, and its data directory cannot be used again.</p>
    </${Confirmation}>`;
  }
  return html`<${Confirmation} title=${`Remove ${node.name} by force`} about=${about} name=${`force ${node.name}`} label="Remove by force" act=${act} onClose=${onClose}>
    <p>The node is down, so its data cannot be moved. It is removed immediately, and cannot rejoin with its data.</p>
    <${Notice} kind="warn"><strong>Data may be lost:</strong> the replica groups whose only replica is on this node, and the writes to available namespaces that no other node has received.</${Notice}>
  </${Confirmation}>`;
}

/** @param {{ node: ClusterNode }} props */
function Actions({ node }) {
  const [isAsking, ask] = useState(false);
  const [trouble, tell] = useState(/** @type {unknown} */ (null));
  /** @param {string} method */
  const drain = async (method) => {
    try {
      tell(null);
      await send(method, `${pathOf(node)}/drain`);
    } catch (error) {
      tell(error);
    }
  };
  // When this changes, the `key` below replaces the question with a new one.
  const isForced = node.state === "down";
  return html`<${Unlocked}>
    <p class="buttons">
      ${node.state === "draining" ? html`<button type="button" onClick=${() => drain("DELETE")}>End drain</button>` : html`<button type="button" onClick=${() => drain("POST")}>Drain</button>`}
      <button type="button" class="danger" onClick=${() => ask(true)}>Remove …</button>
    </p>
    <${Trouble} of=${trouble} />
    ${isAsking && html`<${Removal} key=${String(isForced)} node=${node} isForced=${isForced} onClose=${() => ask(false)} />`}
  </${Unlocked}>`;
}

/** @param {{ row: NodeRow, params: Params }} props */
function Node({ row, params }) {
  const { data: all } = useHistory(SERIES);
  const hour = all?.get(row.name) ?? all?.get("");
  const data = hour && recent(new Map([[row.name, hour]]), minutesOf(params));
  const past = data?.get(row.name);
  const { known, told } = row;
  /** @param {string} name @param {string} series */
  const line = (name, series) => ({ name, values: past?.series[series] ?? [] });
  const times = data ? timesOf(data) : [];
  const addresses = known ? [["Redis protocol", known.resp], ["Cluster clients", known.resp_cluster], ["Other nodes", known.peer]] : [];
  return html`<section>
    <h2>${row.name} <${State} kind=${row.kind}>${row.state}</${State}></h2>
    <${Trouble} of=${told.error} />
    ${known && html`<${Leaving} node=${known} />`}
    <dl class="facts">
      ${addresses.filter(([, address]) => address).map(([name, address]) => html`<div><dt>${name}</dt><dd><code>${address}</code></dd></div>`)}
      ${known?.http && html`<div><dt>HTTP</dt><dd>${row.isHere ? html`<code>${known.http}</code>` : html`<a href=${`${location.protocol}//${known.http}/console`}>${known.http}</a>`}</dd></div>`}
      ${known && html`<div><dt>Control plane</dt><dd>${known.votes ? "votes" : "does not vote"}</dd></div>`}
      ${known && html`<div><dt>Clock</dt><dd>${known.clock_ahead_ms === null ? "not known" : `${known.clock_ahead_ms} ms ahead`}</dd></div>`}
      <div><dt>Connections</dt><dd>${count(told.connections?.resp)} Redis, ${count(told.connections?.http)} HTTP</dd></div>
    </dl>
    ${known && html`<${Actions} node=${known} />`}
    ${row.isHere && html`<${Peers} />`}
    ${
      past &&
      html`<${TimeRange} page="nodes" params=${params} /><div class="charts">
        <${Chart} title="Commands per second" times=${times} format=${rate} lines=${[line("reads", "reads"), line("writes", "writes")]} />
        <${Chart} title="Latency of commands" times=${times} format=${micros} isLog=${true} lines=${[line("p50", "command_p50"), line("p99", "command_p99")]} />
        <${Chart} title="Traffic between nodes" note="per second" times=${times} format=${size} lines=${[line("received", "peer_bytes_in"), line("sent", "peer_bytes_out")]} />
        <${Chart} title="Memory" times=${times} format=${size} lines=${[line("resident", "memory_resident")]} />
        <${Chart} title="CPU" note="cores in use" times=${times} format=${(/** @type {number | null} */ value) => (value === null ? "–" : value.toFixed(2))} lines=${[line("cores", "cpu")]} />
        <${Chart} title="Free disk" times=${times} format=${size} lines=${[line("free", "disk_free")]} />
      </div>`
    }
    ${!told.error && html`<${Log} node=${row.isHere ? null : row.name} />`}
  </section>`;
}

/** @typedef {{ version: number, newest: number, finalizing: boolean }} Upgrade */

/** Shows the cluster version, which a standalone node has too, and whether an upgrade is unfinished. */
function ClusterVersion() {
  const { data, error } = useLive(/** @returns {Promise<Upgrade>} */ () => get("v1/cluster/upgrade"), 10, []);
  if (!data) return html`<${Trouble} of=${error} />`;
  const { version, newest, finalizing } = data;
  const pending = version < newest && html`. This node can run version ${newest}; see <code>kvorum cluster upgrade</code>.`;
  return html`<dl class="facts"><div><dt>Cluster version</dt><dd>${version}${finalizing ? ". The upgrade is being finalized." : pending}</dd></div></dl>`;
}

/** @param {{ status: Status, params: Params }} props */
export function Nodes({ status, params }) {
  const rows = nodesOf(status);
  const { data: behind } = useLive(lags, 5, []);
  const chosen = rows.find((row) => row.name === word(params, "node"));
  return html`<h1>Nodes</h1>
    <${ClusterVersion} />
    <${Table} name="Nodes" columns=${columns(behind)} rows=${rows} id=${(/** @type {NodeRow} */ row) => row.name} isChosen=${(/** @type {NodeRow} */ row) => row === chosen} />
    ${!status.cluster && html`<p class="dim">This node is standalone. To form a cluster, start it with <code>--peer</code> and the other nodes with <code>--join</code>.</p>`}
    ${chosen && html`<${Node} key=${chosen.name} row=${chosen} params=${params} />`}`;
}

// The activity page: slow commands, hot keys, clients and latencies.
import { get, send } from "./api.js";
import { keyOf } from "./bytes.js";
import { count, duration, micros, percentage, size, time } from "./format.js";
import { Latency } from "./latency.js";
import { useLive } from "./live.js";
import { Confirmation, Notice, Table, Tabs, Trouble, useChoice } from "./parts.js";
import { link, word } from "./route.js";
import { session } from "./session.js";
import { ALONE } from "./status.js";
import { Text } from "./text.js";
import { html } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {import("./route.js").Params} Params */
/** @typedef {{ node: string | null, error: string }} Silent */

/** Lists the nodes that did not respond. @param {{ of: Silent[] | undefined }} props */
const Missing = ({ of = [] }) => (of.length === 0 ? null : html`<${Notice} kind="warn">No data from ${of.map(({ node, error }) => `${node} (${error})`).join(", ")}.</${Notice}>`);

/**
 * @typedef {object} Slow
 * @property {string | null} node
 * @property {number} id
 * @property {number} time
 * @property {number} micros
 * @property {number} work_micros
 * @property {number} disk_micros
 * @property {number} commit_micros
 * @property {number} forward_micros
 * @property {Bytes[]} command
 * @property {string} client
 * @property {Bytes} name
 * @property {string} [trace]
 * @property {string} namespace
 * @property {number} pipeline
 */

/** The total duration of a command. Its parts can all be zero. @param {Slow} row */
const took = (row) => row.work_micros + row.disk_micros + row.commit_micros + row.forward_micros || row.micros;

/** A column for one part of the duration; empty if the command did not wait for it. @param {string} title @param {(row: Slow) => number} of @returns {import("./parts.js").Column<Slow>} */
const part = (title, of) => ({ title, end: true, cell: (row) => (of(row) > 0 ? micros(of(row)) : ""), by: of });

/** @type {import("./parts.js").Column<Slow>[]} */
const SLOW = [
  { title: "When", cell: (row) => time(row.time), by: (row) => row.time },
  { title: "Took", end: true, cell: (row) => micros(took(row)), by: took },
  part("Work", (row) => row.work_micros),
  part("Disk", (row) => row.disk_micros),
  part("Commit", (row) => row.commit_micros),
  part("Forwarding", (row) => row.forward_micros),
  { title: "Command", cell: (row) => html`<code>${row.command.map((part, at) => html`${at > 0 && " "}<${Text} of=${part} limit=${80} />`)}</code>${row.pipeline > 1 && html` <small>one of ${row.pipeline}</small>`}${row.trace && html` <small>trace <${Text} of=${row.trace} limit=${80} /></small>`}` },
  { title: "Namespace", cell: (row) => row.namespace, by: (row) => row.namespace },
  { title: "Client", cell: (row) => html`${row.client} ${row.name !== "" && html`<${Text} of=${row.name} limit=${40} />`}`, by: (row) => row.client },
  { title: "Node", cell: (row) => row.node ?? ALONE, by: (row) => row.node },
];

function SlowLog() {
  const { data, error } = useLive(() => get("v1/slowlog?limit=128&scope=cluster"), 5, []);
  return html`<${Trouble} of=${error} /><${Missing} of=${data?.silent} />
    ${data && html`<${Table} name="Slow commands" columns=${SLOW} rows=${data.entries} id=${(/** @type {Slow} */ row) => `${row.node} ${row.id}`} empty="No slow commands." />`}
    <p class="dim">Commands that took longer than <code>slowlog-log-slower-than</code>. On a standalone node, the wait for the commit does not count towards that threshold. Forwarding is the time spent on other nodes, including their disk reads and commits.</p>`;
}

/** @typedef {{ key?: Bytes, key_base64?: string, namespace: string, node: string | null, per_second: number, reads: number, writes: number, bytes: number, error: number }} Hot */

/** @param {number} all accesses of all rows @returns {import("./parts.js").Column<Hot>[]} */
const hot = (all) => [
  { title: "Key", cell: (row) => html`<a href=${link("keys", { ns: row.namespace, key: keyOf(row) })}><${Text} of=${keyOf(row)} /></a>` },
  { title: "Namespace", cell: (row) => row.namespace, by: (row) => row.namespace },
  { title: "Per second", end: true, cell: (row) => count(row.per_second), by: (row) => row.per_second },
  { title: "Share", end: true, cell: (row) => percentage((row.reads + row.writes) / all), by: (row) => row.reads + row.writes },
  { title: "Reads", end: true, cell: (row) => count(row.reads), by: (row) => row.reads },
  { title: "Writes", end: true, cell: (row) => count(row.writes), by: (row) => row.writes },
  { title: "Traffic", end: true, cell: (row) => size(row.bytes), by: (row) => row.bytes },
  { title: "Node", cell: (row) => row.node ?? ALONE, by: (row) => row.node },
];

function HotKeys() {
  const { data, error } = useLive(() => get("v1/hotkeys?limit=50&scope=cluster"), 5, []);
  /** @type {Hot[]} */
  const rows = data?.keys ?? [];
  const all = rows.reduce((sum, row) => sum + row.reads + row.writes, 0) || 1;
  return html`<${Trouble} of=${error} /><${Missing} of=${data?.silent} />
    ${data && html`<${Table} name="Hot keys" columns=${hot(all)} rows=${rows} id=${(/** @type {Hot} */ row) => `${row.node} ${row.namespace} ${row.key ?? row.key_base64}`} empty="No key was used in the last minute." />`}
    <p class="dim">Covers about the last minute. Shares are relative to the keys listed here.</p>`;
}

/**
 * @typedef {object} Client
 * @property {string | null} node
 * @property {number} id
 * @property {string} address
 * @property {Bytes} name
 * @property {Bytes} user
 * @property {string} namespace
 * @property {Bytes} library
 * @property {number} age_seconds
 * @property {number} idle_seconds
 * @property {string} command
 * @property {number} subscriptions
 * @property {number} memory
 */

/** @param {((row: Client) => void) | null} disconnect @returns {import("./parts.js").Column<Client>[]} */
const clients = (disconnect) => [
  { title: "Address", cell: (row) => row.address, by: (row) => row.address },
  { title: "Name", cell: (row) => (row.name === "" ? "" : html`<${Text} of=${row.name} limit=${80} />`), by: (row) => String(row.name) },
  { title: "User", cell: (row) => html`<${Text} of=${row.user} limit=${40} />`, by: (row) => String(row.user) },
  { title: "Namespace", cell: (row) => row.namespace, by: (row) => row.namespace },
  { title: "Last command", cell: (row) => row.command, by: (row) => row.command },
  { title: "Idle", end: true, cell: (row) => duration(row.idle_seconds), by: (row) => row.idle_seconds },
  { title: "Connected", end: true, cell: (row) => duration(row.age_seconds), by: (row) => row.age_seconds },
  { title: "Memory", end: true, cell: (row) => size(row.memory), by: (row) => row.memory },
  { title: "Library", cell: (row) => (row.library === "" ? "" : html`<${Text} of=${row.library} limit=${40} />`), by: (row) => String(row.library) },
  { title: "Node", cell: (row) => row.node ?? ALONE, by: (row) => row.node },
  ...(disconnect ? [{ title: "", cell: (/** @type {Client} */ row) => html`<button type="button" class="plain danger" aria-label=${`Disconnect ${row.address}`} onClick=${() => disconnect(row)}>disconnect …</button>` }] : []),
];

/** Ids begin again when a node restarts, so the address is a part of a client's identity. @param {Client} row */
const identity = (row) => `${row.node} ${row.id} ${row.address}`;

/** @param {{ client: Client, onClose: () => void, onChange: () => void }} props */
function Disconnect({ client, onClose, onChange }) {
  const act = async () => {
    await send("DELETE", `v1/clients/${client.id}${client.node === null ? "" : `?node=${encodeURIComponent(client.node)}`}`);
    onClose();
    onChange();
  };
  return html`<${Confirmation} title=${`Disconnect ${client.address}`} about=${[identity(client)]} label="Disconnect" act=${act} onClose=${onClose}>
    <p>This closes the connection ${client.name !== "" && html`<code><${Text} of=${client.name} limit=${80} /></code>`} of the user <code><${Text} of=${client.user} limit=${40} /></code> to ${client.node ?? ALONE}.</p>
  </${Confirmation}>`;
}

function Clients() {
  const { isUnlocked } = session.use();
  const { data, error, refresh } = useLive(() => get("v1/clients?limit=1000&scope=cluster"), 5, []);
  const { chosen, choose, dismiss } = useChoice(/** @type {Client[]} */ (data?.clients ?? []), identity);
  return html`<${Trouble} of=${error} /><${Missing} of=${data?.silent} />
    ${data && html`<p class="dim">${count(data.total)} clients${data.total > data.clients.length && `, ${data.clients.length} shown`}</p>
      <${Table} name="Clients" columns=${clients(isUnlocked ? choose : null)} rows=${data.clients} id=${identity} empty="No client is connected." />`}
    ${chosen && html`<${Disconnect} client=${chosen} onClose=${dismiss} onChange=${refresh} />`}`;
}

const VIEWS = new Map([
  ["slow", { name: "Slow commands", View: SlowLog }],
  ["hot", { name: "Hot keys", View: HotKeys }],
  ["clients", { name: "Clients", View: Clients }],
  ["latency", { name: "Latency", View: Latency }],
]);

/** @param {{ params: Params }} props */
export function Activity({ params }) {
  const wanted = word(params, "view", "slow");
  const { View } = VIEWS.get(wanted) ?? { View: SlowLog };
  return html`<h1 class="unseen">Activity</h1>
    <${Tabs} label="Activity" tabs=${[...VIEWS].map(([view, { name }]) => ({ name, to: link("activity", { ...params, view }), isHere: view === wanted }))} />
    <${View} key=${wanted} />`;
}

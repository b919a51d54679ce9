// Reads this node's `/metrics`, and shows the latency of each command.
import { request } from "./api.js";
import { count, micros } from "./format.js";
import { useLive } from "./live.js";
import { Table, Trouble } from "./parts.js";
import { html } from "./vendor/htm/standalone.module.js";

const METRIC = "kvorum_command_duration_seconds";
const LABEL = /(\w+)="((?:[^"\\]|\\.)*)"/g;

/** @typedef {{ name: string, labels: Map<string, string>, value: number }} Measure */
/** @typedef {{ command: string, calls: number, seconds: number, buckets: [number, number][] }} Row */

/** Returns this node's metrics whose names start with `beginning`.
 * @param {string} beginning
 * @returns {Promise<Measure[]>}
 */
export async function measures(beginning) {
  const text = await (await request("metrics")).text();
  return text.split("\n").filter((line) => line.startsWith(beginning)).map((line) => {
    const end = line.lastIndexOf("}");
    const labels = new Map(Array.from(line.slice(0, end).matchAll(LABEL), ([, name = "", value = ""]) => [name, value.replace(/\\(.)/g, "$1")]));
    return { name: line.slice(0, line.search(/[{ ]/)), labels, value: Number(line.slice(end + 1).trim().split(" ")[0]) };
  });
}

/** @returns {Promise<Row[]>} */
async function load() {
  /** @type {Map<string, Row>} */
  const rows = new Map();
  for (const { name, labels, value } of await measures(METRIC)) {
    const command = labels.get("command") ?? "";
    const row = rows.get(command) ?? { command, calls: 0, seconds: 0, buckets: [] };
    rows.set(command, row);
    const bound = labels.get("le");
    if (name === `${METRIC}_count`) row.calls = value;
    else if (name === `${METRIC}_sum`) row.seconds = value;
    else if (bound) row.buckets.push([bound === "+Inf" ? Number.POSITIVE_INFINITY : Number(bound), value]);
  }
  return [...rows.values()].filter((row) => row.calls > 0);
}

/** Returns the upper bound of the given percentile, in microseconds. @param {Row} row @param {number} part */
function percentile(row, part) {
  const found = row.buckets.find(([, calls]) => calls >= row.calls * part);
  return found && Number.isFinite(found[0]) ? found[0] * 1e6 : null;
}

/** @param {number | null} value */
const atMost = (value) => (value === null ? "–" : `≤ ${micros(value)}`);

/** @type {import("./parts.js").Column<Row>[]} */
const COLUMNS = [
  { title: "Command", cell: (row) => row.command, by: (row) => row.command },
  { title: "Calls", end: true, cell: (row) => count(row.calls), by: (row) => row.calls },
  { title: "Mean", end: true, cell: (row) => micros((row.seconds / row.calls) * 1e6), by: (row) => row.seconds / row.calls },
  ...[["p50", 0.5], ["p99", 0.99], ["p99.9", 0.999]].map(([title, part]) => ({
    title: String(title),
    end: true,
    cell: (/** @type {Row} */ row) => atMost(percentile(row, Number(part))),
    by: (/** @type {Row} */ row) => percentile(row, Number(part)),
  })),
  { title: "Total", end: true, cell: (row) => micros(row.seconds * 1e6), by: (row) => row.seconds },
];

export function Latency() {
  const { data, error } = useLive(load, 5, []);
  return html`<${Trouble} of=${error} />
    ${data && html`<${Table} name="Latency of commands" columns=${COLUMNS} rows=${data} id=${(/** @type {Row} */ row) => row.command} empty="No commands yet." />`}
    <p class="dim">Redis protocol commands on this node since it started, including the wait for their commit.</p>`;
}

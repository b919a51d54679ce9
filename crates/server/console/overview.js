// The overview page: problems, current load, and charts of the last hour.
import { Chart, minutesOf, TimeRange } from "./chart.js";
import { duration, isMissing, micros, percentage, rate, size, time } from "./format.js";
import { recent, timesOf, together, useHistory } from "./history.js";
import { Operations } from "./operations.js";
import { Notice, State, Table } from "./parts.js";
import { link } from "./route.js";
import { highest, nodesOf, sum } from "./status.js";
import { html } from "./vendor/htm/standalone.module.js";
import { isEmpty, Welcome } from "./welcome.js";

/** @typedef {import("./status.js").Status} Status */
/** @typedef {import("./status.js").NodeRow} NodeRow */
/** @typedef {import("./route.js").Params} Params */

const SERIES = ["reads", "writes", "command_p50", "command_p99", "command_p999", "commit_p99", "log_sync_p99", "disk_read_p99"];

/** @param {{ status: Status }} props */
function Problems({ status }) {
  const problems = status.problems ?? [];
  if (problems.length === 0) return html`<p class="well"><${State} kind="good">All is well.</${State}></p>`;
  return html`<ul class="problems">${problems.map(
    (problem) => html`<li key=${`${problem.code} ${problem.node}`} class=${problem.severity}>
      <p><strong>${problem.severity}</strong> ${problem.node && !problem.text.includes(problem.node) && html`<a href=${link("nodes", { node: problem.node })}>${problem.node}</a>`} ${problem.text}</p>
      <p>${problem.remedy}</p>
      <p class="dim">since ${time(problem.since)}, for ${duration((status.time - problem.since) / 1000)}</p>
    </li>`,
  )}</ul>`;
}

/** @param {import("./format.js").Figure} value */
const perSecond = (value) => (isMissing(value) ? "–" : `${rate(value)} /s`);

/** @param {{ name: string, value: string, note: unknown }} props */
const Tile = ({ name, value, note }) => html`<div class="tile"><h2>${name}</h2><p class="figure">${value}</p><p class="dim">${note}</p></div>`;

/** @param {{ rows: NodeRow[] }} props */
function Tiles({ rows }) {
  const p99 = highest(rows, (told) => told.latencies?.command?.p99);
  const used = highest(rows, ({ memory }) => (memory?.budget && !isMissing(memory.resident) ? Number(memory.resident) / memory.budget : null));
  const full = highest(rows, ({ disk }) => (isMissing(disk?.free) ? null : -Number(disk?.free)));
  /** @param {ReturnType<typeof highest>} found @param {string} word */
  const of = (found, word) => (rows.length > 1 && found ? `${word}: ${found.row.name}` : "");
  return html`<div class="tiles">
    <${Tile} name="Commands" value=${perSecond(sum(rows.map(({ told }) => told.rates?.commands)))} note=${`errors ${perSecond(sum(rows.map(({ told }) => told.rates?.errors)))}`} />
    <${Tile} name="Latency, p99" value=${p99 ? `≤ ${micros(p99.value)}` : "–"} note=${p99 ? of(p99, "highest") : "no command in the last 5 s"} />
    <${Tile} name="Memory" value=${percentage(used?.value)} note=${used ? `${size(used.row.told.memory?.resident)} of ${size(used.row.told.memory?.budget)} ${rows.length > 1 ? `· ${of(used, "highest")}` : ""}` : ""} />
    <${Tile} name="Free disk" value=${full ? size(-full.value) : "–"} note=${of(full, "lowest")} />
  </div>`;
}

/** @param {{ params: Params }} props */
function Charts({ params }) {
  const { data: hour, error } = useHistory(SERIES);
  const data = hour && recent(hour, minutesOf(params));
  if (error && !data) return html`<${Notice}>The last hour cannot be shown: ${error instanceof Error ? error.message : ""}</${Notice}>`;
  if (!data) return null;
  const times = timesOf(data);
  /** @param {string} name @param {string} series @param {"sum" | "max"} how */
  const line = (name, series, how) => ({ name, values: together(data, series, how) });
  const worst = data.size > 1 ? "highest of all nodes" : undefined;
  return html`<${TimeRange} page="overview" params=${params} /><div class="charts">
    <${Chart} title="Commands per second" times=${times} format=${rate} lines=${[line("reads", "reads", "sum"), line("writes", "writes", "sum")]} />
    <${Chart} title="Latency of commands" note=${worst} times=${times} format=${micros} isLog=${true}
      lines=${[line("p50", "command_p50", "max"), line("p99", "command_p99", "max"), line("p99.9", "command_p999", "max")]} />
    <${Chart} title="Commit and disk, p99" note=${worst} times=${times} format=${micros} isLog=${true}
      lines=${[line("commit", "commit_p99", "max"), line("log sync", "log_sync_p99", "max"), line("disk read", "disk_read_p99", "max")]} />
  </div>`;
}

/** @type {import("./parts.js").Column<NodeRow>[]} */
const COLUMNS = [
  { title: "Node", cell: (row) => html`<a href=${link("nodes", { node: row.name })}>${row.name}</a>`, by: (row) => row.name },
  { title: "State", cell: (row) => html`<${State} kind=${row.kind}>${row.state}</${State}> ${row.told.error && html`<span class="dim">${row.told.error}</span>`}`, by: (row) => row.state },
  { title: "Reads/s", end: true, cell: (row) => rate(row.told.rates?.reads), by: (row) => row.told.rates?.reads },
  { title: "Writes/s", end: true, cell: (row) => rate(row.told.rates?.writes), by: (row) => row.told.rates?.writes },
  { title: "p99", end: true, cell: (row) => micros(row.told.latencies?.command?.p99), by: (row) => row.told.latencies?.command?.p99 },
  { title: "Memory", end: true, cell: (row) => size(row.told.memory?.resident), by: (row) => row.told.memory?.resident },
  { title: "Free disk", end: true, cell: (row) => size(row.told.disk?.free), by: (row) => row.told.disk?.free },
];

/** @param {{ status: Status, params: Params }} props */
export function Overview({ status, params }) {
  const rows = nodesOf(status);
  return html`<h1 class="unseen">Overview</h1>
    <${Problems} status=${status} />
    ${isEmpty(status) && html`<${Welcome} port=${status.resp_port} />`}
    <${Tiles} rows=${rows} />
    <${Charts} params=${params} />
    <h2>Nodes</h2>
    <${Table} name="Nodes" columns=${COLUMNS} rows=${rows} id=${(/** @type {NodeRow} */ row) => row.name} />
    <${Operations} nodes=${rows} />`;
}

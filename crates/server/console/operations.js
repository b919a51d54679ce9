// The long operations of all nodes, with their progress.
import { send } from "./api.js";
import { count, size } from "./format.js";
import { Confirmation, Table, useChoice } from "./parts.js";
import { session } from "./session.js";
import { ALONE } from "./status.js";
import { html } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./status.js").Operation & { node: string | null }} Row */

/** @param {Row} row */
function progress({ done, total, unit }) {
  if (total === 0) return "starting";
  return unit === "bytes" ? `${size(done)} of ${size(total)}` : `${count(done)} of ${count(total)} ${unit}`;
}

/** @param {Row} row */
const identity = (row) => JSON.stringify([row.node, row.kind, row.id, row.subject]);

/** @param {{ row: Row, onClose: () => void }} props */
function Cancellation({ row, onClose }) {
  const act = async () => {
    const node = row.node === null ? "" : `&node=${encodeURIComponent(row.node)}`;
    await send("DELETE", `v1/operations/${row.kind}?id=${encodeURIComponent(row.id ?? "")}${node}`);
    onClose();
  };
  return html`<${Confirmation} title=${`Stop the ${row.kind}`} about=${[identity(row)]} label="Stop" act=${act} onClose=${onClose}>
    <p>This cancels the ${row.kind} <code>${row.subject}</code> on ${row.node ?? ALONE}. Other operations continue.</p>
  </${Confirmation}>`;
}

/** @param {{ nodes: import("./status.js").NodeRow[] }} props */
export function Operations({ nodes }) {
  const { isUnlocked } = session.use();
  const rows = nodes.flatMap(({ told }) => (told.operations ?? []).map((operation) => ({ ...operation, node: told.node })));
  const { chosen, choose, dismiss } = useChoice(rows, identity);
  if (rows.length === 0) return null;
  /** @type {import("./parts.js").Column<Row>[]} */
  const columns = [
    { title: "Operation", cell: (row) => row.kind },
    { title: "Node", cell: (row) => row.node ?? "–" },
    { title: "Subject", cell: (row) => row.subject },
    { title: "Progress", end: true, cell: progress },
  ];
  // A node of an earlier release lists no ids, and cannot cancel a single operation.
  if (isUnlocked) columns.push({ title: "Action", cell: (row) => row.id && html`<button type="button" onClick=${() => choose(row)}>Stop …</button>` });
  return html`<h2>Operations</h2>
    <${Table} name="Operations" columns=${columns} rows=${rows} id=${identity} />
    ${chosen && html`<${Cancellation} row=${chosen} onClose=${dismiss} />`}`;
}

// The long operations of all nodes, with their progress.
import { send } from "./api.js";
import { count, size } from "./format.js";
import { Table, Trouble } from "./parts.js";
import { session } from "./session.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./status.js").Operation & { node: string | null, id: string }} Row */

/** @param {Row} row */
function progress({ done, total, unit }) {
  if (total === 0) return "starting";
  return unit === "bytes" ? `${size(done)} of ${size(total)}` : `${count(done)} of ${count(total)} ${unit}`;
}

/** @param {{ nodes: import("./status.js").NodeRow[] }} props */
export function Operations({ nodes }) {
  const { isUnlocked } = session.use();
  const [trouble, tell] = useState(/** @type {unknown} */ (null));
  const rows = nodes.flatMap(({ told }) => (told.operations ?? []).map((operation, at) => ({ ...operation, node: told.node, id: `${told.node} ${at}` })));
  if (rows.length === 0) return null;
  /** @param {Row} row */
  const cancel = ({ kind, node }) => send("DELETE", `v1/operations/${kind}${node === null ? "" : `?node=${encodeURIComponent(node)}`}`).then(() => tell(null), tell);
  /** @type {import("./parts.js").Column<Row>[]} */
  const columns = [
    { title: "Operation", cell: (row) => row.kind },
    { title: "Node", cell: (row) => row.node ?? "–" },
    { title: "Subject", cell: (row) => row.subject },
    { title: "Progress", end: true, cell: progress },
  ];
  if (isUnlocked) columns.push({ title: "Action", cell: (row) => html`<button type="button" onClick=${() => cancel(row)}>Cancel</button>` });
  return html`<h2>Operations</h2><${Trouble} of=${trouble} />
    <${Table} name="Operations" columns=${columns} rows=${rows} id=${(/** @type {Row} */ row) => row.id} />`;
}

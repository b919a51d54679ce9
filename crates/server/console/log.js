// The last lines of a node's log.
import { get } from "./api.js";
import { time } from "./format.js";
import { useLive } from "./live.js";
import { State, Table, Trouble } from "./parts.js";
import { Text } from "./text.js";
import { html } from "./vendor/htm/standalone.module.js";

/** @typedef {{ time: number, level: "error" | "warn" | "info", event: string, text: string }} Line */

const LINES = 50;
/** Longer lines are truncated. */
const SHOWN = 600;

const KINDS = { error: /** @type {const} */ ("bad"), warn: /** @type {const} */ ("warn"), info: /** @type {const} */ ("idle") };

/** @type {import("./parts.js").Column<Line>[]} */
const COLUMNS = [
  { title: "When", cell: (line) => time(line.time) },
  { title: "Level", cell: (line) => html`<${State} kind=${KINDS[line.level]}>${line.level}</${State}>` },
  { title: "Message", cell: (line) => html`<${Text} of=${line.text} limit=${SHOWN} />` },
];

/** @param {{ node: string | null }} props `node`: null for the node that serves this page */
export function Log({ node }) {
  const { data, error } = useLive(() => get(`v1/log?limit=${LINES}${node === null ? "" : `&node=${encodeURIComponent(node)}`}`), 5, [node]);
  /** @type {Line[]} */
  const lines = data?.lines ?? [];
  return html`<h3>Log</h3><${Trouble} of=${error} />
    ${data && html`<${Table} name="Log" columns=${COLUMNS} rows=${lines} id=${(/** @type {Line} */ line) => `${line.time} ${line.text}`} empty="Nothing was logged since the start." />`}`;
}

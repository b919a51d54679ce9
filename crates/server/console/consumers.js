// The consumer groups of a stream, with their consumers and pending entries.
import { idOf, isSame } from "./bytes.js";
import { actionColumn } from "./change.js";
import { query } from "./data.js";
import { count, duration } from "./format.js";
import { PAGE_ROWS, usePages } from "./paging.js";
import { Table } from "./parts.js";
import { Text } from "./text.js";
import { pairs } from "./types.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {{ namespace: string, found: import("./data.js").Found, propose: ((change: import("./change.js").Proposal) => void) | null }} Props */
/** @typedef {import("./parts.js").Column<any>[]} Columns */

/** Loads the rows of `XINFO`. @param {string} namespace @param {import("./api.js").Command} words @param {string | undefined} cursor @returns {Promise<import("./paging.js").Page<any>>} */
const info = async (namespace, words, cursor) => ({ rows: (await query(namespace, ["XINFO", ...words], cursor)).map((/** @type {any[]} */ row) => Object.fromEntries(pairs(row))), next: null });

/** @param {string} title */
const number = (title) => ({ title, end: true, cell: (/** @type {any} */ row) => count(row[title]) });
const IDLE = { title: "idle", end: true, cell: (/** @type {any} */ row) => duration(row.idle / 1000) };
const CONSUMER = { title: "consumer", cell: (/** @type {any} */ row) => html`<${Text} of=${row.name} />` };

/** Describes the deletion of a group or consumer. @param {any} row */
const deletion = (row) => ({ title: "Delete permanently", isDeletion: true, content: html`<p><${Text} of=${row.name} /> and its list of pending entries (${row.pending}) are deleted.</p>` });

/** @param {Props & { group: import("./bytes.js").Bytes }} props */
function Group({ namespace, found, propose, group }) {
  const { key, version } = found;
  const consumers = usePages(() => info(namespace, ["CONSUMERS", key, group], found.cursor), [], found);
  const pending = usePages(async (from) => {
    /** @type {any[]} */
    const rows = await query(namespace, ["XPENDING", key, group, from ?? "-", "+", PAGE_ROWS], found.cursor);
    return { rows: rows.map(([id, name, idle, deliveries]) => ({ id, name, idle, deliveries })), next: rows.length < PAGE_ROWS ? null : `(${rows.at(-1)[0]}` };
  }, [], found);
  /** @type {Columns} */
  const ofConsumers = actionColumn(propose, (row) => ({ delete: { ...deletion(row), version, commands: () => [["XGROUP", "DELCONSUMER", key, group, row.name]] } }));
  /** @type {Columns} */
  const ofPending = actionColumn(propose, ({ id }) => ({
    ack: { title: `Acknowledge ${id}`, version, commands: () => [["XACK", key, group, id]] },
    claim: { title: `Claim ${id}`, version, inputs: [{ name: "Consumer" }], commands: ([name]) => [["XCLAIM", key, group, name, 0, id, "JUSTID"]] },
  }));
  return html`<h3>Consumers of <${Text} of=${group} /></h3>
    <${Table} name="Consumers" columns=${[CONSUMER, number("pending"), IDLE, ...ofConsumers]} rows=${consumers.rows} empty=${consumers.emptyText("None.")} />${consumers.footer}
    <h3>Pending entries</h3>
    <${Table} name="Pending entries" columns=${[{ title: "id", cell: (/** @type {any} */ row) => row.id }, CONSUMER, number("deliveries"), IDLE, ...ofPending]} rows=${pending.rows} empty=${pending.emptyText("None.")} />${pending.footer}`;
}

/** @param {Props} props */
export function ConsumerGroups(props) {
  const { namespace, found, propose } = props;
  const { key, version } = found;
  const groups = usePages(() => info(namespace, ["GROUPS", key], found.cursor), [], found);
  const [name, choose] = useState(null);
  const chosen = groups.rows.find((row) => isSame(row.name, name)) ?? groups.rows[0];
  const lastId = "Last delivered id (0: start, $: end)";
  /** @type {Columns} */
  const columns = [
    { title: "group", cell: (row) => html`<button type="button" class="plain" onClick=${() => choose(row.name)}><${Text} of=${row.name} /></button>` },
    { title: "last delivered", cell: (row) => row["last-delivered-id"] },
    ...["pending", "lag"].map(number),
    ...actionColumn(propose, (/** @type {any} */ row) => ({
      edit: { title: "Edit group", version, inputs: [{ name: lastId, line: row["last-delivered-id"] }], commands: ([id]) => [["XGROUP", "SETID", key, row.name, id]] },
      delete: { ...deletion(row), version, commands: () => [["XGROUP", "DESTROY", key, row.name]] },
    })),
  ];
  const add = () => propose?.({ title: "New group", version, inputs: [{ name: "Name" }, { name: lastId, line: "$" }], commands: (values) => [["XGROUP", "CREATE", key, ...values]] });
  return html`<${Table} name="Consumer groups" columns=${columns} rows=${groups.rows} isChosen=${(/** @type {any} */ row) => row === chosen} empty=${groups.emptyText("No consumer groups.")} />${groups.footer}
    ${propose && html`<p><button type="button" onClick=${add}>New group …</button></p>`}
    ${chosen && html`<${Group} key=${idOf(chosen.name)} ...${props} group=${chosen.name} />`}`;
}

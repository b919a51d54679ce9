// The namespaces that have a standby or are one.

import { duration } from "./format.js";
import { State, Table } from "./parts.js";
import { Text } from "./text.js";
import { html } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./status.js").Link} Link */

/** @param {Link} link */
const kindOf = ({ role, error }) => (role === "superseded" ? "bad" : error || !["primary", "standby"].includes(role) ? "warn" : "good");

/** @type {import("./parts.js").Column<Link>[]} */
const COLUMNS = [
  { title: "Namespace", cell: (row) => row.namespace },
  { title: "Role", cell: (row) => html`<${State} kind=${kindOf(row)}>${row.role}</${State}>` },
  { title: "Lag", end: true, cell: ({ lag_seconds: lag }) => (typeof lag === "number" && lag < 60 ? `${lag.toFixed(1)} s` : duration(lag)) },
  { title: "Source", cell: (row) => html`<${Text} of=${row.source} />` },
  { title: "Standbys", cell: (row) => html`<${Text} of=${row.standbys.join(" ") || null} />` },
  { title: "Error", cell: (row) => html`<${Text} of=${row.error} />` },
];

/** @param {{ links: Link[] | undefined }} props */
export const Standbys = ({ links }) => (links?.length ? html`<section><h2>Standbys</h2><${Table} name="Standbys" columns=${COLUMNS} rows=${links} /></section>` : null);

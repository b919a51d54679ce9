// Shows which prefixes, types and keys of a namespace take the space.
import { isSame } from "./bytes.js";
import { count as number, percentage, size } from "./format.js";
import { Table, Trouble } from "./parts.js";
import { link, word } from "./route.js";
import { bySize, Count, counting, pause, resume } from "./space-count.js";
import { Text } from "./text.js";
import { html } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./space-count.js").Total} Total */
/** @typedef {import("./route.js").Params} Params */

const PREFIXES_SHOWN = 20;

/** A bar chart of totals.
 * @param {{ title: string, heading: string, rows: Total[], whole: Total, label: (row: Total) => unknown }} props
 */
function Bars({ title, heading, rows, whole, label }) {
  const longest = Math.max(1, ...rows.map((row) => row.bytes));
  /** @type {import("./parts.js").Column<Total>[]} */
  const columns = [
    { title: heading, cell: label },
    ...(heading === "Key" ? [] : [{ title: "Keys", end: true, cell: (/** @type {Total} */ row) => number(row.keys) }]),
    { title: "Size", end: true, cell: (row) => size(row.bytes) },
    { title: "Share", end: true, cell: (row) => percentage(row.bytes / whole.bytes) },
    { title: "", cell: (row) => html`<div class="bar" style=${{ width: `${(row.bytes / longest) * 100}%` }}></div>` },
  ];

  return html`<section class="bars"><h2>${title}</h2><${Table} name=${title} columns=${columns} rows=${rows} /></section>`;
}

/** @param {{ count: Count, params: Params }} props */
function Results({ count, params }) {
  const prefixes = bySize(count.prefixes.values());
  const rest = { ...count.others };
  for (const total of prefixes.splice(PREFIXES_SHOWN)) {
    rest.keys += total.keys;
    rest.bytes += total.bytes;
  }
  if (rest.keys > 0) prefixes.push(rest);

  /** @param {Total} row @param {string} address */
  const anchor = (row, address) => html`<a href=${address}><${Text} of=${row.name} /></a>`;
  /** @param {Total} row */
  const prefix = (row) => (row === rest ? html`<span class="dim">all other keys</span>` : anchor(row, link("space", { ...params, prefix: row.name })));
  /** @param {Total} row */
  const key = (row) => anchor(row, link("keys", { ...params, key: row.name }));

  return html`<${Bars} title="Largest prefixes" heading="Prefix" rows=${prefixes} whole=${count.all} label=${prefix} />
    <${Bars} title="Types" heading="Type" rows=${bySize(count.types.values())} whole=${count.all} label=${(/** @type {Total} */ row) => row.name} />
    <${Bars} title="Largest keys" heading="Key" rows=${count.largest} whole=${count.all} label=${key} />`;
}

/** @param {{ count: Count, isRunning: boolean }} props */
function Progress({ count, isRunning }) {
  const counted = `${number(count.all.keys)} keys take ${size(count.all.bytes)}`;
  if (count.cursor === null) return html`<p role="status">All ${counted}.</p>`;
  if (isRunning) return html`<p>The first ${counted} …</p>`;

  return html`<p role="status" class="notice warn">The first ${counted}. The keys after <${Text} of=${count.lastKey} /> are not counted yet.</p>`;
}

/** @param {{ params: Params }} props */
export function Space({ params }) {
  const scope = { namespace: word(params, "ns", "0"), prefix: params.prefix ?? "", delimiter: word(params, "delimiter").trim() || ":" };
  const state = counting.use();
  const former = state.count?.scope;
  const isHere = former?.namespace === scope.namespace && former.delimiter === scope.delimiter && isSame(former.prefix, scope.prefix);
  const count = isHere ? state.count : null;
  const isRunning = isHere && state.run !== null && count?.cursor !== null;

  const whole = link("space", { ...params, prefix: null });
  return html`<h1>Space</h1>
    <p>Namespace <code>${scope.namespace}</code>${scope.prefix !== "" && html`, prefix <code><${Text} of=${scope.prefix} /></code> · <a href=${whole}>whole namespace</a>`}</p>
    <p class="dim">Sizes are those of the current keys and values before compression, without replicas and history.</p>
    <p class="buttons">
      ${isRunning && html`<button type="button" onClick=${pause}>Pause</button>`}
      ${!isRunning && count && count.cursor !== null && html`<button type="button" class="main" onClick=${() => resume(count)}>Continue</button>`}
      ${!isRunning && html`<button type="button" class=${count ? "" : "main"} onClick=${() => resume(new Count(scope))}>${count ? "Count again" : "Count"}</button>`}
    </p>
    ${count && html`<${Trouble} of=${state.error} /><${Progress} count=${count} isRunning=${isRunning} />`}
    ${count && count.all.keys > 0 && html`<${Results} count=${count} params=${params} />`}`;
}

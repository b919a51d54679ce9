// The replica groups of a namespace and the planner's decisions as tables, and its shards as a grid. Each cell
// of the grid shows its state by a symbol as well as a colour.
import { time } from "./format.js";
import { State, Table } from "./parts.js";
import { link, replace } from "./route.js";
import { stateOf } from "./status.js";
import { html } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./status.js").Shard} Shard */
/** @typedef {import("./status.js").Group} Group */
/** @typedef {import("./status.js").Decision} Decision */

const STEPS = new Map([["ArrowRight", 1], ["ArrowLeft", -1]]);

/** @param {Group} group */
function stateOfGroup({ sealed, led }) {
  if (sealed) return html`<${State} kind="warn">splitting or merging</${State}>`;
  return led ? html`<${State} kind="good">serving</${State}>` : html`<${State} kind="bad">no leader</${State}>`;
}

/** @type {import("./parts.js").Column<Group>[]} */
const GROUPS = [
  { title: "Group", cell: (group) => group.name, by: (group) => group.first },
  { title: "Shards", cell: ({ first, shards }) => (shards === 1 ? String(first) : `${first} to ${first + shards - 1}`) },
  { title: "Leader", cell: (group) => group.leader ?? "none", by: (group) => group.leader },
  { title: "Members", cell: (group) => group.members.join(", ") },
  { title: "State", cell: stateOfGroup },
];

/** @param {{ groups: Group[] }} props */
export const Groups = ({ groups }) => html`<h3>Replica groups <small>${groups.length}</small></h3>
  <${Table} name="Replica groups" columns=${GROUPS} rows=${groups} id=${(/** @type {Group} */ group) => group.name} />`;

/** @type {import("./parts.js").Column<Decision>[]} */
const DECISIONS = [
  { title: "Decided", cell: (decision) => time(decision.time) },
  { title: "Group", cell: (decision) => decision.group },
  { title: "Action", cell: ({ action, to }) => (to ? `move leader to ${to}` : action) },
  { title: "State", cell: (decision) => decision.state },
  { title: "Reason", cell: ({ reason, detail }) => `${reason}: ${detail}` },
];

/** @param {{ decisions: Decision[] }} props */
export const Decisions = ({ decisions }) => html`<h3>Automatic changes</h3>
  <${Table} name="Automatic changes" columns=${DECISIONS} rows=${decisions} id=${(/** @type {Decision} */ one) => `${one.time} ${one.group}`} />`;

/** @param {{ shard: Shard }} props */
function One({ shard }) {
  const { word, kind } = stateOf(shard);
  const { here } = shard;
  return html`<dl class="facts">
    <div><dt>Shard</dt><dd>${shard.place} <${State} kind=${kind}>${word}</${State}></dd></div>
    <div><dt>Group</dt><dd>${shard.group}</dd></div>
    <div><dt>Leader</dt><dd>${shard.leader ?? "none"}, epoch ${shard.epoch}</dd></div>
    <div><dt>Replicas</dt><dd>${shard.replicas} of ${shard.wanted}: ${shard.members.join(", ")}${shard.learners.length > 0 && `; catching up: ${shard.learners.join(", ")}`}</dd></div>
    ${here && html`<div><dt>On this node</dt><dd>${here.role}, committed to ${here.committed}, applied to ${here.checkpoint}, ${here.tail} behind${here.readable ? "" : ", not readable yet"}</dd></div>`}
  </dl>`;
}

/** @param {{ shards: Shard[], chosen: string, name: string }} props */
export function Shards({ shards, chosen, name }) {
  const at = shards.findIndex((shard) => String(shard.place) === chosen);
  /** @param {KeyboardEvent} event */
  const move = (event) => {
    const cells = [.../** @type {HTMLElement} */ (event.currentTarget).querySelectorAll("a")];
    const next = cells[cells.indexOf(/** @type {HTMLAnchorElement} */ (event.target)) + (STEPS.get(event.key) ?? 0)];
    if (!STEPS.has(event.key) || !next) return;
    event.preventDefault();
    next.focus();
  };
  /** @type {Map<string, number>} */
  const numbers = new Map();
  for (const shard of shards) numbers.set(stateOf(shard).word, (numbers.get(stateOf(shard).word) ?? 0) + 1);
  return html`<h3>Shards <small>${[...numbers].map(([word, number]) => `${number} ${word}`).join(", ")}</small></h3>
    <div class="shards" role="group" aria-label="Shards; use the arrow keys to move between them" onKeyDown=${move}>${shards.map((shard, place) => {
      const { word, sign, kind } = stateOf(shard);
      const to = link("namespaces", { ns: name, shard: String(shard.place) });
      /** @param {MouseEvent} event */
      const choose = (event) => {
        event.preventDefault();
        replace(to);
      };
      return html`<a key=${shard.place} href=${to} class=${kind} title=${`${shard.place}: ${word}, led by ${shard.leader ?? "none"}`} aria-label=${`Shard ${shard.place}: ${word}`}
        aria-current=${place === at ? "true" : undefined} tabindex=${place === Math.max(at, 0) ? 0 : -1} onClick=${choose}>${sign || shard.place}</a>`;
    })}</div>
    ${shards[at] && html`<${One} shard=${shards[at]} />`}`;
}

// The namespaces with their settings, replica groups and shards.
import { get, send } from "./api.js";
import { count, duration, percentage, rate, size } from "./format.js";
import { useLive } from "./live.js";
import { bytesOf, lossOf } from "./losses.js";
import { Confirmation, Dialog, Form, Table, Trouble } from "./parts.js";
import { go, link, word } from "./route.js";
import { session } from "./session.js";
import { Decisions, Groups, Shards } from "./shards.js";
import { Standbys } from "./standbys.js";
import { nodesOf, sum } from "./status.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./status.js").Status} Status */
/** @typedef {import("./route.js").Params} Params */
/** @typedef {{ name: string, mode: string, shards: number } & Record<string, string | number>} Namespace */
/** @typedef {{ keys: number | null, bytes: number | null, rate: number | null }} Use */

/** The changeable settings, with their descriptions and, for enumerations, their values. */
const SETTINGS = new Map(
  /** @type {[string, { note: string, words?: string[] }][]} */ ([
    ["replication", { note: "replicas of each key: 1 to 7, or default" }],
    ["groups", { note: "replica groups, each with one leader: 1 to the number of shards, or auto" }],
    ["pipelines", { note: "whether a pipeline takes effect in order across groups", words: ["ordered", "unordered"] }],
    ["leader-zone", { note: "the zone in which the leaders run, or any" }],
    ["expiry", { note: "held during a migration, so that nothing expires", words: ["active", "held", "import"] }],
    ["durability", { note: "what an acknowledged write survives", words: ["default", "synced", "written", "buffered"] }],
    ["history", { note: "how long overwritten versions are kept: 0, 90s, 15m, 36h, 10d. A shorter time discards the older ones" }],
    ["history-size", { note: "the size beyond which the oldest history is discarded: 500MiB, 50GiB, or off" }],
    ["read", { note: "which replicas serve reads", words: ["leader", "follower", "stale"] }],
    ["events", { note: "keyspace events, as the flags of notify-keyspace-events, or off" }],
    ["max-size", { note: "the size limit of one copy of the data: 500MiB, 50GiB, or off" }],
    ["eviction", { note: "which keys are deleted to stay below max-size", words: ["noeviction", "allkeys-lru", "volatile-lru"] }],
    ["grace", { note: "how long tombstones are kept" }],
    ["conflicts", { note: "what happens to the losing one of two concurrent writes", words: ["newest", "keep"] }],
  ]),
);

const STRONG_DEFAULTS = { groups: "auto", pipelines: "ordered", "leader-zone": "any", "history-size": "off", eviction: "noeviction" };

/** Returns all namespaces. The server omits the defaults of some settings. @returns {Promise<Namespace[]>} */
async function namespaces() {
  /** @type {Namespace[]} */
  const all = (await get("v1/ns")).namespaces;
  return all.map((one) => ({ "max-size": "off", ...(one.mode === "strong" && STRONG_DEFAULTS), ...one }));
}

/** Returns a namespace's usage, summed over all nodes. @param {Status} status @param {string} name @returns {Use} */
function useOf(status, name) {
  const parts = nodesOf(status).flatMap(({ told }) => told.namespaces?.filter((one) => one.name === name) ?? []);
  return { keys: sum(parts.map((one) => one.keys)), bytes: sum(parts.map((one) => one.bytes)), rate: sum(parts.flatMap((one) => [one.reads, one.writes])) };
}

/** Returns whether a namespace is empty and exists on every server. The default database always counts as used.
 * @param {Status | null} status
 * @param {string} name
 */
export const isUnused = (status, name) => /^([1-9]\d*|entity)$/.test(name) && !(status && useOf(status, name).keys);

/** The number of replicas with `replication default`, if the cluster has that many nodes. */
const REPLICAS_DEFAULT = 3;

/** Returns the value of a setting that is in effect. @param {Status} status @param {Namespace} namespace @param {string} name */
function effective(status, namespace, name) {
  if (namespace[name] !== "default") return String(namespace[name]);

  const nodes = nodesOf(status);
  // Each node has its own default durability.
  const durabilities = new Set(nodes.flatMap(({ told }) => told.durability ?? []));
  const value = name === "durability" ? [...durabilities].join(" or ") : Math.min(REPLICAS_DEFAULT, nodes.length);
  return `${value} (default)`;
}

/** @param {Status} status @param {(name: string) => Use} use @returns {import("./parts.js").Column<Namespace>[]} */
const columns = (status, use) => [
  { title: "Name", cell: (row) => html`<a href=${link("namespaces", { ns: row.name })}>${row.name}</a>`, by: (row) => row.name },
  { title: "Mode", cell: (row) => row.mode, by: (row) => row.mode },
  { title: "Shards", end: true, cell: (row) => count(row.shards), by: (row) => row.shards },
  { title: "Replicas", end: true, cell: (row) => effective(status, row, "replication"), by: (row) => effective(status, row, "replication") },
  { title: "Keys", end: true, cell: (row) => count(use(row.name).keys), by: (row) => use(row.name).keys },
  { title: "On disk", end: true, cell: (row) => size(use(row.name).bytes), by: (row) => use(row.name).bytes },
  { title: "Commands/s", end: true, cell: (row) => rate(use(row.name).rate), by: (row) => use(row.name).rate },
  { title: "", cell: (row) => html`<a href=${link("keys", { ns: row.name })} aria-label=${`Keys of ${row.name}`}>keys</a>` },
];

/** A setting that can be edited in place. @param {{ status: Status, namespace: Namespace, name: string, onChange: () => void }} props */
function Setting({ status, namespace, name, onChange }) {
  const { isUnlocked } = session.use();
  const [isEdited, edit] = useState(false);
  const { note, words } = SETTINGS.get(name) ?? { note: "" };
  const value = String(namespace[name]);
  const [asked, ask] = useState({ wanted: "", loss: "" });
  const dismiss = () => ask({ wanted: "", loss: "" });
  const store = async (/** @type {string} */ wanted) => {
    // Without the condition, this would create a namespace that has just been dropped.
    await send("PUT", `v1/ns/${encodeURIComponent(namespace.name)}`, { [name]: wanted }, { headers: { "If-Match": "*" } });
    dismiss();
    edit(false);
    onChange();
  };
  const save = async (/** @type {FormData} */ form) => {
    const wanted = String(form.get(name));
    const loss = await lossOf(namespace.name, [[name, wanted]]);
    if (loss) ask({ wanted, loss });
    else await store(wanted);
  };
  const field = words
    ? html`<select name=${name} aria-label=${name}>${words.map((one) => html`<option value=${one} selected=${one === value}>${one}</option>`)}</select>`
    : html`<input name=${name} aria-label=${name} defaultValue=${value} size="12" autocomplete="off" />`;
  return html`<div><dt>${name}</dt><dd>${
    isEdited
      ? html`<${Form} label="Save" act=${save} onCancel=${() => edit(false)}>${field} <small>${note}</small></${Form}>`
      : html`${effective(status, namespace, name)} ${isUnlocked && html`<button type="button" class="plain" aria-label=${`Change ${name}`} onClick=${() => edit(true)}>change</button>`}`
  }${
    asked.loss &&
    html`<${Confirmation} title=${`Set ${name} to ${asked.wanted}`} about=${[value]} name=${namespace.name} label="Change" act=${() => store(asked.wanted)} onClose=${dismiss}>
      <p>This ${asked.loss}.</p></${Confirmation}>`
  }</dd></div>`;
}

/** The fill of a cache and the extent of a history. Counts begin with the start of each node. @param {{ namespace: Namespace, status: Status }} props */
function Usage({ namespace, status }) {
  const parts = nodesOf(status).flatMap(({ told }) => told.namespaces?.filter((one) => one.name === namespace.name) ?? []);
  /** @param {"hits" | "misses" | "evicted"} name */
  const total = (name) => sum(parts.map((one) => one[name])) ?? 0;
  /** @param {"used_bytes" | "history_bytes" | "history_seconds"} name */
  const most = (name) => Math.max(0, ...parts.map((one) => one[name] ?? 0));
  const limit = String(namespace["max-size"]);
  const facts = [
    ["Fill", limit !== "off" && `${percentage(most("used_bytes") / bytesOf(limit))} (${size(most("used_bytes"))})`],
    ["Hit rate", percentage(total("hits") / (total("hits") + total("misses")))],
    ["Evicted keys", String(namespace.eviction).endsWith("lru") && count(total("evicted"))],
    ["Kept history", (namespace.history ?? "0") !== "0" && html`<a href=${link("changes", { ns: namespace.name })}>${duration(most("history_seconds"))}, ${size(most("history_bytes"))}</a>`],
  ];
  return html`<dl class="facts">${facts.map(([name, value]) => value && html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/** @param {{ namespace: Namespace, status: Status, params: Params, onChange: () => void }} props */
function One({ namespace, status, params, onChange }) {
  const { isUnlocked } = session.use();
  const [isDropped, drop] = useState(false);
  const shards = (status.cluster?.shards ?? []).filter((shard) => shard.namespace === namespace.name);
  const groups = (status.cluster?.groups ?? []).filter((group) => group.namespace === namespace.name);
  const decisions = (status.cluster?.planner.decisions ?? []).filter((decision) => decision.namespace === namespace.name);
  const overloaded = (status.cluster?.planner.overloaded ?? []).filter((group) => group.namespace === namespace.name);
  return html`<section>
    <h2>${namespace.name} <small>${namespace.mode}, ${count(namespace.shards)} shards</small></h2>
    <dl class="facts">${[...SETTINGS.keys()].filter((name) => name in namespace).map((name) => html`<${Setting} key=${name} status=${status} namespace=${namespace} name=${name} onChange=${onChange} />`)}</dl>
    <${Usage} namespace=${namespace} status=${status} />
    ${overloaded.map(({ group, advice }) => html`<p key=${group} class="notice warn">The group ${group} is overloaded, but ${advice}.</p>`)}
    ${groups.length > 0 && html`<${Groups} groups=${groups} />`}
    ${shards.length > 0 && html`<${Shards} shards=${shards} chosen=${word(params, "shard")} name=${namespace.name} />`}
    ${decisions.length > 0 && html`<${Decisions} decisions=${decisions} />`}
    ${status.cluster && shards.length === 0 && html`<p class="dim">The shards are created on the first write.</p>`}
    ${isUnlocked && html`<p class="buttons"><button type="button" class="danger" onClick=${() => drop(true)}>Drop …</button></p>`}
    ${
      isDropped &&
      html`<${Confirmation} title=${`Drop ${namespace.name}`} about=${[namespace.id]} name=${namespace.name} label="Drop" onClose=${() => drop(false)}
        act=${async () => {
          await send("DELETE", `v1/ns/${encodeURIComponent(namespace.name)}`);
          onChange();
          go(link("namespaces"));
        }}><p>All its keys are deleted, on all nodes. This cannot be undone.</p></${Confirmation}>`
    }
  </section>`;
}

/** @param {{ onClose: () => void, onChange: () => void }} props */
const New = ({ onClose, onChange }) => html`<${Dialog} title="New namespace" about=${[]} onClose=${onClose}>
  <${Form} label="Create" onCancel=${onClose} act=${async (/** @type {FormData} */ form) => {
    const name = String(form.get("name"));
    await send("PUT", `v1/ns/${encodeURIComponent(name)}`, { mode: String(form.get("mode")), shards: String(form.get("shards")) }, { headers: { "If-None-Match": "*" } });
    onChange();
    onClose();
    go(link("namespaces", { ns: name }));
  }}>
    <label>Name <input name="name" required autocomplete="off" spellcheck=${false} autofocus /></label>
    <label>Mode <select name="mode"><option value="strong">strong: a leader orders writes</option><option value="available">available: any node accepts writes</option></select></label>
    <label>Shards <input name="shards" type="number" min="1" max="1024" defaultValue="16" /></label>
    <p class="dim">The mode and the number of shards cannot be changed later.</p>
  </${Form}>
</${Dialog}>`;

/** @param {{ status: Status, params: Params }} props */
export function Namespaces({ status, params }) {
  const { isUnlocked } = session.use();
  const [isNew, make] = useState(false);
  const { data, error, refresh } = useLive(namespaces, 10, []);
  const chosen = data?.find((one) => one.name === word(params, "ns"));
  const [showsUnused, showUnused] = useState(false);
  const unused = data?.filter((one) => isUnused(status, one.name)) ?? [];
  const rows = [...(data ?? []).filter((one) => !unused.includes(one)), ...unused.filter((one) => showsUnused || one === chosen)];
  return html`<div class="title"><h1>Namespaces</h1>${isUnlocked && html`<button type="button" onClick=${() => make(true)}>New namespace …</button>`}</div>
    <${Trouble} of=${error} />
    ${data && html`<${Table} name="Namespaces" columns=${columns(status, (name) => useOf(status, name))} rows=${rows} id=${(/** @type {Namespace} */ row) => row.name} isChosen=${(/** @type {Namespace} */ row) => row === chosen} />`}
    ${unused.length > 0 && html`<p><button type="button" class="plain" onClick=${() => showUnused(!showsUnused)}>${showsUnused ? "hide" : "show"} empty built-in namespaces (${unused.length})</button></p>`}
    <${Standbys} links=${status.standbys} />
    ${chosen && html`<${One} key=${chosen.name} namespace=${chosen} status=${status} params=${params} onChange=${refresh} />`}
    ${isNew && html`<${New} onClose=${() => make(false)} onChange=${refresh} />`}`;
}

// The history of a key: its changes, the value after each of them, and the dialog that restores one.
import { Contents } from "./contents.js";
import { Conflict, read } from "./data.js";
import { count, size, time } from "./format.js";
import { useLive } from "./live.js";
import { Lock } from "./login.js";
import { usePages } from "./paging.js";
import { Dialog, Form, Notice, Table, Trouble } from "./parts.js";
import { changesOf, hasHistory, readEarlier, restore } from "./past.js";
import { go, link, word } from "./route.js";
import { session } from "./session.js";
import { eventOf, summary } from "./summary.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./past.js").KeyChange} KeyChange */
/** @typedef {{ namespace: string, id: import("./bytes.js").Bytes, params: import("./route.js").Params, present: { found: import("./data.js").Found | null }, onChange: () => void }} Props */

/** @param {KeyChange} change */
const when = (change) => (change.time === null ? "before the history" : time(change.time));

/** @param {number | null} deadline */
const expires = (deadline) => (deadline === null ? "never" : time(deadline));

/** @param {Props & { earlier: import("./past.js").Earlier, onClose: () => void }} props */
function RestoreDialog({ namespace, id, params, present, onChange, earlier, onClose }) {
  const { isUnlocked } = session.use();
  const [replaced, setReplaced] = useState(present.found);
  const { deadline } = earlier;
  /** @param {FormData} form */
  const act = async (form) => {
    try {
      await restore(namespace, earlier, replaced?.version ?? "0", form.has("expiry") ? deadline : null);
    } catch (error) {
      if (!(error instanceof Conflict)) throw error;
      setReplaced(await read(namespace, id));
      onChange();
      throw new Error("The key has changed since it was read. Nothing was written. Submit again to restore the value anyway.");
    }
    onChange();
    go(link("keys", { ...params, history: null, view: null }));
  };
  return html`<${Dialog} title="Restore this value" about=${[namespace, id, earlier.cursor]} onClose=${onClose}>
    <${Form} label="Restore" act=${act} onCancel=${onClose} isBlocked=${!isUnlocked}>
      <p>${replaced ? `It replaces the present ${replaced.type} (version ${replaced.version}), which stays in the history.` : "The key does not exist now, and is created again."}</p>
      ${deadline !== null && (deadline > Date.now() ? html`<label><input type="checkbox" name="expiry" defaultChecked /> Keep its expiry, ${time(deadline)}</label>` : html`<p>Its time to live has ended, so it is restored without an expiry.</p>`)}
    </${Form}>
    ${!isUnlocked && html`<${Lock} />`}
  </${Dialog}>`;
}

/** @param {Props & { cursor: string, change: KeyChange | undefined }} props */
function Version(props) {
  const { namespace, id, params, cursor, change } = props;
  const { isUnlocked } = session.use();
  const [isAsked, ask] = useState(false);
  const { data, error } = useLive(async () => ({ earlier: await readEarlier(namespace, id, cursor) }), 0, []);
  const earlier = data?.earlier;
  return html`<div class="title"><h3>Earlier value</h3><a href=${link("keys", { ...params, history: "all", view: null })}>all changes</a></div>
    <${Trouble} of=${error} />
    ${data && !earlier && html`<p>The key did not exist then.</p>`}
    ${earlier && html`<dl class="facts">
        ${change && html`<div><dt>Written</dt><dd>${when(change)}</dd></div>`}
        <div><dt>Type</dt><dd>${earlier.type}</dd></div>
        ${earlier.length !== undefined && html`<div><dt>Elements</dt><dd>${count(earlier.length)}</dd></div>`}
        <div><dt>Size</dt><dd>${size(earlier.bytes)}</dd></div>
        <div><dt>Expires</dt><dd>${expires(earlier.deadline)}</dd></div>
      </dl>
      ${isUnlocked && html`<p class="buttons"><button type="button" class="main" onClick=${() => ask(true)}>Restore …</button></p>`}
      <${Contents} namespace=${namespace} found=${earlier} params=${params} propose=${null} />
      ${isAsked && html`<${RestoreDialog} ...${props} earlier=${earlier} onClose=${() => ask(false)} />`}`}`;
}

/** @param {Props} props */
function Changes(props) {
  const { namespace, id, params, present } = props;
  // Loading after the present value ensures that the list includes the version that a restore would replace.
  const pages = usePages((before) => changesOf(namespace, id, before), [], present);
  const cursor = word(params, "history");
  /** @type {import("./parts.js").Column<KeyChange>[]} */
  const columns = [
    { title: "Time", cell: (row) => (row.event === "write" ? html`<a href=${link("keys", { ...params, history: row.cursor })}>${when(row)}</a>` : when(row)) },
    { title: "Event", cell: eventOf },
    { title: "Type", cell: (row) => row.event === "write" && row.type },
    { title: "Change", cell: summary },
    { title: "Expires", end: true, cell: (row) => row.event === "write" && expires(row.expires_at) },
  ];
  if (cursor !== "all") return html`<${Version} key=${cursor} ...${props} cursor=${cursor} change=${pages.rows.find((row) => row.cursor === cursor)} />`;
  return html`<${Table} name="Changes" columns=${columns} rows=${pages.rows} empty=${pages.emptyText("The history has no changes of this key. Older changes are no longer kept.")} />${pages.footer}`;
}

/** Shows its children if the namespace keeps a history, and otherwise how to start one. @param {{ namespace: string, children?: unknown }} props */
export function IfHistory({ namespace, children }) {
  // A user who may not read the settings may still read the history.
  const { data } = useLive(async () => ({ isKept: await hasHistory(namespace).catch(() => true) }), 0, [namespace]);
  if (!data) return null;
  return data.isKept ? children : html`<${Notice}>This namespace keeps no history. In a strong namespace, the <a href=${link("namespaces", { ns: namespace })}>setting <code>history</code></a> keeps earlier values from then on.</${Notice}>`;
}

/** The parameter `history` is `all` for the list of changes, or the cursor of one of them. @param {Props} props */
export const Versions = (props) => html`<${IfHistory} namespace=${props.namespace}><${Changes} ...${props} /></${IfHistory}>`;

// The layout of the console: header, navigation, and the page selected by the URL.
import { Activity } from "./activity.js";
import { get, Refusal } from "./api.js";
import { Feed } from "./feed.js";
import { time } from "./format.js";
import { Keys } from "./keys.js";
import { useLive } from "./live.js";
import { Account, Lock, Login } from "./login.js";
import { Namespaces } from "./namespaces.js";
import { Nodes } from "./nodes.js";
import { Overview } from "./overview.js";
import { guardDoubleClicks, Notice, Trouble } from "./parts.js";
import { Prompt } from "./prompt.js";
import { link, useRoute, word } from "./route.js";
import { begin, session } from "./session.js";
import { Space } from "./space.js";
import { nodesOf } from "./status.js";
import { Deletions } from "./undo.js";
import { html, render, useEffect, useLayoutEffect, useRef } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./status.js").Status} Status */

/** The polling interval of the cluster status. A dead node is shown within 3 s. */
const EVERY_SECONDS = 2;

/** Pages that need no status, so that users without permission to read it can still work with keys. */
const FREE = ["keys", "space", "changes", "activity", "prompt"];

const PAGES = new Map([
  ["overview", { name: "Overview", Page: Overview }],
  ["nodes", { name: "Nodes", Page: Nodes }],
  ["namespaces", { name: "Namespaces", Page: Namespaces }],
  ["keys", { name: "Keys", Page: Keys }],
  ["space", { name: "Space", Page: Space }],
  ["changes", { name: "Changes", Page: Feed }],
  ["activity", { name: "Activity", Page: Activity }],
  ["prompt", { name: "Prompt", Page: Prompt }],
]);

/** @param {{ status: Status | null, namespace: string, isStale: boolean }} props */
function Header({ status, namespace, isStale }) {
  const { isUnlocked } = session.use();
  const rows = status ? nodesOf(status) : [];
  const up = rows.filter((row) => !row.told.error).length;
  const problems = status?.problems?.length ?? 0;
  return html`<header class=${isUnlocked ? "unlocked" : ""}>
    <a class="skip" href="#main" onClick=${(/** @type {Event} */ event) => {
      event.preventDefault();
      document.querySelector("main")?.focus();
    }}>Skip to content</a>
    <a class="brand" href=${link("overview")}>Kvorum</a>
    ${status && html`<span class="who">${status.node ?? location.host}</span>`}
    ${rows.length > 1 && html`<a class=${`nodes ${up < rows.length || isStale ? "bad" : ""}`} href=${link("nodes")}>${up < rows.length ? `${up} of ${rows.length} nodes respond` : `${rows.length} nodes`}</a>`}
    ${status && html`<a class=${problems > 0 ? "problem-count bad" : "problem-count"} href=${link("overview")}>${problems === 0 ? "no problems" : problems === 1 ? "1 problem" : `${problems} problems`}</a>`}
    <a class="namespace" href=${link("keys", { ns: namespace })}><span class="dim">namespace</span> ${namespace}</a>
    <${Lock} />
    <${Account} />
  </header>`;
}

/** Shown when the node that serves this page does not respond. Links to the consoles of the other nodes.
 * @param {{ status: Status | null, error: unknown, at: number }} props
 */
function Silence({ status, error, at }) {
  if (!status) return html`<${Trouble} of=${error} />`;
  const others = (status.cluster?.nodes ?? []).filter((node) => node.http && node.name !== status.node);
  return html`<${Notice} kind="bad">${error instanceof Error ? error.message : "This node is not responding."} Showing data from ${time(at)}.${
    others.length > 0 && html` The other nodes have a console, too: ${others.map((node, place) => html`${place > 0 && ", "}<a href=${`${location.protocol}//${node.http}/console`}>${node.name}</a>`)}.`
  }</${Notice}>`;
}

function App() {
  const { page: wanted, params } = useRoute();
  const { state, hasBegun, reason, isUnlocked } = session.use();
  const isOpen = hasBegun;
  const live = useLive(/** @returns {Promise<Status | null>} */ async () => (isOpen ? get("v1/status?scope=cluster") : null), EVERY_SECONDS, [isOpen]);
  const isRestricted = live.error instanceof Refusal && live.error.status === 403;
  const page = isRestricted && !FREE.includes(wanted) ? "keys" : wanted;
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  const before = useRef(page);
  const { name, Page } = PAGES.get(page) ?? { name: "Overview", Page: Overview };
  const namespace = word(params, "ns", "0");
  const status = live.data;
  const canShow = status !== null || (isOpen && FREE.includes(page));
  useEffect(() => {
    document.title = `${name} · ${status?.node ?? location.host} · Kvorum`;
  }, [name, status?.node]);
  // Whoever finds the tab of an ended session sees only the login.
  useLayoutEffect(() => {
    document.body.classList.toggle("awaits-login", state === "login");
  }, [state]);
  useEffect(() => {
    // Move the focus to the start of the new page, for screen readers and keyboard users.
    if (before.current !== page) main.current?.focus();
    before.current = page;
  }, [page]);
  return html`
    <${Header} status=${status} namespace=${namespace} isStale=${live.error !== null} />
    <nav class="pages" aria-label="Pages">${[...PAGES].filter(([to]) => !isRestricted || FREE.includes(to)).map(
      ([to, { name }]) => html`<a href=${link(to, { ns: namespace === "0" ? null : namespace })} aria-current=${to === page ? "page" : undefined}>${name}</a>`,
    )}</nav>
    <main ref=${main} id="main" tabindex="-1">
      ${live.error !== null && !isRestricted && state === "open" && html`<${Silence} status=${status} error=${live.error} at=${live.at} />`}
      ${reason && !isUnlocked && state === "open" && html`<${Notice}>${reason}</${Notice}>`}
      ${canShow && html`<${Page} status=${status} params=${params} />`}
      ${!canShow && live.error === null && state !== "login" && html`<p class="dim">…</p>`}
    </main>
    <${Deletions} />
    ${state === "login" && html`<${Login} />`}`;
}

const place = document.getElementById("app");
if (place) render(html`<${App} />`, place);
guardDoubleClicks();
begin();

// Formats replies as redis-cli does.
import { errorOf } from "./api.js";
import { Text } from "./text.js";
import { html } from "./vendor/htm/standalone.module.js";

/** The maximum number of characters shown of a string. */
const SHOWN = 10_000;
/** The maximum number of elements shown of a list. */
const LISTED = 1000;

/** Status replies, which are shown without quotes. */
const STATES = new Set(["OK", "PONG", "QUEUED", "Background saving started"]);

/** @param {{ of: any }} props */
export function Reply({ of }) {
  if (of === null) return html`<span class="dim">(nil)</span>`;
  if (typeof of === "number") return html`<span><span class="dim">(${Number.isInteger(of) ? "integer" : "double"})</span> ${of}</span>`;
  if (typeof of === "boolean") return html`<span>(${String(of)})</span>`;
  if (typeof of === "string") {
    if (STATES.has(of)) return html`<span>${of}</span>`;
    // Multi-line reports, such as INFO.
    if (of.includes("\n")) return html`<pre><${Text} of=${of.replaceAll("\r\n", "\n")} lines=${true} limit=${SHOWN} /></pre>`;
    return html`<span>"${of !== "" && html`<${Text} of=${of} limit=${SHOWN} />`}"</span>`;
  }
  if (Array.isArray(of)) {
    if (of.length === 0) return html`<span class="dim">(empty)</span>`;
    return html`<ol class="reply">${of.slice(0, LISTED).map((one) => html`<li><${Reply} of=${one} /></li>`)}</ol>${of.length > LISTED && html`<span class="dim">… ${of.length - LISTED} more</span>`}`;
  }
  const error = errorOf(of);
  if (error !== null) return html`<span class="bad">(error) <${Text} of=${error} limit=${SHOWN} /></span>`;
  if (typeof of.integer === "string") return html`<span><span class="dim">(integer)</span> ${of.integer}</span>`;
  return html`<span>"<${Text} of=${of} limit=${SHOWN} />"</span>`;
}

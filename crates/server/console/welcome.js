// What the overview shows until the first key is written: how to connect, and what to try next.
import { link } from "./route.js";
import { session } from "./session.js";
import { nodesOf } from "./status.js";
import { html } from "./vendor/htm/standalone.module.js";

/** Returns whether every node has answered, and none has a key. @param {import("./status.js").Status} status */
export const isEmpty = (status) => nodesOf(status).every(({ told }) => told.namespaces?.every((namespace) => !namespace.keys));

/** @param {{ port: number }} props */
function Connections({ port }) {
  const { user, needsPassword } = session.use();
  const scheme = location.protocol === "https:" ? "rediss" : "redis";
  const login = needsPassword ? `${encodeURIComponent(user)}:PASSWORD@` : "";
  const url = `${scheme}://${login}${location.hostname}:${port}`;

  const examples = [
    ["Any Redis client", url],
    ["Shell", `redis-cli -u ${url} SET greeting hello`],
    ["Python (redis-py)", `redis.from_url("${url}")`],
    ["Node.js (ioredis)", `new Redis("${url}")`],
  ];
  return html`<dl>${examples.map(([name, text]) => html`<dt class="dim">${name}</dt><dd><code>${text}</code></dd>`)}</dl>
    <p class="dim">Behind a proxy or a container's port mapping, use the published address instead.</p>`;
}

/** @param {{ port: number }} props `port` is 0 if the node has only a Unix socket */
export function Welcome({ port }) {
  return html`<section class="welcome" aria-label="First steps">
    <h2>There are no keys yet</h2>
    ${port > 0 && html`<${Connections} port=${port} />`}
    <ul>
      <li><a href=${link("prompt", { line: "SET greeting hello" })}>Send a first command</a> from this page, after you unlock it.</li>
      <li>Copy a running Redis with <code>kvorum migrate redis://HOST</code>, or load a file with <code>kvorum import dump.rdb</code>.</li>
      <li><a href=${link("namespaces", { ns: "0" })}>Keep a history</a>, so that you can see every change and undo mistakes.</li>
    </ul>
  </section>`;
}

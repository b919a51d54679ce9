// The controls of the session: to log in, to unlock writes, and to sign out.
import { Dialog, Form, Modal, Notice } from "./parts.js";
import { isExposed, lock, logIn, session, signOut, unlock } from "./session.js";
import { html, useState } from "./vendor/htm/standalone.module.js";

const exposed = () =>
  isExposed() && html`<${Notice} kind="warn">This connection is not encrypted: others on the network can read the password. Enable TLS with <code>--tls-certificate</code>.</${Notice}>`;

/** @param {FormData} form @param {string} name */
const text = (form, name) => String(form.get(name) ?? "");

export function Login() {
  const { user, reason } = session.use();
  return html`<${Modal} title="Log in to Kvorum" isFirm=${true}>
    <${Form} label="Log in" act=${(/** @type {FormData} */ form) => logIn(text(form, "user") || "default", text(form, "password"))}>
      ${reason && html`<p>${reason}</p>`}
      ${exposed()}
      <label>User <input name="user" autocomplete="username" spellcheck=${false} defaultValue=${user} /></label>
      <label>Password <input name="password" type="password" autocomplete="current-password" autofocus /></label>
    </${Form}>
  </${Modal}>`;
}

/** The user's name in the header, unless the console needs no login. */
export function Account() {
  const { user, needsPassword } = session.use();
  return needsPassword && html`<span class="account"><span class="dim">user</span> <bdi>${user}</bdi> <button type="button" onClick=${signOut}>Sign out</button></span>`;
}

/** The lock in the header. */
export function Lock() {
  const { isUnlocked, mayWrite, needsPassword, user } = session.use();
  const [isAsking, ask] = useState(false);
  const [trouble, tell] = useState("");
  if (!mayWrite) return html`<span class="lock" title="The server runs with console = read">Read-only</span>`;
  const press = async () => {
    if (isUnlocked) return lock();
    if (needsPassword) return ask(true);
    try {
      tell("");
      await unlock("");
    } catch (error) {
      tell(error instanceof Error ? error.message : String(error));
    }
  };
  return html`<button type="button" class="lock" onClick=${press} title=${isUnlocked ? "Return to read-only mode" : "Allow changes, until 15 minutes of inactivity"}>${
    isUnlocked ? "Unlocked · lock" : "Locked · unlock"
  }</button>
  ${trouble && html`<${Dialog} title="Still locked" about=${[]} onClose=${() => tell("")}><p>${trouble}</p><p class="buttons"><button type="button" onClick=${() => tell("")}>Close</button></p></${Dialog}>`}
  ${
    isAsking &&
    html`<${Dialog} title="Unlock" about=${[user]} onClose=${() => ask(false)}>
      <${Form} label="Unlock" onCancel=${() => ask(false)} act=${async (/** @type {FormData} */ form) => {
        await unlock(text(form, "password"));
        ask(false);
      }}>
        <p>Changes are allowed until you lock the console or are inactive for 15 minutes.</p>
        ${exposed()}
        <input class="unseen" name="user" autocomplete="username" value=${user} readonly tabindex="-1" aria-label="User" />
        <label>Password of <code>${user}</code> <input name="password" type="password" autocomplete="current-password" autofocus /></label>
      </${Form}>
    </${Dialog}>`
  }`;
}

/** Renders its children if the console is unlocked, otherwise a hint. @param {{ children?: unknown }} props */
export function Unlocked({ children }) {
  const { isUnlocked } = session.use();
  return isUnlocked ? children : null;
}

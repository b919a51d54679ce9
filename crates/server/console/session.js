// The user of this tab, and whether it may write. The console opens locked: its requests then carry a read-only token.
import { get, Refusal, renewBy, request, send, tokens } from "./api.js";
import { refreshAll, shared } from "./live.js";

/** The read token lasts as long as the tab. It is not a cookie, which all ports of the host would see. The write token is lost on reload. */
const STORED = "kvorum-read-token";

/** The console locks itself after this long without a key press or click. */
const IDLE_MS = 15 * 60_000;

export const session = shared({
  /** The state is `login` while the password dialog is shown. */
  state: /** @type {"starting" | "login" | "open"} */ ("starting"),
  /** Whether the user has logged in before. If so, the page and its input are kept, hidden, during the next login. */
  hasBegun: false,
  user: "default",
  needsPassword: false,
  /** Whether the server lets the console write at all. */
  mayWrite: true,
  isUnlocked: false,
  /** The reason why the console was locked or the session ended. */
  reason: "",
});

/** Whether others on the network could read a password. */
export const isExposed = () => location.protocol === "http:" && !/^(localhost|.*\.localhost|127\..*|\[::1\])$/.test(location.hostname);

/**
 * @param {string} user
 * @param {string} password
 * @param {"read" | "write"} access
 * @returns {Promise<{ token: string, user: string }>}
 */
const ask = (user, password, access) => send("POST", "v1/session", { user, password, access }, { isLogin: true });

/** @param {string} token */
function keep(token) {
  tokens.read = token;
  try {
    sessionStorage.setItem(STORED, token);
  } catch {
    // If storage is unavailable, the user must log in again after a reload.
  }
}

function stored() {
  try {
    return sessionStorage.getItem(STORED) ?? "";
  } catch {
    return "";
  }
}

/** The user whose data the page has loaded, once the server has named it. @type {string | null} */
let owner = null;

async function learn() {
  const who = await get("v1/session");
  owner = who.user;
  session.set({ user: who.user, needsPassword: who.needs_password || who.user !== "default", mayWrite: who.console === "write" });
}

/** Loads the console anew at its first page. Unlike a list of things to reset, this cannot overlook any of a user's data. */
function clearPage() {
  history.replaceState(null, "", location.pathname);
  location.reload();
}

/** Shows the login dialog, and stops all other requests. @param {string} reason */
function awaitLogin(reason) {
  keep("");
  tokens.awaitsLogin = true;
  session.set({ state: "login", needsPassword: true, reason });
}

/** @param {string} user @param {string} password */
export async function logIn(user, password) {
  const found = await ask(user, password, "read");
  keep(found.token);
  if (session.get().hasBegun && found.user !== owner) return clearPage();

  owner = found.user;
  tokens.awaitsLogin = false;
  session.set({ state: "open", hasBegun: true, user: found.user, needsPassword: password !== "" || user !== "default", reason: "" });
  await learn();
  refreshAll();
}

export function signOut() {
  lock();
  revoke(tokens.read);
  awaitLogin("");
  clearPage();
}

/** Starts the session on page load: with this tab's token, or without a password if none is needed. */
export async function begin() {
  tokens.read = stored();
  try {
    await request("v1/session", { isLogin: true });
    if (!tokens.read) return await logIn("default", "");
    await learn();
    session.set({ state: "open", hasBegun: true });
  } catch (error) {
    if (!(error instanceof Refusal) || error.status !== 401) return session.set({ state: "open", hasBegun: true });
    if (tokens.read) {
      // The token was issued before the server restarted.
      keep("");
      return begin();
    }
    awaitLogin("");
  }
}

/** The renewal in flight, shared by all requests that need it. @type {Promise<boolean> | null} */
let renewal = null;

/** Renews a token. A restart of the node invalidates all tokens. @param {"read" | "write"} access */
async function renewed(access) {
  if (access === "write" && tokens.write) {
    lock("The server has ended the write session. Unlock again; your input was kept.");
    return false;
  }
  // All tokens of a node become invalid together.
  if (tokens.write) lock("The server was restarted, so the console is locked.");
  if (!session.get().needsPassword) {
    try {
      keep((await ask("default", "", "read")).token);
      return true;
    } catch (error) {
      if (!(error instanceof Refusal) || error.status !== 401) return false;
    }
  }
  awaitLogin("The session has ended: the server was restarted, or the password has changed.");
  return false;
}

renewBy((access) => {
  renewal ??= renewed(access).finally(() => {
    renewal = null;
  });
  return renewal;
});

/** Obtains a write token. @param {string} password */
export async function unlock(password) {
  tokens.write = (await ask(session.get().user, password, "write")).token;
  lastUse = Date.now();
  session.set({ isUnlocked: true, reason: "" });
}

/** @param {string} token */
function revoke(token) {
  // `keepalive` lets the request complete while the page unloads.
  if (token) fetch("v1/session", { method: "DELETE", headers: { Authorization: `Bearer ${token}` }, keepalive: true }).catch(() => {});
}

/** @param {string} [reason] */
export function lock(reason = "") {
  revoke(tokens.write);
  tokens.write = "";
  session.set({ isUnlocked: false, reason });
}

let lastUse = 0;
for (const use of ["pointerdown", "keydown"]) {
  addEventListener(use, () => {
    lastUse = Date.now();
  });
}
setInterval(() => {
  if (session.get().isUnlocked && Date.now() - lastUse > IDLE_MS) lock("Locked after 15 minutes of inactivity.");
}, 10_000);
addEventListener("pagehide", () => {
  if (tokens.write) lock();
});

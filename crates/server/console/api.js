// Requests to the node that served this page, which forwards them to other nodes as needed.
import { percent } from "./bytes.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {(Bytes | number)[]} Command */
/** @typedef {"read" | "write"} Access */
/** @typedef {{ method?: string, access?: Access, headers?: Record<string, string>, body?: BodyInit, isLogin?: boolean }} Options */

/** The response timeout. */
const WITHIN_MS = 30_000;

/** The headers of the console's own reads, which would displace the application's commands from the slow log. */
const BROWSING = { "Kvorum-Slow-Log": "skip" };

/** The tokens of this tab, and whether it waits for a login. Only `session.js` sets them. */
export const tokens = { read: "", write: "", awaitsLogin: false };

/** Renews the tokens after a 401. Returns whether a token is available. @type {(access: Access) => Promise<boolean>} */
let renew = async () => false;

/** @param {typeof renew} renewal */
export function renewBy(renewal) {
  renew = renewal;
}

/** An error response, or no response at all (status 0). */
export class Refusal extends Error {
  /**
   * @param {number} status
   * @param {string} text
   * @param {Record<string, unknown>} [body]
   */
  constructor(status, text, body = {}) {
    super(text);
    this.status = status;
    this.body = body;
  }
}

/** @param {unknown} error */
export const textOf = (error) => (error instanceof Error ? error.message : String(error));

/** @param {Response} response */
async function refusal(response) {
  const text = await response.text();
  /** @type {Record<string, unknown>} */
  let body = {};
  try {
    body = JSON.parse(text);
  } catch {
    // A reverse proxy may respond with its own error page.
  }
  const said = typeof body.error === "string" ? body.error : `the server responded with ${response.status} ${response.statusText}`;
  const isUnknown = said.startsWith("there is no such path");
  return new Refusal(response.status, isUnknown ? "This server release does not support this feature." : said, body);
}

/** Sends a request and returns the response. Throws a `Refusal` unless it succeeded.
 * @param {string} path
 * @param {Options} [options]
 */
export async function request(path, { method = "GET", access = "read", headers = {}, body, isLogin = false } = {}) {
  for (let isSecond = false; ; isSecond = true) {
    // The server would count each request as a failed login.
    if (tokens.awaitsLogin && !isLogin) throw new Refusal(401, "Nothing was sent: the session has ended.");
    // A node without a password would accept any request that has no token, even from a locked console.
    if (!tokens.read && !isLogin && method !== "GET" && !(await renew("read"))) throw new Refusal(401, "Nothing was sent: there is no session.");
    const token = (access === "write" && tokens.write) || tokens.read;
    /** @type {Record<string, string>} */
    const all = { ...headers };
    if (token) all.Authorization = `Bearer ${token}`;
    let response;
    try {
      response = await fetch(path, { method, headers: all, body, cache: "no-store", signal: AbortSignal.timeout(WITHIN_MS) });
    } catch {
      throw new Refusal(0, "This node is not responding.");
    }
    if (response.ok) return response;
    if (response.status !== 401 || isLogin || isSecond || !(await renew(access))) throw await refusal(response);
  }
}

/**
 * @param {string} path
 * @returns {Promise<any>}
 */
export const get = async (path) => (await request(path, { headers: BROWSING })).json();

/** Sends JSON.
 * @param {string} method
 * @param {string} path
 * @param {unknown} [content]
 * @param {Options} [options]
 * @returns {Promise<any>}
 */
export async function send(method, path, content, options = {}) {
  const body = content === undefined ? undefined : JSON.stringify(content);
  const headers = { ...options.headers, ...(body && { "Content-Type": "application/json" }) };
  return (await request(path, { access: "write", ...options, method, body, headers })).json();
}

/** Executes commands of the Redis protocol and returns their replies.
 * @param {string} namespace
 * @param {Command[]} commands
 * @param {Access} [access]
 * @returns {Promise<any[]>}
 */
export async function run(namespace, commands, access = "read") {
  return (await send("POST", `v1/ns/${percent(namespace)}/commands`, commands, { access })).replies;
}

/** Executes reads for a view. Leaders serve them, so they are never older than a version read earlier.
 * @param {string} namespace
 * @param {Command[]} commands
 * @param {string} [cursor] reads the past, just after this change
 * @returns {Promise<any[]>}
 */
export async function browse(namespace, commands, cursor) {
  return (await send("POST", `v1/ns/${percent(namespace)}/commands?${cursor ? `at=${percent(cursor)}` : "read=leader"}`, commands, { access: "read", headers: BROWSING })).replies;
}

/** Returns the text of an error reply; null for any other reply.
 * @param {any} reply
 * @returns {string | null}
 */
export const errorOf = (reply) => (reply !== null && typeof reply === "object" && typeof reply.error === "string" ? reply.error : null);

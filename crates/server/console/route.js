// The state is kept in the URL fragment, so that a view can be shared and no proxy logs the names of keys.
import { percent, wrapped } from "./bytes.js";
import { useLayoutEffect, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {Record<string, Bytes | null | undefined>} Params */
/** @typedef {{ page: string, params: Params }} Route */

/** @param {string} text */
function decoded(text) {
  const bytes = [];
  const raw = new TextEncoder().encode(text);
  for (let at = 0; at < raw.length; at += 1) {
    const pair = raw[at] === 0x25 ? Number.parseInt(String.fromCharCode(...raw.slice(at + 1, at + 3)), 16) : Number.NaN;
    if (Number.isNaN(pair)) bytes.push(raw[at] ?? 0);
    else {
      bytes.push(pair);
      at += 2;
    }
  }
  return wrapped(Uint8Array.from(bytes));
}

/** @returns {Route} */
export function current() {
  const [page = "", query = ""] = location.hash.slice(1).split("?");
  /** @type {Params} */
  const params = Object.create(null);
  for (const pair of query.split("&").filter(Boolean)) {
    const [name = "", value = ""] = pair.split("=");
    params[name] = decoded(value);
  }
  return { page: page || "overview", params };
}

/** Parameters that are kept even if they are empty, because a key's name may be empty. */
const KEPT = ["key", "new"];

/** Builds a URL within the console, omitting null and empty parameters.
 * @param {string} page
 * @param {Params} [params]
 */
export function link(page, params = {}) {
  const pairs = Object.entries(params).filter(([name, value]) => value !== null && value !== undefined && (value !== "" || KEPT.includes(name)));
  return `#${page}${pairs.length > 0 ? "?" : ""}${pairs.map(([name, value]) => `${name}=${percent(value ?? "")}`).join("&")}`;
}

/** @param {string} address from `link` */
export function go(address) {
  location.hash = address;
}

/** Like `go`, but adds no entry to the browser's history.
 * @param {string} address
 */
export function replace(address) {
  history.replaceState(null, "", address);
  dispatchEvent(new HashChangeEvent("hashchange"));
}

/** Returns a parameter as text.
 * @param {Params} params
 * @param {string} name
 * @param {string} [otherwise]
 */
export function word(params, name, otherwise = "") {
  const value = params[name];
  return typeof value === "string" && value !== "" ? value : otherwise;
}

export function useRoute() {
  const [route, set] = useState(current);
  // `useEffect` would miss a change before the next frame.
  useLayoutEffect(() => {
    const changed = () => set(current());
    addEventListener("hashchange", changed);
    return () => removeEventListener("hashchange", changed);
  }, []);
  return route;
}

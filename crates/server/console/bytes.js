// Keys and values are arbitrary bytes. The server sends UTF-8 as a string, and anything else in base64.

/** @typedef {string | { base64: string }} Bytes */

/**
 * @param {Bytes} bytes
 * @returns {Uint8Array<ArrayBuffer>}
 */
export function raw(bytes) {
  if (typeof bytes === "string") return new TextEncoder().encode(bytes);
  return Uint8Array.from(atob(bytes.base64), (char) => char.charCodeAt(0));
}

/** Converts bytes to the form in which the server sends them.
 * @param {Uint8Array} array
 * @returns {Bytes}
 */
export function wrapped(array) {
  try {
    // A byte order mark belongs to the value.
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(array);
  } catch {
    const parts = [];
    for (let at = 0; at < array.length; at += 0x8000) parts.push(String.fromCharCode(...array.subarray(at, at + 0x8000)));
    return { base64: btoa(parts.join("")) };
  }
}

/** Percent-encodes bytes for paths and parameters.
 * @param {Bytes} bytes
 */
export function percent(bytes) {
  if (typeof bytes === "string") return encodeURIComponent(bytes.toWellFormed());
  return Array.from(raw(bytes), (byte) => `%${byte.toString(16).padStart(2, "0")}`).join("");
}

/** Returns a string that uniquely identifies the bytes.
 * @param {Bytes} bytes
 */
export const idOf = (bytes) => (typeof bytes === "string" ? `t${bytes}` : `b${bytes.base64}`);

/**
 * @param {Bytes | null} one
 * @param {Bytes | null} other
 */
export const isSame = (one, other) => one === other || (one !== null && other !== null && idOf(one) === idOf(other));

/** Returns the key of a response: the field `key`, or `key_base64` if it is not UTF-8.
 * @param {{ key?: Bytes, key_base64?: string }} row
 * @returns {Bytes}
 */
export const keyOf = (row) => row.key ?? { base64: row.key_base64 ?? "" };

/** Parses hexadecimal digits; null if they are invalid.
 * @param {string} text
 */
export function fromHex(text) {
  const digits = text.replace(/\s+/g, "");
  if (digits.length % 2 !== 0 || /[^0-9a-f]/i.test(digits)) return null;
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

/** Formats bytes as hexadecimal digits, sixteen bytes per line.
 * @param {Uint8Array} array
 */
export function toHex(array) {
  const digits = Array.from(array, (byte) => byte.toString(16).padStart(2, "0"));
  const lines = [];
  for (let at = 0; at < digits.length; at += 16) lines.push(digits.slice(at, at + 16).join(" "));
  return lines.join("\n");
}

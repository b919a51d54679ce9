// Pretty-prints JSON. Tokens are copied verbatim, so that numbers beyond 2^53 keep their digits.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g;
/** The indentation of deeper documents would take memory by the square of their length. */
const DEPTH_MAX = 64;

/** Returns the indented text; null if it is not a JSON object or array, or is nested too deeply.
 * @param {string} text
 */
export function indented(text) {
  if (!/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const parts = [];
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  const tokens = text.match(TOKEN) ?? [];
  for (const [at, token] of tokens.entries()) {
    const isEmpty = (token === "{" && tokens[at + 1] === "}") || (token === "[" && tokens[at + 1] === "]");
    if (token === "{" || token === "[") {
      depth += 1;
      if (depth > DEPTH_MAX) return null;
      parts.push(token, isEmpty ? "" : line());
    } else if (token === "}" || token === "]") {
      depth -= 1;
      const wasEmpty = tokens[at - 1] === "{" || tokens[at - 1] === "[";
      parts.push(wasEmpty ? "" : line(), token);
    } else if (token === ",") parts.push(",", line());
    else if (token === ":") parts.push(": ");
    else parts.push(token);
  }
  return parts.join("");
}

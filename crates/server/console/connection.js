// Emulates a connection for the prompt. Each HTTP request has its own session, so the prompt keeps the
// namespace and an open transaction itself, and refuses commands whose effect would end with the request.
import { errorOf, run } from "./api.js";
import { shared } from "./live.js";
import { link, replace } from "./route.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {{ name: string, readonly: boolean, changes_connection: boolean }} Command */
/** @typedef {{ namespace: string, commands: Bytes[][], isAborted: boolean }} Transaction */

/** The server accepts 10,000 commands in a request, `MULTI` and `EXEC` included. */
const QUEUED_MAX = 9998;

export const connection = shared({ transaction: /** @type {Transaction | null} */ (null) });

/** A new object for each successful `SELECT`. */
let selection = { namespace: "0" };

/** Returns a function that names the namespace of a line when its turn comes. Only an earlier line can change that
 * namespace meanwhile, and not the URL.
 * @param {string} shown the namespace at which the line was typed
 */
export function bindNamespace(shown) {
  const earlier = selection;
  return () => connection.get().transaction?.namespace ?? (selection === earlier ? shown : selection.namespace);
}

/** @param {string} error */
const refusal = (error) => ({ error });

/** Executes a command as part of the prompt's connection, and returns its reply.
 * @param {string} namespace
 * @param {Bytes[]} words
 * @param {Command | undefined} command
 * @param {boolean} isUnlocked
 * @returns {Promise<unknown>}
 */
export async function call(namespace, words, command, isUnlocked) {
  const { transaction } = connection.get();
  const name = command?.name;
  if (transaction !== null) return within(transaction, words, command, isUnlocked);
  if (name === "EXEC" || name === "DISCARD") return refusal(`ERR ${name} without MULTI`);
  if (name === "SELECT") return select(words);
  if (name === "MULTI") {
    connection.set({ transaction: { namespace, commands: [], isAborted: false } });
    return "OK";
  }
  if (command && setsState(command, words)) return unsupported(command);
  const [reply] = await run(namespace, [words], isUnlocked && command?.readonly !== true ? "write" : "read");
  return reply;
}

/** Makes `EXEC` fail, as it does on a connection after a command was refused. */
export function abortTransaction() {
  const { transaction } = connection.get();
  if (transaction !== null) transaction.isAborted = true;
}

/** Without arguments, `HELLO` and `CONSISTENCY` only report. @param {Command} command @param {Bytes[]} words */
const setsState = (command, words) => command.changes_connection && (words.length > 1 || !["HELLO", "CONSISTENCY"].includes(command.name));

/** @param {Command} command */
const unsupported = (command) => refusal(`ERR ${command.name} changes the state of a connection, and this prompt has none: use kvorum cli`);

/** @param {Bytes[]} words */
async function select(words) {
  const [, name] = words;
  if (words.length !== 2 || typeof name !== "string") return refusal("ERR SELECT takes the number or name of a namespace");
  // An empty request fails if there is no such namespace, and a locked console may send it.
  await run(name, []);
  selection = { namespace: name };
  replace(link("prompt", { ns: name === "0" ? null : name }));
  return "OK";
}

/** @param {Transaction} transaction @param {Bytes[]} words @param {Command | undefined} command @param {boolean} isUnlocked */
async function within(transaction, words, command, isUnlocked) {
  const name = command?.name;
  if (name === "MULTI") return refusal("ERR MULTI calls can not be nested");
  if (name === "DISCARD" || name === "EXEC") {
    connection.set({ transaction: null });
    if (name === "DISCARD") return "OK";
    if (transaction.isAborted) return refusal("EXECABORT Transaction discarded because of previous errors.");
    const replies = await run(transaction.namespace, [["MULTI"], ...transaction.commands, ["EXEC"]], isUnlocked ? "write" : "read");
    const refused = replies.slice(0, -1).map(errorOf).find((error) => error !== null);
    return refused ? refusal(`EXECABORT Transaction discarded because of: ${refused}`) : replies.at(-1);
  }
  if (command?.changes_connection || transaction.commands.length === QUEUED_MAX) {
    abortTransaction();
    return refusal(command?.changes_connection ? `ERR this prompt cannot queue ${name}` : `ERR this prompt queues at most ${QUEUED_MAX} commands`);
  }
  transaction.commands.push(words);
  return "QUEUED";
}

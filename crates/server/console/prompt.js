// A prompt for any command, with completion and syntax hints.
import { get, textOf } from "./api.js";
import { raw, wrapped } from "./bytes.js";
import { abortTransaction, bindNamespace, call, connection } from "./connection.js";
import { useLive } from "./live.js";
import { lossOf } from "./losses.js";
import { Confirmation, focused } from "./parts.js";
import { Reply } from "./reply.js";
import { current, word } from "./route.js";
import { session } from "./session.js";
import { Text } from "./text.js";
import { html, useEffect, useRef, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */
/** @typedef {import("./route.js").Params} Params */
/** @typedef {{ name: string, summary: string, syntax: string, readonly: boolean, changes_connection: boolean }} Command */
/** @typedef {{ id: number, namespace: string, line: string, reply: unknown, trouble: string }} Entry */

const ENTRIES_MAX = 200;
const NAMED_MAX = 12;

/** Commands that need confirmation, with their effects. */
const DANGEROUS = new Map([
  ["FLUSHALL", "deletes all keys of all numbered databases"],
  ["FLUSHDB", "deletes all keys of this namespace"],
  ["FT.DROPINDEX", "drops an index, and with DD deletes all its documents"],
  ["SHUTDOWN", "shuts down this node"],
  ["NAMESPACE DROP", "deletes a namespace with all its keys"],
  ["STANDBY FOLLOW", "replaces the keys of this namespace with those of its source"],
  ["STANDBY REJOIN", "discards the changes of this namespace that were not replicated"],
  ["STANDBY CLUSTER FOLLOW", "replaces the keys of all namespaces with those of their source"],
  ["STANDBY CLUSTER REJOIN", "discards the changes of all namespaces that were not replicated"],
]);

/** The settings of `CONFIG SET` that change the selected namespace, with their names there. */
const CONFIG_NAMES = new Map([["maxmemory", "max-size"], ["maxmemory-policy", "eviction"]]);

/** The history, kept only in memory because lines may contain passwords. @type {Entry[]} */
let entries = [];
/** @type {string[]} */
const lines = [];
let last = 0;
let running = Promise.resolve();

const currentNamespace = () => connection.get().transaction?.namespace ?? word(current().params, "ns", "0");

const ESCAPED = new Map([["n", "\n"], ["r", "\r"], ["t", "\t"], ["b", "\b"], ["a", "\x07"]]);

/** Splits a line into words, with the quoting rules of redis-cli; null if a quote is not closed.
 * @param {string} line
 * @returns {Bytes[] | null}
 */
export function words(line) {
  const found = [];
  for (const { groups } of line.matchAll(/(?<space>\s+)|"(?<double>(?:[^"\\]|\\.)*)"(?=\s|$)|'(?<single>(?:[^'\\]|\\.)*)'(?=\s|$)|(?<plain>[^\s"'][^\s]*)|(?<wrong>.)/gsu)) {
    const { double, single, plain, wrong } = groups ?? {};
    if (wrong !== undefined) return null;
    if (plain !== undefined) found.push(plain);
    else if (single !== undefined) found.push(single.replaceAll("\\'", "'"));
    else if (double !== undefined) {
      /** @type {number[]} */
      const bytes = [];
      for (const [part, hex, escaped] of double.matchAll(/\\x([0-9a-fA-F]{2})|\\(.)|[^\\]+/gsu)) {
        if (hex) bytes.push(Number.parseInt(hex, 16));
        else bytes.push(...raw(escaped === undefined ? part : (ESCAPED.get(escaped) ?? escaped)));
      }
      found.push(wrapped(Uint8Array.from(bytes)));
    }
  }
  return found;
}

/** Returns the command that a line begins with. Its name has one or two words. @param {Command[]} commands @param {string} line */
function commandOf(commands, line) {
  const [first = "", second = ""] = line.trim().toUpperCase().split(/\s+/);
  return commands.find(({ name }) => name === `${first} ${second}`) ?? commands.find(({ name }) => name === first);
}

/** Returns the possible completions of a line, and their common prefix. @param {Command[]} commands @param {string} line */
function completion(commands, line) {
  const typed = line.trimStart().toUpperCase();
  if (typed === "") return { names: [], common: "" };
  const names = commands.map(({ name }) => name).filter((name) => name.startsWith(typed) && name !== typed);
  let common = names[0] ?? "";
  for (const name of names) while (!name.startsWith(common)) common = common.slice(0, -1);
  return { names, common };
}

/** @param {{ commands: Command[], line: string }} props */
function Hint({ commands, line }) {
  const { names } = completion(commands, line);
  const command = commandOf(commands, line);
  const more = names.length > NAMED_MAX ? ` … ${names.length - NAMED_MAX} more` : "";
  return html`<p class="hint" id="hint">${command ? html`<code>${command.syntax}</code> ${command.summary}` : html`<span class="dim">${names.slice(0, NAMED_MAX).join("  ")}${more}</span>`}</p>`;
}

/** @param {string} namespace @param {string} line @param {Command[]} commands @returns {Promise<Entry>} */
async function execute(namespace, line, commands) {
  last += 1;
  const entry = { id: last, namespace, line, reply: /** @type {unknown} */ (undefined), trouble: "" };
  const all = words(line);
  if (all === null) {
    abortTransaction();
    return { ...entry, trouble: "A quote is not closed, or something follows it without a space." };
  }
  const { isUnlocked } = session.get();
  // Quotes are removed first, so that `"MULTI"` is recognised too.
  const name = all.slice(0, 2).map((part) => (typeof part === "string" ? part : "?")).join(" ");
  let command;
  try {
    command = commandOf(commands.length > 0 ? commands : await loadCommands(), name);
    return { ...entry, reply: await call(namespace, all, command, isUnlocked) };
  } catch (error) {
    const isLocked = !isUnlocked && command?.readonly === false && command.name !== "SELECT";
    return { ...entry, trouble: isLocked ? `The console is locked: unlock it to send ${command?.name}.` : textOf(error) };
  }
}

/** Returns the word that confirms a line and what the line destroys, or null if it needs no confirmation.
 * @param {string} namespace
 * @param {string} line
 */
async function questionFor(namespace, line) {
  const all = (words(line) ?? []).map((part) => (typeof part === "string" ? part : "?"));
  const beginnings = [1, 2, 3].map((length) => all.slice(0, length).join(" ").toUpperCase());
  for (const [name, effect] of DANGEROUS) if (beginnings.includes(name)) return { name, effect };
  const [, both] = beginnings;
  const isConfig = both === "CONFIG SET";
  if (!isConfig && both !== "NAMESPACE SET") return null;
  /** @type {[string, string][]} */
  const settings = [];
  for (let at = isConfig ? 2 : 3; at < all.length; at += 2) {
    const setting = all[at] ?? "";
    settings.push([isConfig ? (CONFIG_NAMES.get(setting.toLowerCase()) ?? "") : setting, all[at + 1] ?? ""]);
  }
  const name = isConfig ? namespace : (all[2] ?? "");
  const effect = await lossOf(name, settings);
  return effect ? { name, effect } : null;
}

/** @returns {Promise<Command[]>} */
const loadCommands = async () => (await get("v1/commands")).commands;

/** @param {{ params: Params }} props */
export function Prompt({ params }) {
  const { transaction } = connection.use();
  const namespace = transaction?.namespace ?? word(params, "ns", "0");
  const [line, type] = useState(word(params, "line"));
  const [shown, show] = useState(entries);
  const [asked, ask] = useState(/** @type {{ id: number, namespace: string, line: string, name: string, effect: string } | null} */ (null));
  const pending = useRef((/** @type {boolean} */ _isConfirmed) => {});
  const isShown = useRef(true);
  // A question that is left unanswered would hold back all later lines.
  useEffect(() => () => {
    isShown.current = false;
    pending.current(false);
  }, []);
  const place = useRef(lines.length);
  const end = useRef(/** @type {HTMLElement | null} */ (null));
  const { data } = useLive(loadCommands, 0, []);
  const commands = data ?? [];
  useEffect(() => end.current?.scrollIntoView({ block: "nearest" }), [shown]);
  /** Waits for the user's answer if the line needs confirmation. @param {string} namespace @param {string} line @returns {Promise<boolean>} */
  const confirm = async (namespace, line) => {
    // The console may be unlocked before a transaction is sent.
    const mayWrite = session.get().isUnlocked || connection.get().transaction !== null;
    const question = mayWrite ? await questionFor(namespace, line) : null;
    if (question === null) return true;
    const isConfirmed = await new Promise((answer) => {
      if (!isShown.current) return answer(false);
      pending.current = answer;
      ask({ ...question, id: last, namespace, line });
    });
    ask(null);
    return isConfirmed;
  };
  /** @param {Entry} entry */
  const add = (entry) => {
    entries = [...entries, entry].slice(-ENTRIES_MAX);
    show(entries);
  };
  /** The browser would join pasted lines into one command. @param {ClipboardEvent} event */
  const paste = (event) => {
    const text = event.clipboardData?.getData("text") ?? "";
    if (!/[\r\n]/.test(text.trim())) return;
    event.preventDefault();
    last += 1;
    add({ id: last, namespace, line: text, reply: undefined, trouble: "Nothing was sent: paste one line at a time." });
  };
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    if (line.trim() === "") return;
    lines.push(line);
    place.current = lines.length;
    type("");
    // One line at a time, as on a connection: a SELECT decides where the next line goes.
    const namespaceOfLine = bindNamespace(currentNamespace());
    running = running.then(async () => {
      const namespace = namespaceOfLine();
      if (await confirm(namespace, line)) return add(await execute(namespace, line, commands));
      last += 1;
      add({ id: last, namespace, line, reply: undefined, trouble: "Not sent." });
    });
  };
  /** @param {KeyboardEvent} event */
  const press = (event) => {
    const step = event.key === "ArrowUp" ? -1 : event.key === "ArrowDown" ? 1 : 0;
    const { common } = completion(commands, line);
    if (step !== 0) {
      place.current = Math.min(lines.length, Math.max(0, place.current + step));
      type(lines[place.current] ?? "");
    } else if (event.key === "Tab" && !event.shiftKey && common.length > line.trimStart().length) type(common);
    else return;
    event.preventDefault();
  };
  return html`<h1 class="unseen">Prompt</h1>
    <div class="prompt">
      <div class="log" role="log" aria-label="Replies">${shown.map(
        (entry) => html`<div key=${entry.id} class="entry"><p class="line"><span class="dim">${entry.namespace}></span> <${Text} of=${entry.line} limit=${2000} /></p>
          ${entry.trouble ? html`<p class="bad">${entry.trouble}</p>` : html`<${Reply} of=${entry.reply} />`}</div>`,
      )}<span ref=${end}></span></div>
      <form onSubmit=${submit}>
        <label><span>${namespace}${transaction && " (MULTI)"}></span> <input name="line" aria-label=${`Command for namespace ${namespace}`} aria-describedby="hint" autocomplete="off" autocapitalize="off" spellcheck=${false} ref=${focused}
          value=${line} onInput=${(/** @type {any} */ event) => type(event.target.value)} onKeyDown=${press} onPaste=${paste} /></label>
        <button type="submit">Send</button>
      </form>
      <${Hint} commands=${commands} line=${line} />
    </div>
    ${asked && html`<${Confirmation} key=${asked.id} title="Confirm the command" about=${[asked.namespace, asked.line]} name=${asked.name} label="Send" act=${() => pending.current(true)} onClose=${() => pending.current(false)}>
      <p><code>${asked.namespace}> <${Text} of=${asked.line} limit=${200} /></code></p><p>It ${asked.effect}.</p></${Confirmation}>`}`;
}

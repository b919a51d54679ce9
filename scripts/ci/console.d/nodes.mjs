// Runs local nodes on free ports, with temporary data directories.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

const START_MS = 60_000;
/** The number of keys per MSET. */
const AT_ONCE = 1000;
const folder = mkdtempSync(join(tmpdir(), "kvorum-console-"));
const running = new Set();

/** Polls `isSo` until its result is truthy, and returns that result. */
export async function until(what, isSo, within = START_MS) {
  const end = Date.now() + within;
  for (;;) {
    const found = await isSo();
    if (found) return found;
    assert.ok(Date.now() < end, `${what}: not within ${within} ms`);
    await new Promise((done) => setTimeout(done, 50));
  }
}

async function freePorts(count) {
  const doors = await Promise.all(Array.from({ length: count }, () => new Promise((done) => {
    const door = createServer().listen(0, "127.0.0.1", () => done(door));
  })));
  const ports = doors.map((door) => door.address().port);
  await Promise.all(doors.map((door) => new Promise((done) => door.close(done))));
  return ports;
}

export class Node {
  /** Creates a node that keeps its ports and data across restarts. */
  static async make(name, flags = []) {
    const node = new Node();
    const [resp, http, peer] = await freePorts(3);
    return Object.assign(node, { name, flags, resp, http, peer, console: `http://127.0.0.1:${http}/console` });
  }

  async start() {
    const words = ["serve", "--name", this.name, "--data", join(folder, this.name), "--resp", `127.0.0.1:${this.resp}`, "--http", `127.0.0.1:${this.http}`];
    this.process = spawn(process.env.KVORUM, [...words, "--memory", "256MiB", "--log", "error", ...this.flags], { stdio: ["ignore", "pipe", "inherit"] });
    running.add(this.process);
    let said = "";
    this.process.stdout.on("data", (text) => {
      said += text;
    });
    await until(`${this.name} starts`, () => {
      assert.equal(this.process.exitCode, null, `${this.name} exited: ${said}`);
      return said.includes("stop with");
    });
    return said;
  }

  ready() {
    return until(`${this.name} is ready`, async () => (await fetch(`http://127.0.0.1:${this.http}/readyz`).catch(() => null))?.ok);
  }

  async kill() {
    const ended = new Promise((done) => this.process.once("exit", done));
    this.process.kill("SIGKILL");
    await ended;
    running.delete(this.process);
  }

  /** Returns the CPU time of all the node's threads so far, in milliseconds. */
  cpuMs() {
    const tasks = `/proc/${this.process.pid}/task`;
    const spent = (task) => Number(readFileSync(`${tasks}/${task}/schedstat`, "utf8").split(" ")[0]);
    return readdirSync(tasks).reduce((sum, task) => sum + spent(task), 0) / 1e6;
  }

  /** Runs redis-cli and returns its output. */
  cli(...words) {
    return execFileSync("redis-cli", ["-p", String(this.resp), ...words], { encoding: "utf8" }).trimEnd();
  }

  /** Writes `count` keys with MSET, as fast as the node accepts them. */
  async fill(count, nameOf) {
    const socket = connect(this.resp, "127.0.0.1");
    let replies = 0;
    socket.on("data", (data) => {
      // Each reply is `+OK` and may be split between chunks, so count the plus signs.
      for (const byte of data) replies += byte === 0x2b ? 1 : 0;
    });
    let commands = 0;
    for (let from = 0; from < count; from += AT_ONCE) {
      const keys = Array.from({ length: Math.min(AT_ONCE, count - from) }, (_, place) => nameOf(from + place));
      const words = keys.map((key) => `$${key.length}\r\n${key}\r\n$1\r\nv\r\n`);
      commands += 1;
      if (!socket.write(`*${2 * keys.length + 1}\r\n$4\r\nMSET\r\n${words.join("")}`)) await once(socket, "drain");
    }
    await until(`${count} keys are written`, () => replies === commands);
    socket.destroy();
  }
}

/** Starts a cluster of three nodes. */
export async function three() {
  const nodes = await Promise.all(["n1", "n2", "n3"].map((name) => Node.make(name)));
  const peers = nodes.map((node) => `${node.name}=127.0.0.1:${node.peer}`).join(",");
  for (const node of nodes) node.flags = ["--peers", peers];
  await Promise.all(nodes.map((node) => node.start()));
  await Promise.all(nodes.map((node) => node.ready()));
  return nodes;
}

export function end() {
  for (const process of running) process.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 5, retryDelay: 100 });
}

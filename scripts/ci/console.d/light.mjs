// A light load of sequential GETs with pauses. It runs in its own thread, so that the rest of this program
// does not affect the measured latency.
import { once } from "node:events";
import { connect } from "node:net";
import { setTimeout as pause } from "node:timers/promises";
import { isMainThread, parentPort, Worker, workerData } from "node:worker_threads";

/** Milliseconds between two commands. */
const PAUSE_MS = 3;

/** Runs the load, and returns the latency of each command, in milliseconds.
 * @param {number} port
 * @param {string[]} keys
 * @param {number} ms the duration of the load
 * @returns {Promise<number[]>}
 */
export async function lightLoad(port, keys, ms) {
  const [times] = await once(new Worker(new URL(import.meta.url), { workerData: { port, keys, ms } }), "message");
  return times;
}

/** @param {number[]} times */
export const p99 = (times) => times.toSorted((one, other) => one - other)[Math.floor(times.length * 0.99)];

async function load({ port, keys, ms }) {
  const socket = connect({ port, host: "127.0.0.1", noDelay: true });
  await once(socket, "connect");
  const times = [];
  const end = performance.now() + ms;
  for (let number = 0; performance.now() < end; number += 1) {
    const key = keys[number % keys.length];
    const begun = performance.now();
    socket.write(`*2\r\n$3\r\nGET\r\n$${key.length}\r\n${key}\r\n`);
    // The values are short, so each reply arrives in one piece.
    await once(socket, "data");
    times.push(performance.now() - begun);
    await pause(PAUSE_MS);
  }
  socket.destroy();
  return times;
}

if (!isMainThread) parentPort.postMessage(await load(workerData));

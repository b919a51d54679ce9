// Tests that BullMQ works off a backlog of due delayed jobs while a producer keeps adding jobs. The script that
// moves the backlog is long-running, and the producer writes its keys. Usage: node bullmq_backlog.mjs PORT…
import assert from "node:assert/strict";
import { Queue, Worker } from "bullmq";

const BACKLOG = 1000;
const ports = process.argv.slice(2).map(Number);
/** @param {number} place */
const options = (place) => ({ connection: { host: "127.0.0.1", port: ports[place % ports.length], maxRetriesPerRequest: null } });
// The hash tag keeps the queue in one replica group, where a long script holds its keys.
const NAME = "{backlog}";

const queue = new Queue(NAME, options(0));
await queue.addBulk(Array.from({ length: BACKLOG }, () => ({ name: "old", data: {}, opts: { delay: 1 } })));

/** @type {string[]} */
const done = [];
/** @type {Error[]} */
const errors = [];
const worker = new Worker(NAME, async (job) => job.name === "old" && done.push(String(job.id)), { ...options(1), concurrency: 20 });
worker.on("error", (error) => errors.push(error));
// New jobs have a long delay, so that the worker's time goes to the backlog.
while (done.length < BACKLOG && errors.length === 0) await queue.add("new", {}, { delay: 3_600_000 });

assert.deepEqual(errors, []);
assert.equal(new Set(done).size, BACKLOG);
await worker.close();
await queue.close();

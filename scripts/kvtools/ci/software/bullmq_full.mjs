// Tests that BullMQ runs every accepted job of a namespace that keeps reaching its max-size. In each round, a producer
// adds jobs until it is refused, and only then does a worker start. Usage: node bullmq_full.mjs PORT…
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setTimeout as pause } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

const DATABASE = 13;
// The options of the jobs in each round. Each kind begins with another command when a worker takes it.
const ROUNDS = [{ delay: 1 }, {}, { priority: 1 }, { attempts: 2, backoff: 1 }];
const ports = process.argv.slice(2).map(Number);
/** @param {number} place */
const connection = (place) => ({ host: "127.0.0.1", port: ports[place % ports.length], db: DATABASE, maxRetriesPerRequest: null });

const admin = new Redis(connection(0));
const queue = new Queue("full", { connection: connection(0) });
/** @param {string} size */
const limit = (size) => admin.call("NAMESPACE", "SET", DATABASE, "max-size", size);

/**
 * Adds jobs until the namespace is full, and returns the ids of those that were accepted.
 * @param {object} options
 */
async function fill(options) {
  /** @type {Set<string | undefined>} */
  const accepted = new Set();
  for (;;) {
    try {
      const job = await queue.add("job", randomBytes(30_000).toString("base64"), { ...options, removeOnComplete: true });
      accepted.add(job.id);
    } catch (error) {
      assert.match(String(error), /OOM/);
      if (accepted.size >= 40) return accepted;
      // The space of the previous round is not measured yet.
      await pause(50);
    }
  }
}

for (const options of ROUNDS) {
  await limit("2MiB");
  const waiting = await fill(options);
  // The namespace now stays full until half of the jobs are done.
  await limit("1MiB");

  const worker = new Worker("full", async (job) => assert.equal(job.attemptsStarted, job.opts.attempts || 1), { connection: connection(1), concurrency: 5 });
  worker.on("error", (error) => assert.match(String(error), /OOM/));
  worker.on("completed", (job) => assert.ok(waiting.delete(job.id), `job ${job.id} was refused, or ran twice`));
  const deadline = Date.now() + 40_000;
  while (waiting.size > 0 && Date.now() < deadline) await pause(20);
  assert.equal(waiting.size, 0, `${waiting.size} jobs with ${JSON.stringify(options)} did not run`);
  await worker.close();
}

await limit("off");
await queue.close();
admin.disconnect();

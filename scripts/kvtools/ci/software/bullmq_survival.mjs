// Runs BullMQ while nodes are killed. Jobs are enqueued and run until standard input is closed. Then every
// job must have run, and none may remain. Usage: node bullmq_survival.mjs DATABASE PORT…
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";

const [db, ...ports] = process.argv.slice(2).map(Number);
const EVERY_MS = 20;
const WITHIN_MS = 40_000;
const options = (place) => ({ connection: { host: "127.0.0.1", port: ports[place % ports.length], db, maxRetriesPerRequest: null } });

const errors = new Map();
const count = (error) => errors.set(error.message, (errors.get(error.message) ?? 0) + 1);
const done = new Map();
// If a worker loses a job's lock, the next check for stalled jobs gives the job to another worker.
const care = { lockDuration: 3_000, stalledInterval: 1_000, maxStalledCount: 100, concurrency: 5 };
const work = async ({ data }) => {
  done.set(data.number, (done.get(data.number) ?? 0) + 1);
  return data.number;
};
const workers = ports.map((_, place) => new Worker("survival", work, { ...options(place), ...care }));
const queue = new Queue("survival", options(0));
for (const each of [queue, ...workers]) each.on("error", count);
await Promise.all(workers.map((worker) => worker.waitUntilReady()));

let ends = false;
process.stdin.on("end", () => {
  ends = true;
});
process.stdin.resume();
console.log("works");
let added = 0;
let slowest = 0;
while (!ends) {
  const begun = Date.now();
  try {
    // With an explicit id, a retry adds nothing if the first attempt succeeded.
    await queue.add("add", { number: added }, { jobId: `job-${added}`, attempts: 100, removeOnComplete: true });
    added += 1;
  } catch (error) {
    count(error);
  }
  slowest = Math.max(slowest, Date.now() - begun);
  await sleep(EVERY_MS);
}
const kinds = ["wait", "active", "delayed", "prioritized", "failed", "paused"];
const deadline = Date.now() + WITHIN_MS;
let counts;
do {
  await sleep(50);
  counts = await queue.getJobCounts(...kinds);
} while (Object.values(counts).some((left) => left > 0) && Date.now() < deadline);
const lost = Array.from({ length: added }, (_, number) => number).filter((number) => !done.has(number));
const twice = [...done.values()].filter((times) => times > 1).length;
console.log(`BullMQ: ${added} jobs, ${twice} done more than once, the slowest added in ${slowest} ms, errors ${JSON.stringify(Object.fromEntries(errors))}`);
assert.deepEqual(lost, [], "jobs were lost");
assert.deepEqual(counts, Object.fromEntries(kinds.map((kind) => [kind, 0])), "jobs are stuck");
await Promise.all([...workers, queue].map((each) => each.close()));

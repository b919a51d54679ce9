// Runs Bull while nodes join or are killed. Jobs are enqueued and run until standard input is closed. Then
// every job must have run, and none may remain. Usage: node bull_survival.mjs DATABASE PORT
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import Queue from "bull";

const [db, port] = process.argv.slice(2).map(Number);
const EVERY_MS = 20;
const WITHIN_MS = 40_000;

const errors = new Map();
const count = (error) => errors.set(error.message, (errors.get(error.message) ?? 0) + 1);
const done = new Map();
// If the worker loses a job's lock, the next check for stalled jobs requeues the job.
const settings = { lockDuration: 3_000, stalledInterval: 1_000, maxStalledCount: 100 };
// BullMQ runs in the same database with the same key prefix, so the name must differ from that of its queue.
const queue = new Queue("classic", { redis: { host: "127.0.0.1", port, db }, settings });
queue.on("error", count);
queue.process(5, async ({ data }) => {
  done.set(data.number, (done.get(data.number) ?? 0) + 1);
});
await queue.add({ number: -1 }, { removeOnComplete: true });
while (done.size === 0) await sleep(50);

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
    await queue.add({ number: added }, { jobId: `job-${added}`, attempts: 100, removeOnComplete: true });
    added += 1;
  } catch (error) {
    count(error);
  }
  slowest = Math.max(slowest, Date.now() - begun);
  await sleep(EVERY_MS);
}
const deadline = Date.now() + WITHIN_MS;
let left;
do {
  await sleep(50);
  left = Object.entries(await queue.getJobCounts()).filter(([, jobs]) => jobs > 0);
} while (left.length > 0 && Date.now() < deadline);
const lost = Array.from({ length: added }, (_, number) => number).filter((number) => !done.has(number));
const twice = [...done.values()].filter((times) => times > 1).length;
console.log(`Bull: ${added} jobs, ${twice} done more than once, the slowest added in ${slowest} ms, errors ${JSON.stringify(Object.fromEntries(errors))}`);
assert.ok(added > 0, "no job was enqueued");
assert.deepEqual(lost, [], "jobs were lost");
assert.deepEqual(left, [], "jobs are stuck");
await queue.close();

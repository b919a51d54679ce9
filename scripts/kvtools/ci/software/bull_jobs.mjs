// Tests Bull with immediate, delayed and retried jobs. Each runs once. Usage: node bull_jobs.mjs PORT…
import assert from "node:assert/strict";
import Queue from "bull";

const JOBS = 100;
const DATABASE = 12;
const queues = process.argv.slice(2).map((port) => new Queue("jobs", { redis: { host: "127.0.0.1", port: Number(port), db: DATABASE } }));

const done = [];
async function work({ id, data, attemptsMade }) {
  // A job with `tries` fails until that attempt.
  if (attemptsMade + 1 < data.tries) throw new Error(`failed at try ${attemptsMade + 1}`);
  done.push(id);
  return data.tries ?? data.number + 1;
}
const errors = [];
for (const each of queues) {
  // Each wait for a result adds listeners.
  each.setMaxListeners(0);
  each.on("error", (error) => errors.push(error.message));
  each.process(5, work);
}
const queue = queues.at(-1);

const jobs = await queue.addBulk(Array.from({ length: JOBS }, (_, number) => ({ data: { number } })));
assert.deepEqual(await Promise.all(jobs.map((job) => job.finished())), Array.from({ length: JOBS }, (_, number) => number + 1));

const begun = Date.now();
const later = await queue.add({ number: 1 }, { delay: 500 });
assert.equal(await later.finished(), 2);
assert.ok(Date.now() - begun >= 490);

const tried = await queue.add({ tries: 3 }, { attempts: 3, backoff: 50 });
assert.equal(await tried.finished(), 3);
const givenUp = await queue.add({ tries: 3 }, { attempts: 2, backoff: 50 });
await assert.rejects(givenUp.finished(), /failed at try 2/);
assert.deepEqual((await queue.getFailed()).map(({ id }) => id), [givenUp.id]);

// Every job ran exactly once.
const all = JOBS + 2;
assert.deepEqual([done.length, new Set(done).size], [all, all]);
assert.deepEqual(await queue.getJobCounts(), { waiting: 0, active: 0, delayed: 0, paused: 0, completed: all, failed: 1 });
assert.deepEqual(errors, []);
await Promise.all(queues.map((each) => each.close()));
// The timers of Bull's polling for results would keep the process alive.
process.exit();

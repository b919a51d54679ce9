// Tests BullMQ with immediate, delayed and retried jobs. Each runs once, and its events arrive through a
// stream. Usage: node bullmq_jobs.mjs PORT…
import assert from "node:assert/strict";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";

const JOBS = 100;
const ports = process.argv.slice(2).map(Number);
const options = (place) => ({
  connection: { host: "127.0.0.1", port: ports[place % ports.length], maxRetriesPerRequest: null },
});

const done = [];
const work = {
  add: ({ data }) => data.number + 1,
  // Fails until attempt number `tries`.
  retry({ data, attemptsMade }) {
    if (attemptsMade + 1 < data.tries) throw new Error(`failed at try ${attemptsMade + 1}`);
    return attemptsMade + 1;
  },
  async sum(job) {
    const parts = Object.values(await job.getChildrenValues());
    return parts.reduce((sum, part) => sum + part, 0);
  },
};
const workers = [0, 1, 2].map(
  (place) =>
    new Worker(
      "jobs",
      async (job) => {
        const result = await work[job.name](job);
        done.push(job.id);
        return result;
      },
      { ...options(place), concurrency: 5 },
    ),
);
const queue = new Queue("jobs", options(0));
// Each wait for a result adds a listener.
queue.setMaxListeners(0);
const events = new QueueEvents("jobs", options(1));
const heard = { completed: [], failed: [], delayed: [] };
for (const [name, ids] of Object.entries(heard)) events.on(name, ({ jobId }) => ids.push(jobId));
await Promise.all([events, ...workers].map((each) => each.waitUntilReady()));
const result = (job) => job.waitUntilFinished(events, 40_000);

const jobs = await queue.addBulk(Array.from({ length: JOBS }, (_, number) => ({ name: "add", data: { number } })));
assert.deepEqual(await Promise.all(jobs.map(result)), Array.from({ length: JOBS }, (_, number) => number + 1));

const begun = Date.now();
const later = await queue.add("add", { number: 1 }, { delay: 500 });
assert.equal(await result(later), 2);
assert.ok(Date.now() - begun >= 490);

const backoff = { type: "fixed", delay: 50 };
const tried = await queue.add("retry", { tries: 3 }, { attempts: 3, backoff });
assert.equal(await result(tried), 3);
const givenUp = await queue.add("retry", { tries: 3 }, { attempts: 2, backoff });
await assert.rejects(result(givenUp), /failed at try 2/);
assert.deepEqual((await queue.getFailed()).map(({ id }) => id), [givenUp.id]);

// A job that waits for others.
const flows = new FlowProducer(options(2));
const children = [1, 2, 3].map((number) => ({ name: "add", queueName: "jobs", data: { number } }));
const { job: parent } = await flows.add({ name: "sum", queueName: "jobs", children });
assert.equal(await result(parent), 9);

// Every job ran exactly once, and every event arrived exactly once.
const all = JOBS + 3 + children.length;
assert.deepEqual([done.length, new Set(done).size], [all, all]);
assert.deepEqual([heard.completed.length, new Set(heard.completed).size], [all, all]);
assert.deepEqual(heard.failed, [givenUp.id]);
assert.ok(heard.delayed.includes(later.id) && heard.delayed.includes(tried.id));
assert.deepEqual(await queue.getJobCounts("wait", "active", "delayed", "completed", "failed"), { wait: 0, active: 0, delayed: 0, completed: all, failed: 1 });

// Trimming removes the oldest entries of the event stream.
assert.ok((await queue.trimEvents(10)) > 0);
await Promise.all([...workers, events, flows, queue].map((each) => each.close(each instanceof Worker)));

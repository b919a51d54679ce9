// Arguments: begin|finish PORT. The first run adds jobs and exits in the middle of them, and the second finishes them.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, Worker } from "bullmq";

const JOBS = 600;
const [phase, port] = process.argv.slice(2);
const options = { connection: { host: "127.0.0.1", port: Number(port), maxRetriesPerRequest: null } };
const queue = new Queue("regions", options);

if (phase === "begin") {
  const children = Array.from({ length: JOBS }, (_, number) => ({ name: "child", queueName: "regions", data: { number }, opts: [{}, { delay: 2000 }, { priority: 5 }][number % 3] }));
  await new FlowProducer(options).add({ name: "sum", queueName: "regions", opts: { jobId: "sum" }, children });
}

let started = 0;
/** @param {import("bullmq").Job} job */
async function work(job) {
  started += 1;
  if (phase === "begin" && started === JOBS / 4) process.exit(0);
  return job.name === "sum" ? Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value) : job.data.number;
}

const worker = new Worker("regions", work, { ...options, lockDuration: 2000, stalledInterval: 500, maxStalledCount: 100, concurrency: 5 });
while ((await queue.getCompletedCount()) <= JOBS) await sleep(50);
assert.equal((await queue.getJob("sum"))?.returnvalue, (JOBS * (JOBS - 1)) / 2);
assert.ok(started < JOBS, "completed jobs have run again");
console.log(`BullMQ: ${started} of ${JOBS + 1} jobs ran after the promotion`);
await Promise.all([worker.close(), queue.close()]);

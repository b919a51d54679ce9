// Arguments: SENTINEL_ADDRESS… Adds and runs jobs until its input ends, and then checks that each one that has waited for
// the standby is completed.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

const sentinels = process.argv.slice(2).map((address) => ({ host: address.split(":")[0], port: Number(address.split(":")[1]) }));
const connection = { sentinels, name: "0", username: "app", password: "secret", db: 1, maxRetriesPerRequest: null };

/** @param {Error} error */
function report(error) {
  assert.doesNotMatch(error.message, /NOPERM|WRONGPASS/);
}

const client = new Redis(connection).on("error", report);
const queue = new Queue("application", { connection }).on("error", report);
const worker = new Worker("application", async (job) => job.data, { connection, lockDuration: 2000, stalledInterval: 500, maxStalledCount: 100 });
worker.on("error", report).on("completed", (job) => console.log(job.id));

let isRunning = true;
process.stdin.resume().on("end", () => (isRunning = false));

/** @type {string[]} */
const safe = [];
for (let number = 0; isRunning; number += 1) {
  try {
    const jobId = `job-${number}`;
    // The transaction of the job and the wait may reach different regions, so the job is looked up after the wait.
    await queue.add("job", { number }, { jobId });
    if ((await client.call("STANDBY", "WAIT", 200)) === 1 && (await queue.getJob(jobId))) safe.push(jobId);
  } catch (error) {
    report(/** @type {Error} */ (error));
    await sleep(50);
  }
}

assert.ok(safe.length > 0);
for (const jobId of safe) {
  assert.ok(await queue.getJob(jobId), `${jobId} is lost`);
  while ((await queue.getJobState(jobId)) !== "completed") await sleep(50);
}
await Promise.all([worker.close(), queue.close(), client.quit()]);
console.log(`BullMQ: all ${safe.length} jobs that waited for the standby are completed`);

// Runs one application's load, and prints the operations that it has completed, the seconds that they took, and the
// operations including those of the warm-up.
// Usage: node loads.mjs LOAD PORT SECONDS
import { setTimeout as pause } from "node:timers/promises";
import BeeQueue from "bee-queue";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

const [, , name, port, seconds] = process.argv;
const address = { host: "127.0.0.1", port: Number(port) };
const IN_FLIGHT = 64;
const USERS = 10_000;
/** The numbers of producers and of workers of a queue. */
const PARTIES = 20;
/** The number of waiting jobs at which the producers pause, so that the rate is that of whole jobs. */
const WAITING_MAX = 200;
const LIMITER = `local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return {count, redis.call('PTTL', KEYS[1])}`;

let completed = 0;
const user = () => `user:${Math.floor(Math.random() * USERS)}`;
const complete = () => {
  completed += 1;
};

/** Repeats `step` in `count` concurrent loops. @param {number} count @param {() => Promise<unknown>} step */
function repeat(count, step) {
  for (let loop = 0; loop < count; loop += 1) {
    (async () => {
      for (;;) await step();
    })();
  }
}

/** @param {() => Promise<unknown>} add */
function produce(add) {
  let added = 0;
  repeat(PARTIES, () => {
    if (added - completed >= WAITING_MAX) return pause(1);
    added += 1;
    return add();
  });
}

/** @type {Record<string, () => Promise<void>>} */
const LOADS = {
  async script() {
    const redis = new Redis(address);
    const digest = String(await redis.script("LOAD", LIMITER));
    repeat(IN_FLIGHT, () => redis.evalsha(digest, 1, user(), 60_000).then(complete));
  },
  async multi() {
    const redis = new Redis(address);
    repeat(IN_FLIGHT, () => {
      const key = user();
      return redis.multi().incr(key).expire(key, 60).exec().then(complete);
    });
  },
  async "bee-queue"() {
    const queue = new BeeQueue("bee", { redis: address, removeOnSuccess: true, getEvents: false, storeJobs: false });
    await queue.ready();
    queue.process(PARTIES, async () => complete());
    produce(() => queue.createJob({ user: user() }).save());
  },
  async bullmq() {
    const connection = { ...address, maxRetriesPerRequest: null };
    const queue = new Queue("bull", { connection });
    await new Worker("bull", async () => complete(), { connection, concurrency: PARTIES }).waitUntilReady();
    produce(() => queue.add("job", { user: user() }, { removeOnComplete: true }));
  },
};

await LOADS[name]();
// The first second warms up the client's compiler and the server's caches.
await pause(1000);
const [before, begun] = [completed, performance.now()];
await pause(Number(seconds) * 1000);
console.log(completed - before, (performance.now() - begun) / 1000, completed);
process.exit(0);

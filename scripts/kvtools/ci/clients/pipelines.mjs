// Sends a pipeline of 500 MB that mixes SETs and GETs: every tenth value is read back in the same pipeline.
// Usage: node pipelines.mjs PORT
import assert from "node:assert/strict";
import Redis from "ioredis";

const port = Number(process.argv[2]);
const valueBytes = 100_000;
const readEvery = 10;
const count = Math.floor((500_000_000 / valueBytes) * (readEvery / (readEvery + 1)));
const value = (number) => Buffer.alloc(valueBytes, `${String(number).padStart(9, "0")},`);
const redis = new Redis({ port, host: "127.0.0.1" });
const pipeline = redis.pipeline();
for (let number = 0; number < count; number += 1) {
  pipeline.set(`i:${number}`, value(number));
  if (number % readEvery === 0) pipeline.getBuffer(`i:${number}`);
}
const replies = (await pipeline.exec())[Symbol.iterator]();
const next = () => {
  const [error, reply] = replies.next().value;
  assert.equal(error, null);
  return reply;
};
for (let number = 0; number < count; number += 1) {
  assert.equal(next().toString(), "OK");
  if (number % readEvery === 0) assert.ok(value(number).equals(next()), `value ${number}`);
}
await redis.quit();
console.log("pipelines ok");

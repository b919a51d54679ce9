// Tests that rate-limiter-flexible enforces one limit across all servers. Usage: node limiter.mjs PORT…
import assert from "node:assert/strict";
import Redis from "ioredis";
import { RateLimiterRedis } from "rate-limiter-flexible";

const clients = process.argv.slice(2).map((port) => new Redis({ port: Number(port), host: "127.0.0.1" }));
const limiters = (options) => clients.map((storeClient) => new RateLimiterRedis({ storeClient, ...options }));

// Thirty requests at once, through all servers: exactly ten pass.
const logins = limiters({ keyPrefix: "login", points: 10, duration: 60, blockDuration: 120 });
const tries = await Promise.allSettled(Array.from({ length: 30 }, (_, i) => logins[i % logins.length].consume("ada")));
assert.equal(tries.filter(({ status }) => status === "fulfilled").length, 10);
const refused = tries.filter(({ status }) => status === "rejected").map(({ reason }) => reason);
assert.ok(refused.every(({ remainingPoints, msBeforeNext }) => remainingPoints === 0 && msBeforeNext > 0 && msBeforeNext <= 120_000));

const last = logins[logins.length - 1];
assert.ok((await last.get("ada")).msBeforeNext > 60_000);
assert.equal((await last.consume("grace", 4)).remainingPoints, 6);
assert.equal((await logins[0].reward("grace", 3)).consumedPoints, 1);
assert.equal(await logins[0].delete("ada"), true);
assert.equal((await last.consume("ada")).remainingPoints, 9);

// The count resets when the window has passed.
const [short] = limiters({ keyPrefix: "short", points: 1, duration: 1 });
await short.consume("ada");
const { msBeforeNext } = await short.consume("ada").catch((refusal) => refusal);
assert.ok(msBeforeNext > 0 && msBeforeNext <= 1000);
await new Promise((resolve) => setTimeout(resolve, msBeforeNext + 20));
await short.consume("ada");

await Promise.all(clients.map((client) => client.quit()));

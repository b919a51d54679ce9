// Tests that Redlock grants a lock to one holder at a time. Usage: node redlock.mjs PORT…
// The nodes of a cluster are one store, not independent voters, so each holder connects to only one of them.
import assert from "node:assert/strict";
import Redis from "ioredis";
import Redlock from "redlock";

const clients = process.argv.slice(2).map((port) => new Redis({ port: Number(port), host: "127.0.0.1" }));
const [mine, rival] = [clients[0], clients[clients.length - 1]].map((client) => new Redlock([client], { retryCount: 0 }));

const lock = await mine.lock(["order:7", "order:8"], 30_000);
await assert.rejects(rival.lock("order:8", 30_000), { name: "LockError" });
const longer = await lock.extend(60_000);
assert.ok((await clients[0].pttl("order:7")) > 30_000);
await longer.unlock();
await assert.rejects(longer.unlock(), { name: "LockError" });

const next = await rival.lock("order:8", 200);
// Retries until the rival's lock has expired.
const patient = new Redlock([clients[0]], { retryCount: 500, retryDelay: 20 });
const last = await patient.lock("order:8", 30_000);
await assert.rejects(next.extend(1000), { name: "LockError" });
await last.unlock();

await Promise.all(clients.map((client) => client.quit()));

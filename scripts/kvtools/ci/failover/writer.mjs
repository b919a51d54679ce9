// Does the same as writer.py with ioredis or node-redis, whichever NAME begins with.
//
// Usage: node writer.mjs NAME primary|replica SENTINEL_ADDRESS…
import { setTimeout } from "node:timers/promises";

/** @typedef {{ append: (value: string) => Promise<unknown>, read: () => Promise<unknown> }} Store */

const EVERY_MS = 5;
const [client = "", role = "", ...addresses] = process.argv.slice(2);
const name = "mymaster";
// The hash tag selects slot 0, which the primary leads even if there are several replica groups.
const key = `{06S}${client}`;
const sentinels = addresses.map((address) => address.split(":")).map(([host = "", port]) => ({ host, port: Number(port) }));

/** @returns {Promise<Store>} */
async function ioredis() {
  const { Redis } = await import("ioredis");
  const detector = client.includes("detector") ? { failoverDetector: true, sentinelCommandTimeout: 1000 } : {};
  const redis = new Redis({ sentinels, name, connectionName: client, role: role === "replica" ? "slave" : "master", ...detector });
  redis.on("error", (error) => console.error(String(error)));
  return { append: (value) => redis.rpush(key, value), read: () => redis.get("greeting") };
}

/** @returns {Promise<Store>} */
async function nodeRedis() {
  const { createSentinel } = await import("redis");
  const replicaPoolSize = role === "replica" ? 1 : 0;
  const redis = createSentinel({ name, sentinelRootNodes: sentinels, nodeClientOptions: { name: client }, replicaPoolSize });
  redis.on("error", (error) => console.error(String(error)));
  await redis.connect();
  return { append: (value) => redis.rPush(key, value), read: () => redis.get("greeting") };
}

const store = await (client.startsWith("ioredis") ? ioredis() : nodeRedis());
for (let number = 0; ; number++) {
  try {
    if (role !== "replica") await store.append(String(number));
    else if ((await store.read()) !== "hello") throw new Error("wrong value");
    console.log(`ok ${number}`);
  } catch (error) {
    console.log(`error ${number} ${error}`);
  }
  await setTimeout(EVERY_MS);
}

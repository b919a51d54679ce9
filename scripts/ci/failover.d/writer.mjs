// Appends 0, 1, 2… to a list until it is killed. Prints `ok N` or `error N MESSAGE` for each number.
//
// Usage: node writer.mjs CLIENT SERVICE SENTINEL_PORT…
import { setTimeout } from "node:timers/promises";
import { Redis } from "ioredis";
import { createSentinel } from "redis";

/** @typedef {(value: string) => Promise<unknown>} Append */

const EVERY_MS = 5;
const [client = "", name = "", ...ports] = process.argv.slice(2);
// The hash tag selects slot 0, which the primary leads even if there are several replica groups.
const key = `{06S}${client}`;
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));

/**
 * @param {import("ioredis").RedisOptions} options
 * @returns {Append}
 */
function ioredis(options) {
  const redis = new Redis({ sentinels, name, connectionName: client, ...options });
  redis.on("error", (error) => console.error(String(error)));
  return (value) => redis.rpush(key, value);
}

/** @returns {Promise<Append>} */
async function nodeRedis() {
  const redis = createSentinel({ name, sentinelRootNodes: sentinels, nodeClientOptions: { name: client } });
  redis.on("error", (error) => console.error(String(error)));
  await redis.connect();
  return (value) => redis.rPush(key, value);
}

/** @type {Record<string, () => Append | Promise<Append>>} */
const clients = {
  ioredis: () => ioredis({}),
  "ioredis-detector": () => ioredis({ failoverDetector: true, sentinelCommandTimeout: 1000 }),
  "ioredis-replica": () => ioredis({ role: "slave" }),
  "node-redis": nodeRedis,
};

const append = await clients[client]?.();
if (!append) throw new Error(`unknown client: ${client}`);
for (let number = 0; ; number++) {
  try {
    await append(String(number));
    console.log(`ok ${number}`);
  } catch (error) {
    console.log(`error ${number} ${error}`);
  }
  await setTimeout(EVERY_MS);
}

// Tests that two socket.io servers reach each other's clients through the Redis adapters.
// Usage: node socket_servers.mjs PORT…
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { createAdapter, createShardedAdapter } from "@socket.io/redis-adapter";
import Redis from "ioredis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

const ports = process.argv.slice(2).map(Number);
const redisOf = (server) => new Redis({ port: server === 0 ? ports[0] : ports[ports.length - 1], host: "127.0.0.1" });
const told = (socket, event) => new Promise((resolve) => socket.once(event, (...words) => resolve(words)));

async function begin(adapter, number) {
  const redis = [redisOf(number), redisOf(number)];
  const http = createServer();
  const server = new Server(http, { adapter: adapter(...redis) });
  server.on("connection", (socket) => socket.on("ask", (question, answer) => answer(`${question}!`)));
  await new Promise((resolve) => http.listen(0, "127.0.0.1", resolve));
  const client = io(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
  await told(client, "connect");
  return { server, client, redis };
}

async function talk(adapter) {
  const [here, there] = await Promise.all([0, 1].map((number) => begin(adapter, number)));
  // Messages reach the other server only after the two have discovered each other.
  while ((await here.server.of("/").adapter.serverCount()) < 2 || (await there.server.of("/").adapter.serverCount()) < 2);

  const all = [told(here.client, "news"), told(there.client, "news")];
  here.server.emit("news", "for all", Buffer.from([0, 255]));
  assert.deepEqual(await Promise.all(all), Array(2).fill(["for all", Buffer.from([0, 255])]));

  // One server adds a client of the other server to a room, and sends a message to that room only.
  here.server.in(there.client.id).socketsJoin("room");
  while ((await here.server.in("room").fetchSockets()).length < 1);
  // The sharded adapter does not wait for its subscription to the room, which another thread of the node may
  // not have read yet. The reply to a later command on that connection shows that it is confirmed.
  await there.redis[1].ping();
  const heard = [];
  here.client.on("secret", (word) => heard.push(word));
  const secret = told(there.client, "secret");
  here.server.to("room").emit("secret", "for one");
  assert.deepEqual(await secret, ["for one"]);

  // Clients reply to a server that they are not connected to, and servers reply to each other.
  for (const { client } of [here, there]) client.on("sum", (a, b, answer) => answer(a + b));
  assert.deepEqual(await here.server.timeout(10_000).emitWithAck("sum", 1, 2), [3, 3]);
  there.server.on("who", (answer) => answer("there"));
  assert.deepEqual(await here.server.serverSideEmitWithAck("who"), ["there"]);
  assert.deepEqual(heard, []);

  const gone = told(there.client, "disconnect");
  here.server.in("room").disconnectSockets(true);
  await gone;
  for (const { server, client, redis } of [here, there]) {
    client.close();
    await server.close();
    for (const connection of redis) connection.disconnect();
  }
}

await talk((publisher, subscriber) => createAdapter(publisher, subscriber));
await talk((publisher, subscriber) => createShardedAdapter(publisher, subscriber));
// The timeout of a request that has already been acknowledged would keep the process alive.
process.exit();

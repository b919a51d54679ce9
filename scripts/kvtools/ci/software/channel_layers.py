"""Tests that two Django Channels servers reach each other through both layers of channels-redis.

Arguments: PORT…
"""

import asyncio
import sys
from typing import Any

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from redis import Redis

DATABASE = 3
WITHIN_SECONDS = 40
WORKERS = 8


def servers(layer: Any) -> list[Any]:
    return [layer(hosts=[f"redis://127.0.0.1:{port}/{DATABASE}"]) for port in (sys.argv[1], sys.argv[-1])]


async def stored() -> None:
    """The default layer keeps each channel in a sorted set, and one script writes to all those of a group."""
    here, there = servers(RedisChannelLayer)
    direct = await there.new_channel()
    for number in range(10):
        await here.send(direct, {"type": "count", "number": number})
    assert [(await there.receive(direct))["number"] for _ in range(10)] == list(range(10))

    members = [(here, await here.new_channel()), (there, direct), *((there, f"worker{number}") for number in range(WORKERS))]
    for layer, channel in members:
        await layer.group_add("room", channel)
    await here.group_send("room", {"type": "news"})
    for layer, channel in members:
        assert await layer.receive(channel) == {"type": "news"}

    await there.group_discard("room", "worker0")
    await here.group_send("room", {"type": "secret"})
    await here.send("worker0", {"type": "bye"})
    assert await there.receive("worker1") == {"type": "secret"} and await there.receive("worker0") == {"type": "bye"}

    store = Redis(port=int(sys.argv[-1]), db=DATABASE)
    await there.close_pools()
    assert store.dbsize()
    # A script finds the layer's keys with KEYS, and deletes them.
    await here.flush()
    assert store.dbsize() == 0


async def published() -> None:
    """The other layer uses publish and subscribe."""
    here, there = servers(RedisPubSubChannelLayer)
    channel = await there.new_channel()
    await there.group_add("room", channel)
    # The layer does not wait until a subscription is confirmed, so the first messages may have no receiver.
    arrival = asyncio.ensure_future(there.receive(channel))
    while not arrival.done():
        await here.group_send("room", {"type": "news"})
        await asyncio.wait([arrival], timeout=0.05)
    assert arrival.result() == {"type": "news"}
    await here.send(channel, {"type": "direct"})
    while (message := await there.receive(channel)) == {"type": "news"}:
        pass
    assert message == {"type": "direct"}
    await here.flush()
    await there.flush()


if __name__ == "__main__":
    for check in (stored, published):
        asyncio.run(asyncio.wait_for(check(), WITHIN_SECONDS))

"""A realistic mix of commands from all families, and clients that send it to a node."""

import random
import sys
from collections.abc import Callable
from hashlib import sha1

from kvtools.harness.resp import Command, encode, errors_in
from kvtools.harness.server import Server

# Generates the commands of one step. Its argument is a function that returns a random number below a bound.
Family = Callable[[Callable[[int], int]], list[Command]]

CLIENTS = 32
KEYS = 20_000
COUNTER = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return n"
JOB = "local job = redis.call('RPOP', KEYS[1]) if job then redis.call('HSET', KEYS[2], 'job', cjson.encode({job, ARGV[1]})) end return job"
STOCK = """
local row = redis.call('HMGET', KEYS[1], 'left', 'sold')
local left, sold = (tonumber(row[1]) or 100) - ARGV[1], (tonumber(row[2]) or 0) + ARGV[1]
redis.call('HSET', KEYS[1], 'left', math.max(left, 0), 'sold', sold)
return {left, sold}
"""


def name(kind: str, number: int) -> str:
    return f"{kind}:{number:010}"


def strings(draw: Callable[[int], int]) -> list[Command]:
    key, others = name("text", draw(KEYS)), [name("text", draw(KEYS)) for _ in range(8)]
    pairs = [word for other in others for word in (f"{{{key}}}{other}", "v" * draw(200))]
    choices: list[Command] = [
        ("SET", key, "v" * draw(200), "EX", str(1 + draw(100))), ("SET", key, "v", "NX"), ("GET", key), ("APPEND", key, "more"), ("INCR", name("number", draw(KEYS))),
        ("MGET", *others), ("MSET", *pairs), ("DEL", *others), ("EXISTS", key), ("PEXPIRE", key, "500"), ("TTL", key), ("PING",), ("PUBLISH", "news", key),
        ("GETEX", key, "PX", "90000"),
    ]
    return [choices[draw(len(choices))]]


def small_collections(draw: Callable[[int], int]) -> list[Command]:
    number, part = draw(KEYS // 10), f"part{draw(16)}"
    hash_, list_, set_, sorted_ = (name(kind, number) for kind in ("hash", "list", "set", "sorted"))
    choices: list[Command] = [
        ("HSET", hash_, part, "v" * draw(32)), ("HSET", hash_, f"part{draw(16)}", "v", part, "w"), ("HGET", hash_, part), ("HGETALL", hash_), ("HINCRBY", hash_, "count", "1"), ("HDEL", hash_, part),
        ("LPUSH", list_, part), ("RPUSH", list_, part), ("LPOP", list_), ("LRANGE", list_, "0", "-1"),
        ("SADD", set_, part), ("SISMEMBER", set_, part), ("SMEMBERS", set_), ("SREM", set_, f"part{draw(64)}"),
        ("ZADD", sorted_, str(draw(1000)), part), ("ZRANGE", sorted_, "0", "9", "WITHSCORES"), ("ZINCRBY", sorted_, "1.5", part), ("ZSCORE", sorted_, part),
    ]
    return [choices[draw(len(choices))]]


def growing(draw: Callable[[int], int]) -> list[Command]:
    part = name("part", draw(10 * KEYS))
    choices: list[Command] = [("LPUSH", "queue", part), ("HSET", "table", part, "value"), ("SADD", "members", part), ("ZADD", "ranking", str(draw(1 << 30)), part)]
    return [choices[draw(len(choices))]]


def large_reads(draw: Callable[[int], int]) -> list[Command]:
    part, at = name("part", draw(10 * KEYS)), draw(1000)
    choices: list[Command] = [
        ("LRANGE", "queue", str(at), str(at + draw(200))), ("HGET", "table", part), ("SISMEMBER", "members", part), ("ZRANK", "ranking", part),
        ("ZRANGEBYSCORE", "ranking", str(draw(1 << 30)), "+inf", "LIMIT", "0", "10"), ("HSCAN", "table", "0"), ("ZSCORE", "ranking", part),
        ("ZRANGE", "ranking", "0", str(draw(30)), "REV", "WITHSCORES"),
    ]
    return [choices[draw(len(choices))]]


def shrinking(draw: Callable[[int], int]) -> list[Command]:
    choices: list[Command] = [("RPOP", "queue"), ("HDEL", "table", name("part", draw(10 * KEYS))), ("SPOP", "members"), ("ZPOPMIN", "ranking")]
    return [choices[draw(len(choices))]]


def jobs(draw: Callable[[int], int]) -> list[Command]:
    waiting, active, stream = (f"{{jobs{number}}}:{kind}" for number in [draw(8)] for kind in ("waiting", "active", "stream"))
    choices: list[list[Command]] = [
        [("EVAL", COUNTER, "1", name("limit", draw(KEYS)), "60000")],
        [("EVALSHA", sha1(STOCK.encode()).hexdigest(), "1", name("stock", draw(KEYS)), str(1 + draw(5)))],
        [("LPUSH", waiting, "job"), ("EVAL", JOB, "2", waiting, active, "worker")],
        [("MULTI",), ("LPUSH", waiting, "job"), ("HINCRBY", active, "count", "1"), ("EXEC",), ("BRPOP", waiting, "0.01")],
        [("XADD", stream, "MAXLEN", "~", "1000", "*", "job", "v" * 50), ("XREVRANGE", stream, "+", "-", "COUNT", "3")],
    ]
    return choices[draw(len(choices))]


# Each family with the number of steps per client in a full run. The order matters: large collections grow
# before they are read and shrink.
FAMILIES: list[tuple[Family, int]] = [(strings, 1000), (small_collections, 3000), (growing, 3000), (large_reads, 500), (shrinking, 2000), (jobs, 600)]


def send_mix(server: Server, share: float) -> None:
    """Sends the fraction `share` of a full run: half of each family's steps singly, half in pipelines of 16.
    """
    draw = random.Random(1).randrange
    server.call("SCRIPT", "LOAD", STOCK)
    connections = [server.connect(timeout=60) for _ in range(CLIENTS)]
    for family, steps in FAMILIES:
        for pipeline in (1, 16):
            for _ in range(1 + int(steps * share / 2 / pipeline)):
                buffers = [[words for _ in range(pipeline) for words in family(draw)] for _ in connections]
                for connection, data in zip(connections, [encode(*commands) for commands in buffers]):
                    connection.socket.sendall(data)
                for connection, commands in zip(connections, buffers):
                    # A failing command would train the wrong code.
                    if errors := errors_in([connection.read() for _ in commands]):
                        sys.exit(f"a command of the mix failed: {errors[0].text}")
    for connection in connections:
        connection.close()

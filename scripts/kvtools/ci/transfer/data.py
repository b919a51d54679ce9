"""Random keys of all types and encodings."""

import random
from collections.abc import Iterator

from kvtools.ci.transfer.rig import DATABASES, Client
from kvtools.harness.resp import Command

LIBRARY = "#!lua name=greeting\nredis.register_function('hello', function() return 'hello' end)"


def word(dice: random.Random) -> bytes:
    return dice.choice([b"%d" % dice.randint(-(2 ** dice.randint(1, 63)), 2**20), dice.randbytes(dice.randint(0, 12)), "größe".encode() * dice.choice([1, 1, 12])])


def keys_of_size(dice: random.Random, size: int, has_field_expiry: bool) -> Iterator[Command]:
    """Yields the commands for one key of each type."""
    suffix = b":%d:" % size + dice.randbytes(4)
    names = [word(dice) + b"%d" % index for index in range(size)]
    fields = [part for name in names for part in (name, word(dice))]
    yield "SET", b"string" + suffix, word(dice) * size
    yield "RPUSH", b"list" + suffix, *fields[1::2]
    yield "SADD", b"set" + suffix, *names
    yield "SADD", b"integers" + suffix, *dice.sample(range(-(2**40), 2**40), size)
    yield "PFADD", b"hll" + suffix, *names
    yield "HSET", b"hash" + suffix, *fields
    yield "ZADD", b"zset" + suffix, *(part for name in names for part in (dice.choice([b"-inf", b"3", b"1e300", b"%r" % dice.random()]), name))
    if has_field_expiry:
        yield "HSET", b"timed" + suffix, *fields
        yield from (("HEXPIRE", b"timed" + suffix, dice.randint(9000, 99000), "FIELDS", 1, name) for name in names[::20])
    stream = b"stream" + suffix
    yield from (("XADD", stream, f"{index + 1}-1", dice.choice([b"f", name]), word(dice)) for index, name in enumerate(names))
    yield "XGROUP", "CREATE", stream, "workers", 0
    yield "XREADGROUP", "GROUP", "workers", "ada", "COUNT", 3, "STREAMS", stream, ">"
    # This leaves a pending entry that no longer exists.
    yield "XDEL", stream, "1-1"
    yield from (("EXPIRE", kind + suffix, 90000) for kind in (b"string", b"list", b"hash", b"stream") if dice.random() < 0.5)


def fill(server: Client, peer: str, seed: int = 1) -> None:
    client, dice = Client(server.address), random.Random(seed)
    client("FUNCTION", "LOAD", "REPLACE", LIBRARY)
    for database, sizes in zip(DATABASES, ([1, 2, 3, 9, 130, 600, 2500], [1, 5])):
        client("SELECT", database)
        for size in sizes:
            client.pipeline(keys_of_size(dice, size, peer != "redis-7"))


def fill_many(server: Client, count: int) -> None:
    """Creates small keys of six types, of which every seventh expires."""
    script = """
    for i = 1, tonumber(ARGV[1]) do
      local key, text = 'key:' .. i, redis.sha1hex(i)
      redis.call(unpack(({{'SET', key, text}, {'RPUSH', key, i, text}, {'SADD', key, i, text}, {'HSET', key, 'n', i, 't', text},
        {'ZADD', key, i / 7, text, 1, 'one'}, {'XADD', key, i .. '-1', 't', text}})[i % 6 + 1]))
      if i % 7 == 0 then redis.call('EXPIRE', key, 90000) end
    end"""
    server("EVAL", script, 0, count)

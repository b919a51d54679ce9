"""Typical uses of every family of commands, on data of a given size and age. Each use leaves the size as it was."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from random import Random

from kvtools.harness.resp import Command

KEY = "data"
OTHER = "other"
RESULT = "result"
VALUE = "v" * 32
JOB = "j" * 330
# The number of elements that one command adds or removes while the data is made.
BATCH = 100


def name(number: int) -> str:
    return f"element:{number:08}"


def batches(numbers: range, size: int) -> Iterator[tuple[int, ...]]:
    return (tuple(numbers[first : first + size]) for first in range(0, len(numbers), size))


@dataclass
class Data:
    """The elements of a collection, or the keys of a database. They are numbered, and the lower numbers were removed."""

    size: int
    first: int
    rng: Random

    def number(self) -> int:
        return self.first + self.rng.randrange(self.size)

    def any(self) -> str:
        return name(self.number())

    def middle(self) -> str:
        return name(self.first + self.size // 2)

    def new(self) -> str:
        return f"new:{self.rng.randrange(1 << 40)}"

    def advance(self) -> tuple[int, int]:
        """Returns the number of the oldest element, which the caller removes, and that of a new one."""
        self.first += 1
        return self.first - 1, self.first + self.size - 1


Pattern = Callable[[Data], list[Command]]


@dataclass(frozen=True)
class Family:
    add: Callable[[str, tuple[int, ...]], list[Command]]
    remove: Callable[[tuple[int, ...]], list[Command]]
    patterns: dict[str, Pattern]
    # Whether a second collection with the same elements is needed.
    has_other: bool = False

    def make(self, size: int, passed: int) -> Iterator[Command]:
        """Returns the commands that leave `size` elements after `passed` others were added and removed."""
        for numbers in batches(range(size), BATCH):
            yield from self.add(KEY, numbers)
        for numbers in batches(range(passed), min(size, BATCH)):
            yield from self.add(KEY, tuple(number + size for number in numbers))
            yield from self.remove(numbers)
        if self.has_other:
            for numbers in batches(range(passed, passed + size), BATCH):
                yield from self.add(OTHER, numbers)


def replace(remove: Callable[[int], Command], add: Callable[[int], Command]) -> Pattern:
    """Returns a pattern that adds a new element and removes the oldest."""

    def pattern(data: Data) -> list[Command]:
        oldest, new = data.advance()
        return [add(new), remove(oldest)]

    return pattern


def and_back(command: str) -> Pattern:
    return lambda _: [[command, KEY, RESULT], [command, RESULT, KEY]]


KEYS = Family(
    add=lambda _, numbers: [["MSET", *(word for number in numbers for word in (name(number), VALUE))]],
    remove=lambda numbers: [["DEL", *map(name, numbers)]],
    patterns={
        "GET": lambda data: [["GET", data.any()]],
        "MGET of 10": lambda data: [["MGET", *(data.any() for _ in range(10))]],
        "EXISTS of a missing key": lambda data: [["EXISTS", data.new()]],
        "DBSIZE": lambda _: [["DBSIZE"]],
        "INFO keyspace": lambda _: [["INFO", "keyspace"]],
        "RANDOMKEY": lambda _: [["RANDOMKEY"]],
        "SCAN of 100": lambda _: [["SCAN", 0, "COUNT", 100]],
        "KEYS": lambda _: [["KEYS", "*"]],
        "SET": lambda data: [["SET", data.any(), VALUE]],
        "EXPIRE, TTL": lambda data: [["EXPIRE", key := data.any(), 3600], ["TTL", key]],
        "INCR, DEL": lambda data: [["INCR", key := data.new()], ["DEL", key]],
        "SET, DEL, DBSIZE": lambda data: [["SET", key := data.new(), VALUE], ["DEL", key], ["DBSIZE"]],
    },
)

HASHES = Family(
    add=lambda key, numbers: [["HSET", key, *(word for number in numbers for word in (name(number), VALUE))]],
    remove=lambda numbers: [["HDEL", KEY, *map(name, numbers)]],
    patterns={
        "HGET": lambda data: [["HGET", KEY, data.any()]],
        "HMGET of 10": lambda data: [["HMGET", KEY, *(data.any() for _ in range(10))]],
        "HLEN": lambda _: [["HLEN", KEY]],
        "HRANDFIELD": lambda _: [["HRANDFIELD", KEY]],
        "HSCAN of 100": lambda _: [["HSCAN", KEY, 0, "COUNT", 100]],
        "HGETALL": lambda _: [["HGETALL", KEY]],
        "HSET": lambda data: [["HSET", KEY, data.any(), data.new()]],
        "HSET, HDEL": replace(lambda oldest: ["HDEL", KEY, name(oldest)], lambda new: ["HSET", KEY, name(new), VALUE]),
        "RENAME of a hash": and_back("RENAME"),
    },
)

SETS = Family(
    add=lambda key, numbers: [["SADD", key, *map(name, numbers)]],
    remove=lambda numbers: [["SREM", KEY, *map(name, numbers)]],
    has_other=True,
    patterns={
        "SISMEMBER": lambda data: [["SISMEMBER", KEY, data.any()]],
        "SCARD": lambda _: [["SCARD", KEY]],
        "SRANDMEMBER": lambda _: [["SRANDMEMBER", KEY]],
        "SSCAN of 100": lambda _: [["SSCAN", KEY, 0, "COUNT", 100]],
        "SMEMBERS": lambda _: [["SMEMBERS", KEY]],
        "SINTER": lambda _: [["SINTER", KEY, OTHER]],
        "SUNIONSTORE": lambda _: [["SUNIONSTORE", RESULT, KEY, OTHER]],
        "SADD, SREM": replace(lambda oldest: ["SREM", KEY, name(oldest)], lambda new: ["SADD", KEY, name(new)]),
        "SADD, SPOP": lambda data: [["SADD", KEY, data.new()], ["SPOP", KEY]],
    },
)

SORTED_SETS = Family(
    add=lambda key, numbers: [["ZADD", key, *(word for number in numbers for word in (number, name(number)))]],
    remove=lambda numbers: [["ZREM", KEY, *map(name, numbers)]],
    has_other=True,
    patterns={
        "ZSCORE": lambda data: [["ZSCORE", KEY, data.any()]],
        "ZRANK": lambda data: [["ZRANK", KEY, data.any()]],
        "ZCOUNT": lambda data: [["ZCOUNT", KEY, data.number(), "+inf"]],
        "ZRANGE of the top 10": lambda _: [["ZRANGE", KEY, 0, 9, "REV", "WITHSCORES"]],
        "ZRANGE of 10 by score": lambda data: [["ZRANGE", KEY, data.number(), "+inf", "BYSCORE", "LIMIT", 0, 10]],
        "ZSCAN of 100": lambda _: [["ZSCAN", KEY, 0, "COUNT", 100]],
        "ZRANGE of all": lambda _: [["ZRANGE", KEY, 0, -1, "WITHSCORES"]],
        "ZUNIONSTORE": lambda _: [["ZUNIONSTORE", RESULT, 2, KEY, OTHER]],
        "ZADD, ZPOPMIN": replace(lambda _: ["ZPOPMIN", KEY], lambda new: ["ZADD", KEY, new, name(new)]),
        "ZADD, ZREMRANGEBYSCORE": replace(
            lambda oldest: ["ZREMRANGEBYSCORE", KEY, "-inf", oldest], lambda new: ["ZADD", KEY, new, name(new)]
        ),
        "ZINCRBY, ZREVRANK": lambda data: [["ZINCRBY", KEY, 7, member := data.any()], ["ZREVRANK", KEY, member]],
    },
)


def take_due_job(data: Data) -> list[Command]:
    oldest, new = data.advance()
    return [["ZADD", KEY, new, name(new) + JOB], ["ZRANGE", KEY, "-inf", oldest, "BYSCORE", "LIMIT", 0, 1], ["ZREM", KEY, name(oldest) + JOB]]


DELAYED_JOBS = Family(
    add=lambda key, numbers: [["ZADD", key, *(word for number in numbers for word in (number, name(number) + JOB))]],
    remove=lambda numbers: [["ZREMRANGEBYSCORE", KEY, "-inf", numbers[-1]]],
    patterns={"ZADD, ZRANGE, ZREM of delayed jobs": take_due_job},
)

LISTS = Family(
    add=lambda key, numbers: [["RPUSH", key, *map(name, numbers)]],
    remove=lambda numbers: [["LPOP", KEY, len(numbers)]],
    patterns={
        "LLEN": lambda _: [["LLEN", KEY]],
        "LINDEX": lambda data: [["LINDEX", KEY, data.rng.randrange(data.size)]],
        "LRANGE of 10": lambda _: [["LRANGE", KEY, 0, 9]],
        "LRANGE of all": lambda _: [["LRANGE", KEY, 0, -1]],
        "LPOS": lambda data: [["LPOS", KEY, data.middle()]],
        "RPUSH, LPOP": replace(lambda _: ["LPOP", KEY], lambda new: ["RPUSH", KEY, name(new)]),
        "RPUSH, LTRIM": replace(lambda _: ["LTRIM", KEY, 1, -1], lambda new: ["RPUSH", KEY, name(new)]),
        "LPUSH, LREM of an active job": lambda data: [["LPUSH", KEY, job := data.new()], ["LREM", KEY, 1, job]],
        "LINSERT, LREM": lambda data: [["LINSERT", KEY, "BEFORE", data.middle(), job := data.new()], ["LREM", KEY, 1, job]],
        "LMOVE": lambda _: [["LMOVE", KEY, KEY, "LEFT", "RIGHT"]],
        "RENAME of a list": and_back("RENAME"),
    },
)


def consume(data: Data) -> list[Command]:
    _, new = data.advance()
    read: Command = ["XREADGROUP", "GROUP", "workers", "one", "COUNT", 1, "STREAMS", KEY, ">"]
    return [["XADD", KEY, "MAXLEN", data.size, f"{new}-1", "field", VALUE], read, ["XACK", KEY, "workers", f"{new}-1"]]


def add_entries(key: str, numbers: tuple[int, ...]) -> list[Command]:
    group: list[Command] = [["XGROUP", "CREATE", key, "workers", "$", "MKSTREAM"]] if numbers[0] == 0 else []
    entries: list[Command] = [["XADD", key, f"{number}-1", "field", VALUE] for number in numbers]
    return [*group, *entries, ["XGROUP", "SETID", key, "workers", "$"]]


STREAMS = Family(
    add=add_entries,
    remove=lambda numbers: [["XTRIM", KEY, "MINID", numbers[-1] + 1]],
    patterns={
        "XLEN": lambda _: [["XLEN", KEY]],
        "XRANGE of the first 10": lambda _: [["XRANGE", KEY, "-", "+", "COUNT", 10]],
        "XREVRANGE of the last 10": lambda _: [["XREVRANGE", KEY, "+", "-", "COUNT", 10]],
        "XRANGE of all": lambda _: [["XRANGE", KEY, "-", "+"]],
        "XADD, XREADGROUP, XACK": consume,
        "XPENDING": lambda _: [["XPENDING", KEY, "workers"]],
        "XADD with MAXLEN": lambda data: [["XADD", KEY, "MAXLEN", data.size, f"{data.advance()[1]}-1", "field", VALUE]],
    },
)

BITS = Family(
    add=lambda key, numbers: [["PFADD", OTHER, *map(name, numbers)], ["SETBIT", key, numbers[-1], 1]],
    remove=lambda numbers: [["SETBIT", KEY, numbers[-1], 0]],
    patterns={
        "GETBIT": lambda data: [["GETBIT", KEY, data.number()]],
        "BITCOUNT": lambda _: [["BITCOUNT", KEY]],
        "SETBIT": lambda data: [["SETBIT", KEY, data.number(), data.rng.randrange(2)]],
        "PFADD, PFCOUNT": lambda data: [["PFADD", OTHER, data.any()], ["PFCOUNT", OTHER]],
    },
)

PLACES = Family(
    add=lambda key, numbers: [["GEOADD", key, *(word for n in numbers for word in (n * 7919 % 3000 / 100, n * 104729 % 3001 / 100, name(n)))]],
    remove=lambda numbers: [["ZREM", KEY, *map(name, numbers)]],
    patterns={
        "GEOSEARCH": lambda data: [["GEOSEARCH", KEY, "FROMMEMBER", data.any(), "BYRADIUS", 50, "km", "COUNT", 10, "ASC"]],
    },
)

FAMILIES = {
    "keys": KEYS, "hashes": HASHES, "sets": SETS, "sorted-sets": SORTED_SETS, "delayed-jobs": DELAYED_JOBS,
    "lists": LISTS, "streams": STREAMS, "bits": BITS, "places": PLACES,
}

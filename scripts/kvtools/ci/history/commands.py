"""Random writes whose results are the same in every server, and the reads that compare those results."""

from collections.abc import Iterator
from random import Random
from typing import Any

from kvtools.harness.resp import Command

KEYS_PER_TYPE = 5
# A key starts with the letter of its type. `t` is a hash with expiring fields, `b` a string that is stored in pages,
# and `p` a HyperLogLog. In a template, `k` is a key of any type, `n` a small number, `o` an offset, `v` a value, `f` a
# time in the far future, and `i` a new stream id.
TYPES = "sblehtzxp"
WRITES = [
    "SET s v", "SET s n PXAT f", "APPEND s v", "INCRBY s n", "MSET s v s n s v", "GETDEL s", "SETRANGE s n v", "BITOP XOR s s s",
    "SETRANGE b o v", "SETBIT b o 1", "APPEND b v", "DEL k", "UNLINK k k", "PEXPIREAT k f", "PERSIST k", "PEXPIREAT k 1",
    *(f"{verb} {kind} {kind}" for kind in TYPES for verb in ("RENAME", "COPY")), "COPY l l REPLACE", "COPY z z REPLACE",
    "RPUSH l v n n", "LPUSH l n v", "LPOP l n", "LSET l 0 v", "LREM l 2 n", "LINSERT l BEFORE n v", "LTRIM l 1 -2", "LMOVE l l LEFT RIGHT",
    "SADD e n n v", "SADD e n", "SREM e n n", "SMOVE e e n", "SUNIONSTORE e e e", "SDIFFSTORE e e e",
    "HSET h n v n n", "HSET h v v", "HDEL h n n", "HINCRBY h count n",
    "HSET t n v n v n v", "HSET t 1 v 2 v", "HPEXPIREAT t f FIELDS 3 1 n n", "HPERSIST t FIELDS 2 2 n", "HDEL t n",
    "ZADD z n n n v", "ZINCRBY z 0.5 n", "ZREM z n n", "ZPOPMIN z", "ZREMRANGEBYSCORE z 3 n", "ZUNIONSTORE z 2 z z AGGREGATE MAX",
    "XADD x i n v", "XADD x i one n two v", "XADD x MAXLEN n i n n", "XTRIM x MINID n", "XGROUP CREATE x workers 0 MKSTREAM", "PFADD p n v", "PFMERGE p p",
]
OUTSIDE_SCRIPTS = ["XREADGROUP GROUP workers n COUNT 2 STREAMS x >", "XGROUP DELCONSUMER x workers n"]
SCRIPT = "for _, line in ipairs(ARGV) do local words = {} for word in string.gmatch(line, '%S+') do words[#words + 1] = word end redis.pcall(unpack(words)) end"

HASH_READS = ["HGETALL {}", "HLEN {}", "HMGET {} 1 2 3 count", "HEXISTS {} 7", "HSTRLEN {} 2", "HSCAN {} 0 COUNT 300"]
READS = {
    "s": ["GET {}", "STRLEN {}", "GETRANGE {} 1 5", "BITCOUNT {}", "MGET {} s0 s1 l0"],
    "b": ["GET {}", "STRLEN {}", "GETRANGE {} 65000 66000", "BITCOUNT {}", "BITPOS {} 1", "GETBIT {} 80000"],
    "l": ["LRANGE {} 0 -1", "LLEN {}", "LINDEX {} -2", "LPOS {} 7 COUNT 0", "SORT_RO {} ALPHA LIMIT 0 5"],
    "e": ["SMEMBERS {}", "SCARD {}", "SMISMEMBER {} 1 2 3", "SINTERCARD 2 {} e0", "SDIFF {} e1", "SSCAN {} 0 COUNT 300"],
    "h": HASH_READS,
    "t": [*HASH_READS, "HPEXPIRETIME {} FIELDS 30 " + " ".join(map(str, range(1, 31)))],
    "z": ["ZRANGE {} 0 -1 WITHSCORES", "ZCARD {}", "ZRANK {} 7", "ZCOUNT {} 2 20", "ZREVRANGEBYSCORE {} 25 5 LIMIT 1 4", "ZMSCORE {} 1 2", "ZSCAN {} 0 COUNT 300"],
    "x": ["XRANGE {} - +", "XLEN {}", "XREVRANGE {} + - COUNT 2", "XPENDING {} workers", "XINFO GROUPS {}", "XINFO STREAM {}", "XREAD COUNT 3 STREAMS {} 0"],
    "p": ["PFCOUNT {} p-missing"],
}
KEYS = [f"{kind}{number}" for kind in TYPES for number in range(KEYS_PER_TYPE)]
OTHER_READS: list[Command] = [
    ["DBSIZE"], ["KEYS", "*"], ["SCAN", 0, "COUNT", 7], ["SCAN", 0, "MATCH", "[hz]*", "TYPE", "hash"], ["EXISTS", *KEYS],
    ["EVAL_RO", "return {redis.call('LLEN', KEYS[1]), redis.call('ZCARD', KEYS[2]), redis.call('STRLEN', KEYS[3])}", 3, "l0", "z0", "s0"],
]


def all_reads() -> list[Command]:
    return [*(read.format(key).split() for key in KEYS for read in ("TYPE {}", "PEXPIRETIME {}", *READS[key[0]])), *OTHER_READS]


def comparable(command: Command, reply: Any) -> Any:
    """Removes what servers may return differently: the order of unordered items, and their own statistics."""
    if not isinstance(reply, list):
        return reply
    match command[:2]:
        case ["HGETALL" | "HSCAN" | "ZSCAN", _]:
            return sorted(zip(reply[::2], reply[1::2]))
        case ["SMEMBERS" | "SDIFF" | "SSCAN" | "SCAN" | "KEYS", _]:
            return sorted(reply)
        case ["XINFO", "STREAM"]:
            return fields(reply, "length", "last-generated-id", "max-deleted-entry-id", "entries-added", "groups")
        case ["XINFO", "GROUPS"]:
            return [fields(group, "name", "consumers", "pending", "last-delivered-id") for group in reply]
    return reply


def fields(reply: list[Any], *names: str) -> list[Any]:
    return [dict(zip(reply[::2], reply[1::2]))[name] for name in names]


class Writes:
    """A seeded source of requests. Each request is one command or one transaction."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.last_id = 0

    def word(self, word: str) -> str:
        draw = self.random
        word = draw.choice(TYPES) if word == "k" else word
        match word:
            case "n":
                return str(draw.randint(1, 30))
            case "o":
                return str(draw.randrange(300_000))
            case "v":
                return f"{draw.randrange(1000)}\xff\0" * draw.choice([1, 1, 1, 40])
            case "f":
                return str(4_000_000_000_000 + draw.randrange(1000))
            case "i":
                self.last_id += 1
                return f"{self.last_id}-1"
        return f"{word}{draw.randrange(KEYS_PER_TYPE)}" if len(word) == 1 and word in TYPES else word

    def expand(self, template: str) -> list[str]:
        return [self.word(word) for word in template.split()]

    def draw(self, templates: list[str]) -> list[list[str]]:
        return [self.expand(self.random.choice(templates)) for _ in range(self.random.randint(2, 5))]

    def request(self) -> list[Command]:
        match self.random.choices(["plain", "transaction", "script"], [6, 2, 1])[0]:
            case "plain":
                return [self.expand(self.random.choice(WRITES + OUTSIDE_SCRIPTS * 2))]
            case "transaction":
                return [["MULTI"], *self.draw(WRITES + OUTSIDE_SCRIPTS), ["EXEC"]]
        commands = self.draw(WRITES)
        keys = sorted({word for command in commands for word in command if word in KEYS})
        return [["EVAL", SCRIPT, len(keys), *keys, *map(" ".join, commands)]]

    def large(self) -> Iterator[list[Command]]:
        """Yields requests that give two types a collection that rewind must write in pieces, or a medium one."""
        for kind in self.random.sample("lehtzx", 2):
            key, size = self.word(kind), self.random.choice([300, 2100])
            if kind == "x":
                yield [["MULTI"], *(["XADD", key, self.word("i"), "number", str(number)] for number in range(size)), ["EXEC"]]
            else:
                name = {"l": "RPUSH", "e": "SADD", "z": "ZADD"}.get(kind, "HSET")
                yield [[name, key, *(number for number in range(size) for _ in range(1 if kind in "le" else 2))]]

    def expiring(self, time_ms: int) -> list[Command]:
        """Returns a transaction that makes some keys and fields expire at a time."""
        keys: list[Command] = [["PEXPIREAT", self.word(kind), time_ms] for kind in TYPES]
        partly, completely = self.random.sample([key for key in KEYS if key[0] == "t"], 2)
        hashes: list[Command] = [["DEL", completely], ["HSET", completely, 1, 1], ["HSET", partly, 1, 1, 2, 2]]
        times: list[Command] = [["HPEXPIREAT", key, time_ms, "FIELDS", 1, 1] for key in (partly, completely)]
        return [["MULTI"], ["SET", "s0", "short-lived", "PXAT", time_ms], *keys, *hashes, *times, ["EXEC"]]

"""Sends the same random requests to a real Redis and to three nodes whose databases have several replica groups.

Arguments: REDIS_PORT SEEDS COMMANDS. Each seed runs on four groups, and then with a regroup every
second. KVORUM names the binary, and SEED the first seed.
"""

import os
import sys
from collections import deque
from contextlib import ExitStack
from random import Random
from typing import Any

from kvtools.harness.cluster import Cluster
from kvtools.harness.groups import check_crossed_and_released, regrouping, set_groups
from kvtools.harness.node import Node
from kvtools.harness.resp import Command, Connection, Error

DATABASES = [0, 1]
KEYS_PER_TYPE = 8
# The letters that stand for a random key of each type. `k` is any of them, `n` a number and `d` a database.
READ_ALL = {"s": "GET {}", "l": "LRANGE {} 0 -1", "e": "SORT {}", "z": "ZRANGE {} 0 -1 WITHSCORES", "h": "HGETALL {}", "x": "XRANGE {} - +"}
COMMANDS = [
    "SET s n", "GET s", "INCRBY s n", "MSET s n s n s n", "MSETNX s n s n", "MGET s s k s", "BITOP OR s s s", "LCS s s LEN",
    "DEL k k k", "UNLINK k k", "EXISTS k k k k", "TOUCH k k k", "TYPE k", "DBSIZE",
    "PEXPIREAT k 1", "EXPIREAT k 9000000000", "EXPIRETIME k", "PERSIST k",
    *(f"{verb} {kind} {kind}" for kind in READ_ALL for verb in ("RENAME", "RENAMENX", "COPY")), "COPY l l REPLACE", "COPY z z REPLACE",
    "RPUSH l n n n", "LPUSH l n n", "LMOVE l l LEFT RIGHT", "RPOPLPUSH l l", "LMPOP 3 l l l LEFT COUNT 2", "LRANGE l 0 -1",
    "LINDEX l n", "SORT l LIMIT 0 200 STORE l", "SORT e STORE l",
    "SADD e n n n", "SREM e n n", "SMOVE e e n", "SUNIONSTORE e e k", "SUNIONSTORE e e e", "SDIFFSTORE e e e", "SINTERSTORE e e e",
    "SINTERCARD 2 e e", "SORT e",
    "ZADD z n n n n", "ZUNIONSTORE z 2 z z AGGREGATE MAX", "ZINTERSTORE z 2 z e AGGREGATE MIN", "ZDIFFSTORE z 2 z z", "ZRANGESTORE z z 0 -2",
    "ZDIFF 2 z z", "ZUNION 2 z e WITHSCORES", "ZMPOP 2 z z MIN", "ZRANK z n", "ZRANGE z 0 -1 WITHSCORES",
    "HSET h n n", "HDEL h n", "HMGET h n n", "HLEN h", "XADD x 1-* n n", "XRANGE x - +", "PFADD p n n", "PFMERGE p p p", "PFCOUNT p p",
]
OUTSIDE_SCRIPTS = ["SELECT d", "SELECT d", "XREAD STREAMS x x 0 0", "BLPOP l l l 0.001", "BLMOVE l l RIGHT LEFT 0.001", "BZPOPMAX z z 0.001"]
OUTSIDE_TRANSACTIONS = ["MOVE k d", "MOVE k d", *(f"COPY {kind} {kind} DB d REPLACE" for kind in READ_ALL)]
# Each argument is a command line. With `call`, an error ends the script and its earlier writes are kept.
SCRIPT = (
    "local replies = {} for index, line in ipairs(ARGV) do local words = {} "
    "for word in string.gmatch(line, '%S+') do words[#words + 1] = word end "
    "replies[index] = redis.FUNCTION(unpack(words)) end return replies"
)


def expand(rng: Random, template: str) -> list[str]:
    def word_for(word: str) -> str:
        if word == "k":
            word = rng.choice(list(READ_ALL))
        if word in READ_ALL or word == "p":
            return f"{word}{rng.randrange(KEYS_PER_TYPE)}"
        return {"n": str(rng.randint(1, 30)), "d": str(rng.choice(DATABASES))}.get(word, word)

    return [word_for(word) for word in template.split()]


def draw(rng: Random, templates: list[str]) -> list[list[str]]:
    return [expand(rng, "FLUSHDB" if rng.random() < 0.002 else rng.choice(templates)) for _ in range(rng.randint(1, 5))]


def script(rng: Random, commands: list[list[str]]) -> Command:
    keys = [word for command in commands for word in command if word[0].islower()]
    declared = keys[: rng.choice([0, 1, len(keys)])]
    return ["EVAL", SCRIPT.replace("FUNCTION", rng.choice(["call", "pcall"])), len(declared), *declared, *map(" ".join, commands)]


def random_commands(rng: Random) -> list[Command]:
    match rng.choices(["large", "plain", "transaction", "script"], [1, 7, 6, 6])[0]:
        case "large":
            # A large collection has an entry for each element, which must follow its key into another group.
            return [[*expand(rng, rng.choice(["RPUSH l", "SADD e", "ZADD z", "HSET h"])), *range(600)]]
        case "plain":
            return [*draw(rng, COMMANDS + OUTSIDE_SCRIPTS + OUTSIDE_TRANSACTIONS)]
        case "transaction":
            # The SET sometimes changes a watched key, and so aborts the transaction.
            watch = [expand(rng, line) for line in ("WATCH s k", "SET s n")[: rng.randrange(3)]]
            scripts = [script(rng, draw(rng, COMMANDS))] if rng.random() < 0.2 else []
            return [*watch, ["MULTI"], *draw(rng, COMMANDS + OUTSIDE_SCRIPTS), *scripts, ["EXEC"]]
    return [script(rng, draw(rng, COMMANDS))]


def comparable(command: Command, reply: Any) -> Any:
    if isinstance(reply, list):
        return dict(zip(reply[::2], reply[1::2])) if command[0] == "HGETALL" else [comparable(command, item) for item in reply]
    # Redis appends the position in the script to an error.
    return Error(reply.text.partition(" script: ")[0]) if isinstance(reply, Error) else reply


def compare(nodes: list[Node], redis_port: int, seed: int, count: int) -> None:
    rng = Random(seed)
    recent: deque[str] = deque(maxlen=8)
    with ExitStack() as stack:
        # Each connection has its own counterpart, because it has its own selected database.
        pairs = [[stack.enter_context(each) for each in (node.connect(), Connection("127.0.0.1", redis_port))] for node in nodes]

        def send(index: int, *commands: Command) -> None:
            recent.append(f"{nodes[index].name}: {str(commands)[:1000]}")
            for command, ours, theirs in zip(commands, *(connection.pipeline(*commands) for connection in pairs[index])):
                assert comparable(command, ours) == comparable(command, theirs), "\n".join(
                    [f"seed {seed}: {command[:2]} returned {str(ours)[:1000]} instead of {str(theirs)[:1000]}. The last requests:", *recent]
                )

        send(0, ["FLUSHALL"])
        while count > 0:
            index, commands = rng.randrange(len(nodes)), random_commands(rng)
            for pipeline in rng.choice([[commands], [[command] for command in commands]]):
                send(index, *pipeline)
            count -= len(commands)
        for database in DATABASES:
            send(0, ["SELECT", database], ["DBSIZE"])
            for kind, read in READ_ALL.items():
                send(0, *(read.format(f"{kind}{number}").split() for number in range(KEYS_PER_TYPE)))
    print(f"seed {seed}: all replies are equal", flush=True)


def main() -> None:
    redis_port, seed_count, count = map(int, sys.argv[1:])
    first = int(os.environ.get("SEED", "1"))
    seeds = range(first, first + seed_count)
    with Cluster() as cluster:
        nodes = cluster.start(3)
        set_groups(nodes, DATABASES, 4)
        print("four groups:", flush=True)
        for seed in seeds:
            compare(nodes, redis_port, seed, count)
        check_crossed_and_released(nodes)
        print("a regroup every second:", flush=True)
        with regrouping(nodes[0], DATABASES):
            for seed in seeds:
                compare(nodes, redis_port, seed, count)
        check_crossed_and_released(nodes)
    print(f"checks: {2 * seed_count} passed, 0 failed")


if __name__ == "__main__":
    main()

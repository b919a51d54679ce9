"""Compares Kvorum's collections with those of redis-server, and of kvrocks if it is on the PATH.

    scripts/bench/collection-loads [--rounds 5] [--seconds 1] [--keys 100000] [--members 1000000]
                                   [--rows REGEX]
    scripts/bench/collection-loads busy [--rounds 5]
    scripts/bench/collection-loads memory [--elements 5000000] [--each 1000] [--memory 128MiB]

The servers get the same load, one directly after the other. Kvorum (the binary in KVORUM, if set) runs with
`--durability written`, Redis with an append-only file that is synced every second, and kvrocks with its
default configuration.

The first form runs rounds of redis-benchmark with 50 clients. It prints medians of the rounds: Kvorum's rate
relative to the others, the CPU time per operation, and the ratios of CPU time. It then prints the latency of
`DEL` on a large sorted set, and of delivering an element to a blocked client, also on three nodes. `--rows`
selects rows by name, because kvrocks takes too long for `SPOP` and `ZPOPMIN`.

`busy` reads collections while they are written. It prints the CPU time per command for each round; this time
should not grow.

`memory` fills each server with hashes, lists, sets and sorted sets of `--each` elements. It prints the memory
usage after the fill and 10 s later, and the disk usage.
"""
import argparse
import re
import shutil
import socket
import tempfile
import time
from collections.abc import Iterator
from statistics import median
from typing import NamedTuple

from kvtools.harness.local_nodes import Machine
from kvtools.harness.peers import Server, Words, encode, peers
from kvtools.loads import busy_loads

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("what", nargs="?", choices=["speed", "busy", "memory"], default="speed")
for name, default in [("rounds", 5), ("keys", 100_000), ("members", 1_000_000), ("elements", 5_000_000), ("each", 1_000)]:
    parser.add_argument(f"--{name}", type=int, default=default)
parser.add_argument("--seconds", type=float, default=1)
parser.add_argument("--rows", default="")
parser.add_argument("--memory", default="128MiB")
options = parser.parse_args()

# The range of `__rand_int__`, which expands to 12 digits, in commands whose arguments should be distinct.
DISTINCT = 100_000_000
LIMITER = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return n"


class Row(NamedTuple):
    name: str
    command: str
    # The range of `__rand_int__`; 0 means the number of keys.
    values: int = 0
    # Whether the command removes what the previous row added, and so runs the same number of operations.
    removes: bool = False


ROWS = [
    Row("LPUSH, small lists", "LPUSH l:__rand_int__ element"),
    Row("HSET, small hashes", "HSET h:__rand_int__ field3 value"),
    Row("SADD, small sets", "SADD s:__rand_int__ member"),
    Row("HGETALL of 10 fields", "HGETALL h:__rand_int__"),
    Row("LPUSH, one list", "LPUSH large:l element"),
    Row("RPOP, one list", "RPOP large:l", removes=True),
    Row("HSET, one hash", "HSET large:h __rand_int__ value"),
    Row("SADD, one set", "SADD large:s __rand_int__", DISTINCT),
    Row("SPOP, one set", "SPOP large:s", removes=True),
    Row("ZADD, one sorted set", "ZADD large:z __rand_int__ __rand_int__", DISTINCT),
    Row("ZPOPMIN, one sorted set", "ZPOPMIN large:z", removes=True),
    Row("LRANGE of 100", "LRANGE list 0 99"),
    Row("LRANGE of 600", "LRANGE list 0 599"),
    Row("ZRANK in a large set", "ZRANK sorted __rand_int__"),
    Row("EVALSHA of a limiter", "EVALSHA {limiter} 1 r:__rand_int__ 60000"),
]
PIPELINES = [1, 16]
WAKES = 300


def wake_latency(address: str) -> str:
    """Returns the median latency of `SET`, and the median time from an `LPUSH` to the reply of a blocked
    client. The keys cover all shards.
    """
    host, port = address.split(":")
    writes, wakes = [], []
    with socket.create_connection((host, int(port))) as pusher, socket.create_connection((host, int(port))) as waiter:
        def timed(words: Words, receiver: socket.socket) -> float:
            begun = time.perf_counter()
            pusher.sendall(encode(words))
            receiver.recv(4096)
            return (time.perf_counter() - begun) * 1e3

        for number in range(WAKES):
            waiter.sendall(encode(("BRPOP", f"queue{number}", "0")))
            # These writes give the waiter time to block.
            writes.append([timed(("SET", f"key{number}", "value"), pusher) for _ in range(4)][-1])
            wakes.append(timed(("LPUSH", f"queue{number}", "x"), waiter))
            pusher.recv(4096)
    return f"SET {median(writes):.3f} ms, LPUSH to a waiting BRPOP {median(wakes):.3f} ms"


def data() -> Iterator[Words]:
    for number in range(options.keys):
        yield ("HSET", f"h:{number:012}", *(word for field in range(10) for word in (f"field{field}", "v" * 24)))
    yield ("RPUSH", "list", *(b"x" * 20 for _ in range(600)))
    for first in range(0, options.members, 200):
        yield ("ZADD", "sorted", *(word for member in range(first, first + 200) for word in (str(member), f"{member:012}")))


def round_size(server: Server, row: Row, pipeline: int, values: int) -> int:
    """Returns the number of operations that fill one round. Some servers manage only a few hundred a second.
    """
    # Every client must send several pipelines, or the result would measure the clients' startup.
    least = count = 200 * pipeline
    for seconds in (0.1, options.seconds):
        rate, _ = server.measure(row.command, pipeline, count, values)
        count = max(least, int(rate * seconds))
    return count


def speed(servers: list[Server]) -> None:
    for server in servers:
        server.fill(data())
        server.connection.sendall(encode(("SCRIPT", "LOAD", LIMITER)))
        limiter = server.connection.recv(4096).split()[1].decode()
    others = [server.name for server in servers[1:]]
    names = ", ".join(server.name for server in servers)
    print(f"{'row':27}{'rate to ' + ', '.join(others):>22}{'CPU µs: ' + names:>34}{'CPU to ' + ', '.join(others):>22}")
    counts: dict[tuple[str, int], int] = {}
    for row in (row for row in ROWS if re.search(options.rows, row.name)):
        row = row._replace(command=row.command.replace("{limiter}", limiter))
        values = row.values or options.keys
        for pipeline in PIPELINES:
            if not row.removes or (servers[0].name, pipeline) not in counts:
                counts |= {(server.name, pipeline): round_size(server, row, pipeline, values) for server in servers}
            rounds = []
            for turn in range(options.rounds):
                # A different server goes first in each round.
                order = [servers[(turn + at) % len(servers)] for at in range(len(servers))]
                found = {server.name: server.measure(row.command, pipeline, counts[server.name, pipeline], values) for server in order}
                rounds.append([found[server.name] for server in servers])
            rates = [median(found[0][0] / found[index][0] for found in rounds) for index in range(1, len(servers))]
            costs = [median(found[index][1] for found in rounds) for index in range(len(servers))]
            columns = [", ".join(f"{number:{form}}" for number in numbers) for numbers, form in ((rates, ".2f"), (costs, ".1f"), ([costs[0] / cost for cost in costs[1:]], ".2f"))]
            print(f"{row.name + f' P{pipeline}':27}{columns[0]:>22}{columns[1]:>34}{columns[2]:>22}", flush=True)
    for server in servers:
        print(f"{server.name}: {wake_latency(server.resp)}, DEL of {options.members} members {server.call('DEL', 'sorted'):.2f} ms")
    with Machine() as machine:
        print(f"three nodes, synced: {wake_latency(machine.three()[0].resp)}")


def busy(folder: str) -> None:
    for load in busy_loads.LOADS:
        for name in ("kvorum", "redis"):
            server = Server(name, tempfile.mkdtemp(dir=folder))
            try:
                busy_loads.run(server, load.before)
                rounds = [busy_loads.run(server, load.parts) for _ in range(options.rounds)]
                print(f"{load.name:24}{name:8}median {median(rounds):6.1f} µs, rounds " + " ".join(f"{cost:.1f}" for cost in rounds), flush=True)
            finally:
                server.end()


def elements() -> Iterator[Words]:
    """Yields commands that put a quarter of the elements into collections of each type. The collections grow
    together, by up to 50 elements at a time.
    """
    collections, step = options.elements // 4 // options.each, min(options.each, 50)
    for first in range(0, options.each, step):
        names = [f"{number:012}" for number in range(first, min(first + step, options.each))]
        values = {
            ("HSET", "h"): [word for name in names for word in (name, "a value with " + name)],
            ("RPUSH", "l"): ["element " + name for name in names],
            ("SADD", "s"): ["member " + name for name in names],
            ("ZADD", "z"): [word for name in names for word in (str(int(name)), "member " + name)],
        }
        for (command, kind), words in values.items():
            for number in range(collections):
                yield (command, f"{kind}:{number}", *words)


def memory(folder: str) -> None:
    print(f"{options.elements} elements in collections of {options.each}")
    redis = 0.0
    for name in reversed(peers()):
        server = Server(name, folder, *(["--memory", options.memory] if name == "kvorum" else []))
        try:
            begun = time.monotonic()
            server.fill(elements())
            took, filled = time.monotonic() - begun, server.memory_mb()
            time.sleep(10)
            later = server.memory_mb()
            redis = later if name == "redis" else redis
            ratio = f", {later / redis:.2f} of Redis'" if name == "kvorum" else ""
            print(f"{name}: {filled:.0f} MB of memory after {took:.0f} s, {later:.0f} MB 10 s later{ratio}; {server.disk_mb():.0f} MB on disk", flush=True)
        finally:
            server.end()


def main() -> None:
    folder = tempfile.mkdtemp(prefix="kvorum-")
    servers: list[Server] = []
    try:
        if options.what == "memory":
            memory(folder)
        elif options.what == "busy":
            busy(folder)
        else:
            servers += [Server(name, folder) for name in peers()]
            speed(servers)
    finally:
        for server in servers:
            server.end()
        shutil.rmtree(folder)


main()

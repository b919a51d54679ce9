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
import re
import time
from collections.abc import Iterator
from statistics import median
from typing import NamedTuple

from kvbench.comparison import fill, installed_servers, milliseconds, rate_and_cost, start_server
from kvtools.harness.cluster import Cluster
from kvtools.harness.options import argument_parser
from kvtools.harness.resp import Command, Connection
from kvtools.harness.server import Server
from kvtools.harness.usage import disk_mb, memory_mb
from kvtools.loads import busy_loads

parser = argument_parser(__doc__, seconds=1.0, rows="", memory="128MiB", rounds=5, keys=100_000, members=1_000_000, elements=5_000_000, each=1_000)
parser.add_argument("what", nargs="?", choices=["speed", "busy", "memory"], default="speed")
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


def wake_latency(server: Server) -> str:
    """Returns the median latency of `SET`, and the median time from an `LPUSH` to the reply of a blocked
    client. The keys cover all shards.
    """
    writes, wakes = [], []
    with server.connect() as pusher, server.connect() as waiter:
        def timed(words: Command, receiver: Connection) -> float:
            begun = time.perf_counter()
            pusher.send(words)
            receiver.read()
            return (time.perf_counter() - begun) * 1e3

        for number in range(WAKES):
            waiter.send(("BRPOP", f"queue{number}", "0"))
            # These writes give the waiter time to block.
            writes.append([timed(("SET", f"key{number}", "value"), pusher) for _ in range(4)][-1])
            wakes.append(timed(("LPUSH", f"queue{number}", "x"), waiter))
            pusher.read()
    return f"SET {median(writes):.3f} ms, LPUSH to a waiting BRPOP {median(wakes):.3f} ms"


def data() -> Iterator[Command]:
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
        rate, _ = rate_and_cost(server, row.command, pipeline, count, values)
        count = max(least, int(rate * seconds))
    return count


def speed(servers: list[Server]) -> None:
    for server in servers:
        fill(server, data())
        limiter = server.call("SCRIPT", "LOAD", LIMITER)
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
                found = {server.name: rate_and_cost(server, row.command, pipeline, counts[server.name, pipeline], values) for server in order}
                rounds.append([found[server.name] for server in servers])
            rates = [median(found[0][0] / found[index][0] for found in rounds) for index in range(1, len(servers))]
            costs = [median(found[index][1] for found in rounds) for index in range(len(servers))]
            columns = [", ".join(f"{number:{form}}" for number in numbers) for numbers, form in ((rates, ".2f"), (costs, ".1f"), ([costs[0] / cost for cost in costs[1:]], ".2f"))]
            print(f"{row.name + f' P{pipeline}':27}{columns[0]:>22}{columns[1]:>34}{columns[2]:>22}", flush=True)
    for server in servers:
        with server.connect(timeout=600) as connection:
            print(f"{server.name}: {wake_latency(server)}, DEL of {options.members} members {milliseconds(connection, ['DEL', 'sorted']):.2f} ms")
    with Cluster() as cluster:
        print(f"three nodes, synced: {wake_latency(cluster.start(3)[0])}")


def busy() -> None:
    for load in busy_loads.LOADS:
        for name in ("kvorum", "redis"):
            with Cluster() as cluster:
                server = start_server(cluster, name)
                busy_loads.run(server, load.before)
                rounds = [busy_loads.run(server, load.parts) for _ in range(options.rounds)]
                print(f"{load.name:24}{name:8}median {median(rounds):6.1f} µs, rounds " + " ".join(f"{cost:.1f}" for cost in rounds), flush=True)


def elements() -> Iterator[Command]:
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


def memory() -> None:
    print(f"{options.elements} elements in collections of {options.each}")
    redis = 0.0
    for name in reversed(installed_servers()):
        with Cluster() as cluster:
            server = start_server(cluster, name, *(["--memory", options.memory] if name == "kvorum" else []))
            begun = time.monotonic()
            fill(server, elements())
            took, filled = time.monotonic() - begun, memory_mb(server)
            time.sleep(10)
            later = memory_mb(server)
            redis = later if name == "redis" else redis
            ratio = f", {later / redis:.2f} of Redis'" if name == "kvorum" else ""
            print(f"{name}: {filled:.0f} MB of memory after {took:.0f} s, {later:.0f} MB 10 s later{ratio}; {disk_mb(server):.0f} MB on disk", flush=True)


def main() -> None:
    if options.what == "memory":
        memory()
    elif options.what == "busy":
        busy()
    else:
        with Cluster() as cluster:
            speed([start_server(cluster, name) for name in installed_servers()])


main()

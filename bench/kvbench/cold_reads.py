"""Compares GET with kvrocks when the data is five times the memory setting.

    scripts/bench/with-peers scripts/bench/cold-reads [PROGRAM…] [--memory-mib 128] [--rounds 5]

The values are 100 random bytes. For reads from the disk, the data files are dropped from the page cache before
each round, and a round reads a seventh as many keys as there are pages. Ratios refer to kvrocks, whose block cache
is as large as Kvorum's memory setting. Several programs take turns, to show what a change gains.
"""
import os
import random
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from statistics import median

from kvbench.comparison import fill, rate_and_cost, start_server
from kvbench.tables import heading
from kvtools.harness.cluster import Cluster
from kvtools.harness.options import argument_parser
from kvtools.harness.paths import kvorum_program
from kvtools.harness.resp import Command
from kvtools.harness.server import Server
from kvtools.harness.usage import settle

ROW_BYTES = 116
BATCH = 1_000


def data(keys: int) -> Iterator[Command]:
    values = random.Random(1)
    for first in range(0, keys, BATCH):
        yield [b"MSET", *(word for key in range(first, first + BATCH) for word in (b"key:%012d" % key, values.randbytes(100)))]


def set_page_cache(server: Server, is_cached: bool) -> None:
    for path in filter(Path.is_file, server.data.rglob("*")):
        # Compaction may have removed the file.
        with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
            if not is_cached:
                os.fdatasync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            while is_cached and file.read(1 << 20):
                pass


def measure(server: Server, is_cached: bool, depth: int, keys: int) -> tuple[float, float]:
    set_page_cache(server, is_cached)
    count = keys * ROW_BYTES // 4096 // 7
    return rate_and_cost(server, "GET key:__rand_int__", depth, count * 4 if is_cached else count, keys)


def main() -> None:
    parser = argument_parser(__doc__, memory_mib=128, rounds=5)
    parser.add_argument("programs", nargs="*", metavar="PROGRAM")
    options = parser.parse_args()
    keys = 5 * (options.memory_mib << 20) // ROW_BYTES
    programs = options.programs or [kvorum_program()]
    with Cluster(programs[0]) as cluster:
        servers = {"kvrocks": start_server(cluster, "kvrocks", "--rocksdb.block_cache_size", str(options.memory_mib))}
        for path in programs:
            cluster.program = path
            servers[os.path.basename(path)] = start_server(cluster, "kvorum", "--memory", f"{options.memory_mib}MiB")
        for server in servers.values():
            fill(server, data(keys), depth=1)
        settle(list(servers.values()))
        heading("workload", "server", "k op/s", "CPU µs", "rate ratio")
        for is_cached, depth in ((True, 1), (True, 16), (False, 1), (False, 16)):
            rounds = [{name: measure(server, is_cached, depth, keys) for name, server in servers.items()} for _ in range(options.rounds)]
            for name in servers:
                rate, cpu_us = (median(each[name][column] for each in rounds) for column in (0, 1))
                ratio = median(each[name][0] / each["kvrocks"][0] for each in rounds)
                print(f"| {'page cache' if is_cached else 'disk'} P{depth} | {name} | {rate / 1e3:.0f} | {cpu_us:.1f} | {ratio:.2f} |", flush=True)


if __name__ == "__main__":
    main()

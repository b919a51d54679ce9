"""Compares GET with kvrocks when the data is five times the memory setting.

    scripts/bench/with-peers scripts/bench/cold-reads [PROGRAM…] [--memory-mib 128] [--rounds 5]

The values are 100 random bytes. For reads from the disk, the data files are dropped from the page cache before
each round, and a round reads a seventh as many keys as there are pages. Ratios refer to kvrocks, whose block cache
is as large as Kvorum's memory setting. Several programs take turns, to show what a change gains.
"""
import argparse
import os
import random
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

from kvtools.harness.local_nodes import program
from kvtools.harness.peers import Server, settle

ROW_BYTES = 116
BATCH = 1_000


def fill(server: Server, keys: int) -> None:
    values = random.Random(1)
    for first in range(0, keys, BATCH):
        pairs = b"".join(b"$16\r\nkey:%012d\r\n$100\r\n%s\r\n" % (key, values.randbytes(100)) for key in range(first, first + BATCH))
        server.flush(bytearray(b"*%d\r\n$4\r\nMSET\r\n%s" % (2 * BATCH + 1, pairs)), 1)


def set_page_cache(server: Server, is_cached: bool) -> None:
    for path in filter(Path.is_file, Path(server.data).rglob("*")):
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
    return server.measure("GET key:__rand_int__", depth, count * 4 if is_cached else count, keys)


def start(stack: ExitStack, name: str, *flags: str) -> Server:
    server = Server(name, stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-")), *flags)
    stack.callback(server.end)
    return server


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="*", metavar="PROGRAM")
    parser.add_argument("--memory-mib", type=int, default=128)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    keys = 5 * (options.memory_mib << 20) // ROW_BYTES
    with ExitStack() as stack:
        servers = {"kvrocks": start(stack, "kvrocks", "--rocksdb.block_cache_size", str(options.memory_mib))}
        for path in options.programs or [program()]:
            os.environ["KVORUM"] = path
            servers[os.path.basename(path)] = start(stack, "kvorum", "--memory", f"{options.memory_mib}MiB")
        for server in servers.values():
            fill(server, keys)
        settle(list(servers.values()))
        print("| workload | server | k op/s | CPU µs | rate ratio |\n" + "| --- " * 5 + "|")
        for is_cached, depth in ((True, 1), (True, 16), (False, 1), (False, 16)):
            rounds = [{name: measure(server, is_cached, depth, keys) for name, server in servers.items()} for _ in range(options.rounds)]
            for name in servers:
                rate, cpu_us = (median(each[name][column] for each in rounds) for column in (0, 1))
                ratio = median(each[name][0] / each["kvrocks"][0] for each in rounds)
                print(f"| {'page cache' if is_cached else 'disk'} P{depth} | {name} | {rate / 1e3:.0f} | {cpu_us:.1f} | {ratio:.2f} |", flush=True)


if __name__ == "__main__":
    main()

"""Overwrites random keys of a store that is much larger than its memory, as fast as the store allows.

    scripts/bench/with-peers scripts/bench/large-store MILLIONS_OF_KEYS [--minutes 20] [--three] [--also BINARY] [--peers kvrocks]

Eight clients send pipelines of 256 `SET` commands with values of about 40 bytes. Meanwhile a light writer sets one key 50
times a second, and a thread syncs a small file on the same device, to show how long the device itself makes a writer wait.
When the background work has ended, the first `DBSIZE` is timed, and 50 clients read random keys. The servers run one after
the other. Of three nodes, the replicas are then verified, and one node is replaced.
"""

import json
import os
import shutil
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kvbench.comparison import start_server
from kvbench.mix import build_generator
from kvbench.tables import heading
from kvbench.tenants import replace
from kvtools.harness.cluster import Cluster
from kvtools.harness.cross_group import total
from kvtools.harness.options import Options, argument_parser
from kvtools.harness.processes import run
from kvtools.harness.resp import errors_in
from kvtools.harness.server import Server
from kvtools.harness.usage import cpu_us, disk_mb, peak_mib, settle

VALUE_BYTES = 40
# The disk space for each key, with its backlog of compaction.
DISK_BYTES_PER_KEY = 120
WINDOW_SECONDS = 10
LIGHT_INTERVAL_SECONDS = 0.02
COLUMNS = [
    "server", "SET k/s", "CPU µs", "slowest 10 s ÷ median", "longest light write, s", "longest sync, s", "errors", "peak MiB", "disk MB",
    "DBSIZE, s", "GET k/s", "GET k/s, P16",
]


def generate(generator: str, servers: Sequence[Server], keys: int, load: str, *flags: object) -> float:
    """Runs the load generator, and returns its commands per second."""
    shape = ["--keys", keys, "--value-bytes", VALUE_BYTES]
    command = [generator, load, *map(str, [*shape, *flags]), *(server.resp for server in servers)]
    result: dict[str, float] = json.loads(subprocess.check_output(command))
    return result["commands"] / result["seconds"]


def longest_of(step: Callable[[], object], stop: threading.Event) -> float:
    """Repeats a step until `stop` is set, and returns the longest time that it took."""
    longest = 0.0
    while not stop.wait(LIGHT_INTERVAL_SECONDS):
        start = time.perf_counter()
        step()
        longest = max(longest, time.perf_counter() - start)
    return longest


def write_lightly(server: Server, stop: threading.Event) -> tuple[float, int]:
    """Returns the longest wait, and the number of errors."""
    replies = []
    with server.connect(timeout=600) as connection:
        longest = longest_of(lambda: replies.extend(connection.pipeline(["SET", "light", "x" * VALUE_BYTES])), stop)
    return longest, len(errors_in(replies))


def sync_repeatedly(directory: Path, stop: threading.Event) -> float:
    with (directory / "sync-probe").open("wb", buffering=0) as file:

        def sync() -> None:
            os.pwrite(file.fileno(), b"x", 0)
            os.fdatasync(file)

        return longest_of(sync, stop)


def overwrite(generator: str, servers: Sequence[Server], directory: Path, keys: int, minutes: float) -> list[str]:
    stop = threading.Event()
    cpu_before = cpu_us(*servers)
    rates = []
    with ThreadPoolExecutor() as pool:
        light = pool.submit(write_lightly, servers[0], stop)
        syncs = pool.submit(sync_repeatedly, directory, stop)
        try:
            for seed in range(round(minutes * 60 / WINDOW_SECONDS)):
                flags = ["--clients", 8, "--pipeline", 256, "--seconds", WINDOW_SECONDS, "--seed", seed]
                rates.append(generate(generator, servers, keys, "overwrite", *flags))
        finally:
            stop.set()
    print("k/s in each 10 s:", *(f"{rate / 1e3:.0f}" for rate in rates), file=sys.stderr)

    median = statistics.median(rates)
    cost = (cpu_us(*servers) - cpu_before) / (sum(rates) * WINDOW_SECONDS)
    longest, errors = light.result()
    return [f"{median / 1e3:.0f}", f"{cost:.1f}", f"{min(rates) / median:.2f}", f"{longest:.2f}", f"{syncs.result():.2f}", str(errors)]


def maintain(cluster: Cluster) -> None:
    """Reports the changes of leaders so far, and times a verification and the replacement of a node."""
    first, _, last = cluster.nodes
    print(f"{total(first.get('/metrics'), 'kvorum_leader_changes_total'):.0f} changes of leaders", file=sys.stderr)

    start = time.perf_counter()
    run(cluster.program, "cluster", "verify", "--http", first.http, timeout=3600)
    print(f"verified in {time.perf_counter() - start:.0f} s", file=sys.stderr)

    last.kill()
    shutil.rmtree(last.data)
    start = time.perf_counter()
    replace(last, first)
    print(f"replaced a node with {disk_mb(last):.0f} MB in {time.perf_counter() - start:.0f} s", file=sys.stderr)


def measure(name: str, generator: str, options: Options) -> None:
    keys = round(options.millions * 1e6)
    with Cluster(name if name in options.also else None) as cluster:
        needed = keys * DISK_BYTES_PER_KEY * (3 if options.three else 1)
        if shutil.disk_usage(cluster.directory).free < needed:
            sys.exit(f"{cluster.directory} needs {needed / 1e9:.0f} GB of free space")

        servers: Sequence[Server]
        if name in options.peers:
            servers = [start_server(cluster, name, "--rocksdb.block_cache_size", str(options.memory_mib))]
        else:
            servers = cluster.start(3 if options.three else 1, "--memory", f"{options.memory_mib}MiB", "--durability", "written")

        generate(generator, servers, keys, "overwrite", "--fill")
        cells = overwrite(generator, servers, cluster.directory, keys, options.minutes)
        disk = max(map(disk_mb, servers))
        # The pause lets a store notice that it is idle.
        time.sleep(WINDOW_SECONDS)
        for _ in range(10):
            settle(servers)

        start = time.perf_counter()
        with servers[0].connect(timeout=3600) as connection:
            count = connection.call("DBSIZE")
        # kvrocks returns the result of an earlier scan.
        counting = f"{time.perf_counter() - start:.1f}" if count == keys + 1 else "–"

        reads = [generate(generator, servers, keys, "lookup", "--seconds", WINDOW_SECONDS, "--pipeline", depth) for depth in (1, 1, 16)]
        cells += [f"{peak_mib(servers):.0f}", f"{disk:.0f}", counting, *(f"{rate / 1e3:.0f}" for rate in reads[1:])]
        print("|", " | ".join([name, *cells]), "|", flush=True)
        if len(servers) > 1:
            maintain(cluster)


def main() -> None:
    parser = argument_parser(__doc__, minutes=20.0, memory_mib=256)
    parser.add_argument("millions", type=float, metavar="MILLIONS_OF_KEYS")
    parser.add_argument("--three", action="store_true", help="use three nodes")
    parser.add_argument("--also", action="append", default=[], metavar="BINARY", help="another build of Kvorum to compare")
    parser.add_argument("--peers", type=str.split, default=[], help="`kvrocks`, to compare it too")
    options = parser.parse_args()
    generator = os.environ.get("LOAD_GENERATOR") or build_generator()

    heading(*COLUMNS)
    for name in ["Kvorum", *options.also, *options.peers]:
        measure(name, generator, options)


if __name__ == "__main__":
    main()

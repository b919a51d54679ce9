"""Measures programs that send all their commands over one connection, as those for Node.js, Java and .NET do.

    scripts/bench/with-peers scripts/bench/applications [--seconds 5] [--rounds 3] [--counts] [LOAD…]

The servers are Redis with `appendfsync always`, one node, and three nodes of which the client uses a follower. They take
turns, and each figure is the median of the rounds. The client libraries are installed with npm.

With --counts, only the three nodes run, and the table has their total work for each operation.
"""

import shutil
import statistics
import subprocess
from pathlib import Path

from kvbench.comparison import start_server
from kvbench.io_counts import NAMES, io_counts, per_operation
from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster, leader_first, wait_healthy
from kvtools.harness.options import argument_parser, one_of
from kvtools.harness.paths import TARGET
from kvtools.harness.processes import run
from kvtools.harness.server import Server
from kvtools.harness.usage import cpu_us

LOADS = {
    "script": "a rate limiter's script, 64 in flight",
    "multi": "`MULTI` with `INCR` and `EXPIRE`, 64 in flight",
    "bee-queue": "bee-queue, 20 producers and 20 workers",
    "bullmq": "BullMQ, 20 producers and 20 workers",
}
PACKAGES = ["ioredis", "bullmq", "bee-queue"]


def install() -> Path:
    """Returns the program of the loads, in a directory that has their libraries."""
    directory = TARGET / "applications"
    if not (directory / "node_modules" / PACKAGES[-1]).is_dir():
        directory.mkdir(parents=True, exist_ok=True)
        subprocess.run(["npm", "install", "--prefix", directory, "--silent", "--no-fund", "--no-audit", *PACKAGES], check=True)
    return Path(shutil.copy(Path(__file__).with_name("application_loads.mjs"), directory))


def rate(program: Path, load: str, server: Server, seconds: float) -> float:
    completed, took, _ = run("node", program, load, server.port, seconds, timeout=seconds + 60).split()
    return int(completed) / float(took)


def measure(program: Path, load: str, seconds: float) -> list[float]:
    """Returns the rates of new servers: Redis, one node and three nodes."""
    with Cluster() as cluster:
        redis = start_server(cluster, "redis", "--appendfsync", "always")
        rates = [rate(program, load, redis, seconds)]
    for size in (1, 3):
        with Cluster() as cluster:
            wait_healthy(cluster.start(size, "--memory", "auto"))
            rates.append(rate(program, load, leader_first(cluster.nodes)[-1], seconds))
    return rates


def count(program: Path, load: str, seconds: float) -> None:
    with Cluster() as cluster:
        nodes = cluster.start(3, "--memory", "auto")
        follower = leader_first(nodes)[-1]
        counts_before = io_counts(nodes)
        cpu_before = cpu_us(*nodes)

        completed, took, with_warm_up = map(float, run("node", program, load, follower.port, seconds, timeout=seconds + 60).split())

        cpu = cpu_us(*nodes) - cpu_before
        counts = io_counts(nodes) - counts_before
        totals = [cpu, *(counts[name] for name in NAMES)]
        row(LOADS[load], f"{completed / took:,.0f}", *(per_operation(total, with_warm_up) for total in totals))


def main() -> None:
    parser = argument_parser(__doc__, seconds=5.0, rounds=3)
    parser.add_argument("loads", nargs="*", type=one_of(LOADS), default=list(LOADS), metavar="LOAD", help=", ".join(LOADS))
    parser.add_argument("--counts", action="store_true", help="count the work of three nodes")
    arguments = parser.parse_args()
    program = install()

    if arguments.counts:
        heading("three nodes", "per second", "CPU µs", *NAMES)
        for load in arguments.loads:
            count(program, load, arguments.seconds)
        return

    heading("per second", "Redis", "one node", "three nodes", "three ÷ one")
    for load in arguments.loads:
        rounds = [measure(program, load, arguments.seconds) for _ in range(arguments.rounds)]
        redis, one, three = map(statistics.median, zip(*rounds, strict=True))
        print(f"| {LOADS[load]} | {redis:,.0f} | {one:,.0f} | {three:,.0f} | {three / one:.2f} |", flush=True)


if __name__ == "__main__":
    main()

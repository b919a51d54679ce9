"""Measures programs that send all their commands over one connection, as those for Node.js, Java and .NET do.

    scripts/bench/with-peers scripts/bench/applications [--seconds 5] [--rounds 3] [LOAD…]

The servers are Redis with `appendfsync always`, one node, and three nodes of which the client uses a follower. They take
turns, and each figure is the median of the rounds. The client libraries are installed with npm.
"""

import shutil
import statistics
import subprocess
from pathlib import Path

from kvtools.bench.comparison import start_server
from kvtools.bench.tables import heading
from kvtools.harness.cluster import Cluster, leader_first, wait_healthy
from kvtools.harness.options import argument_parser, one_of
from kvtools.harness.paths import TARGET
from kvtools.harness.processes import run
from kvtools.harness.server import Server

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
    completed, took = run("node", program, load, server.port, seconds, timeout=seconds + 60).split()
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


def main() -> None:
    parser = argument_parser(__doc__, seconds=5.0, rounds=3)
    parser.add_argument("loads", nargs="*", type=one_of(LOADS), default=list(LOADS), metavar="LOAD", help=", ".join(LOADS))
    arguments = parser.parse_args()
    program = install()
    heading("per second", "Redis", "one node", "three nodes", "three ÷ one")
    for load in arguments.loads:
        rounds = [measure(program, load, arguments.seconds) for _ in range(arguments.rounds)]
        redis, one, three = map(statistics.median, zip(*rounds, strict=True))
        print(f"| {LOADS[load]} | {redis:,.0f} | {one:,.0f} | {three:,.0f} | {three / one:.2f} |", flush=True)


if __name__ == "__main__":
    main()

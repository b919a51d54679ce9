"""Measures programs that send all their commands over one connection, as those for Node.js, Java and .NET do.

    scripts/bench/with-peers scripts/bench/applications [--seconds 5] [--rounds 3] [LOAD…]

The servers are Redis with `appendfsync always`, one node, and three nodes of which the client uses a follower. They take
turns, and each figure is the median of the rounds. The client libraries are installed with npm.
"""

import argparse
import os
import shutil
import statistics
import subprocess
from pathlib import Path

from kvtools.harness.local_groups import serving_groups
from kvtools.harness.local_nodes import ROOT, Machine, wait_healthy
from kvtools.harness.peers import Server

LOADS = {
    "script": "a rate limiter's script, 64 in flight",
    "multi": "`MULTI` with `INCR` and `EXPIRE`, 64 in flight",
    "bee-queue": "bee-queue, 20 producers and 20 workers",
    "bullmq": "BullMQ, 20 producers and 20 workers",
}
PACKAGES = ["ioredis", "bullmq", "bee-queue"]


def install() -> Path:
    """Returns the program of the loads, in a directory that has their libraries."""
    directory = Path(os.environ.get("CARGO_TARGET_DIR", Path(ROOT) / "target")) / "applications"
    if not (directory / "node_modules" / PACKAGES[-1]).is_dir():
        directory.mkdir(parents=True, exist_ok=True)
        subprocess.run(["npm", "install", "--prefix", directory, "--silent", "--no-fund", "--no-audit", *PACKAGES], check=True)
    return Path(shutil.copy(Path(__file__).with_name("application_loads.mjs"), directory))


def rate(program: Path, load: str, address: str, seconds: float) -> float:
    words = ["node", str(program), load, address.rpartition(":")[2], str(seconds)]
    completed, took = subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True, timeout=seconds + 60).stdout.split()
    return int(completed) / float(took)


def measure(program: Path, load: str, seconds: float) -> list[float]:
    """Returns the rates of new servers: Redis, one node and three nodes."""
    with Machine() as machine:
        redis = Server("redis", machine.dir, "--appendfsync", "always")
        try:
            rates = [rate(program, load, redis.resp, seconds)]
        finally:
            redis.end()
        alone = machine.node("alone")
        alone.start()
        wait_healthy([alone])
        rates.append(rate(program, load, alone.resp, seconds))
        alone.kill()
        nodes = machine.three()
        follower = next(node for node in nodes if node.name != serving_groups(node, 0)[0]["leader"])
        return [*rates, rate(program, load, follower.resp, seconds)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("loads", nargs="*", default=list(LOADS), metavar="LOAD", help=", ".join(LOADS))
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    if unknown := set(arguments.loads) - LOADS.keys():
        parser.error(f"unknown loads: {', '.join(sorted(unknown))}")
    program = install()
    print("| per second | Redis | one node | three nodes | three ÷ one |\n| --- | --- | --- | --- | --- |")
    for load in arguments.loads:
        rounds = [measure(program, load, arguments.seconds) for _ in range(arguments.rounds)]
        redis, one, three = map(statistics.median, zip(*rounds, strict=True))
        print(f"| {LOADS[load]} | {redis:,.0f} | {one:,.0f} | {three:,.0f} | {three / one:.2f} |", flush=True)


if __name__ == "__main__":
    main()

"""Runs BullMQ on three nodes with a history, and shows whether a job costs more as that history grows.

    scripts/bench/long-queue [--minutes 60] [--period 300] [--history 24h] [--rounds 5]

Each row covers --period seconds of 20 producers and 20 workers on one queue. At the end, the cluster takes turns with a new
one, because the speed of a shared machine varies within an hour. CPU time is that of all nodes together.
"""

from collections.abc import Sequence
from pathlib import Path
from statistics import median

from kvbench.applications import install
from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.node import Node
from kvtools.harness.options import argument_parser
from kvtools.harness.processes import run
from kvtools.harness.usage import cpu_us, disk_mb, settle

# The time for which the load runs before it counts jobs, in seconds.
WARM_UP_SECONDS = 1
ROUND_SECONDS = 15


def start(cluster: Cluster, history: str) -> list[Node]:
    nodes = cluster.start(3, "--memory", "1GiB")
    nodes[0].call("NAMESPACE", "SET", 0, "history", history)
    return nodes


def measure(program: Path, nodes: Sequence[Node], duration: int) -> tuple[float, float]:
    """Returns the jobs per second through a follower, and the CPU microseconds for each, with the compactions that follow."""
    before = cpu_us(*nodes)
    jobs, seconds, _ = run("node", program, "bullmq", leader_first(nodes)[-1].port, duration, timeout=duration + 60).split()
    settle(nodes, interval=0.5)

    rate = int(jobs) / float(seconds)
    return rate, (cpu_us(*nodes) - before) / (rate * (float(seconds) + WARM_UP_SECONDS))


def compare(program: Path, aged: Sequence[Node], history: str, rounds: int) -> None:
    with Cluster() as cluster:
        new = start(cluster, history)
        results = [[measure(program, nodes, ROUND_SECONDS) for nodes in (new, aged)] for _ in range(rounds)]

    heading("cluster", "jobs a second", "CPU µs for each")
    for name, column in zip(("new", "aged"), zip(*results), strict=True):
        row(name, *(f"{median(figures):,.0f}" for figures in zip(*column)))


def main() -> None:
    options = argument_parser(__doc__, minutes=60.0, period=300, history="24h", rounds=5).parse_args()
    program = install()

    with Cluster() as cluster:
        nodes = start(cluster, options.history)
        heading("after minutes", "jobs a second", "CPU µs for each", "disk of a node, MB")
        for period in range(1, round(options.minutes * 60 / options.period) + 1):
            rate, cost_us = measure(program, nodes, options.period)
            row(f"{period * options.period / 60:.0f}", f"{rate:,.0f}", f"{cost_us:,.0f}", f"{disk_mb(nodes[0]):,.0f}")

        compare(program, nodes, options.history, options.rounds)


if __name__ == "__main__":
    main()

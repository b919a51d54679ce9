"""Runs BullMQ on three nodes with a history, and shows whether a job costs more as that history grows.

    scripts/bench/long-queue [--minutes 60] [--period 300] [--history 24h]

Each row covers --period seconds of 20 producers and 20 workers on one queue. CPU time is that of all nodes together.
"""

from kvtools.bench.applications import install
from kvtools.bench.tables import heading, row
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.options import argument_parser
from kvtools.harness.processes import run
from kvtools.harness.usage import cpu_us, disk_mb

# The time for which the load runs before it counts jobs, in seconds.
WARM_UP_SECONDS = 1


def main() -> None:
    options = argument_parser(__doc__, minutes=60.0, period=300, history="24h").parse_args()
    program = install()

    with Cluster() as cluster:
        nodes = cluster.start(3, "--memory", "1GiB")
        nodes[0].call("NAMESPACE", "SET", 0, "history", options.history)
        follower = leader_first(nodes)[-1]

        heading("after minutes", "jobs a second", "CPU µs for each", "disk of a node, MB")
        for period in range(1, round(options.minutes * 60 / options.period) + 1):
            before = cpu_us(*nodes)
            jobs, seconds = run("node", program, "bullmq", follower.port, options.period, timeout=options.period + 60).split()
            rate = int(jobs) / float(seconds)

            cost_us = (cpu_us(*nodes) - before) / (rate * (float(seconds) + WARM_UP_SECONDS))
            row(f"{period * options.period / 60:.0f}", f"{rate:,.0f}", f"{cost_us:,.0f}", f"{disk_mb(follower):,.0f}")


if __name__ == "__main__":
    main()

"""Saturates a cluster with the default settings, and shows its rate while the planner acts.

    scripts/bench/planner [LOAD:DEPTH] [--nodes 3] [--minutes 7] [--gateways N]

The loads are those of `scripts/bench/capacity`. With `--gateways`, the clients use only that many nodes, beginning with the leader.
"""

import json
import os
import time

from kvbench.capacity import Layout
from kvbench.mix import build_generator
from kvbench.tables import heading
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.options import argument_parser
from kvtools.harness.processes import run
from kvtools.harness.usage import own_cpu_us

INTERVAL_SECONDS = 30


def measure(layout: Layout, row: str, clients: int) -> dict[str, float]:
    before = [own_cpu_us(node) for node in layout.nodes]
    result = json.loads(run(*layout.command(row, "--clients", clients, "--seconds", INTERVAL_SECONDS)))

    busiest = max(own_cpu_us(node) - earlier for node, earlier in zip(layout.nodes, before, strict=True))
    return {"rate": result["commands"] / result["seconds"], "busiest": busiest / result["commands"]}


def main() -> None:
    parser = argument_parser(__doc__, nodes=3, minutes=7.0, clients=480, gateways=0)
    parser.add_argument("row", nargs="?", default="mix:1", metavar="LOAD:DEPTH")
    options = parser.parse_args()
    with Cluster() as cluster:
        nodes = cluster.start(options.nodes)
        layout = Layout("default", leader_first(nodes)[: options.gateways or None], os.environ.get("LOAD_GENERATOR") or build_generator())
        run(*layout.command("mix:1", "--fill"))
        heading("seconds", "k/s", "CPU µs, busiest", "highest load", "leaders", "planner")
        begun = time.monotonic()
        shown: set[str] = set()
        while time.monotonic() < begun + options.minutes * 60:
            result = measure(layout, options.row, options.clients)
            planners = [node.view()["planner"] for node in nodes]
            notes = [f"{one['action']} ({one['reason']}): {one['detail']}" for one in reversed(planners[0]["decisions"])]
            notes = [note for note in notes + [group["advice"] for group in planners[0]["overloaded"]] if note not in shown]
            shown.update(notes)
            figures = f"{result['rate'] / 1e3:.1f} | {result['busiest']:.1f} | {max(planner['busy'] for planner in planners):.2f}"
            print(f"| {time.monotonic() - begun:.0f} | {figures} | {' '.join(nodes[0].leaders())} | {'; '.join(notes)} |", flush=True)


if __name__ == "__main__":
    main()

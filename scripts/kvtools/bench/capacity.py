"""Measures how the capacity of a namespace grows with the number of nodes.

    scripts/bench/capacity [ROW…] [--layouts 3x1,3x3,6x8,12x16] [--clients 480] [--also BINARY]

All nodes share this machine, so their rate says little. Capacity is the inverse of the CPU time that the busiest node spends
for each command, which bounds the rate on separate machines. It is shown relative to the first layout.

A layout is NODESxGROUPS. A row is LOAD:DEPTH, optionally followed by `:unordered` for `pipelines unordered`, or by `:cluster`
for a Redis Cluster client. The layouts take turns, and each figure is the median of the rounds.
"""

import json
import os
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass
from statistics import median

from kvtools.bench.mix import build_generator
from kvtools.bench.tables import heading
from kvtools.harness.cluster import Cluster
from kvtools.harness.cross_group import total
from kvtools.harness.groups import set_groups, wait_steady
from kvtools.harness.node import Node
from kvtools.harness.options import Options, argument_parser
from kvtools.harness.usage import own_cpu_us

ROWS = ["strings:1", "mix:1", "strings:16:unordered", "strings:16", "strings:1:cluster", "mix:1:cluster", "strings:16:cluster"]
SHAPES = {"strings": ["--keys", "20000", "--skew", "0", "--value-bytes", "100"], "mix": ["--keys", "20000", "--value-bytes", "100"]}


@dataclass
class Layout:
    name: str
    nodes: list[Node]
    generator: str

    def command(self, row: str, *flags: object) -> list[str]:
        """Prepares the namespace for a row, and returns the command line of its load."""
        load, depth, *modes = row.split(":")
        self.nodes[0].call("NAMESPACE", "SET", 0, "pipelines", "unordered" if "unordered" in modes else "ordered")
        servers = ["--cluster", *(node.listener("resp-cluster") for node in self.nodes)] if "cluster" in modes else [node.resp for node in self.nodes]
        return [self.generator, load, *SHAPES[load], "--pipeline", depth, *map(str, flags), *servers]

    def syncs(self) -> float:
        return sum(total(node.get("/metrics"), "kvorum_wal_sync_duration_seconds_count") for node in self.nodes)

    def measure(self, row: str, *flags: object) -> dict[str, float]:
        command, syncs = self.command(row, *flags), self.syncs()
        before = [own_cpu_us(node) for node in self.nodes]
        result = json.loads(subprocess.check_output(command))
        count = result["commands"]
        used = [(own_cpu_us(node) - earlier) / count for node, earlier in zip(self.nodes, before, strict=True)]
        return {"rate": count / result["seconds"], "busiest": max(used), "all": sum(used), "syncs": (self.syncs() - syncs) / count}


def start(stack: ExitStack, name: str, program: str | None, generator: str) -> Layout:
    count, groups = map(int, name.split("x"))
    nodes = stack.enter_context(Cluster(program)).start(count, "--resp-cluster", "127.0.0.1:0")
    layout = Layout(f"{name} {program or ''}".strip(), nodes, generator)
    layout.measure("mix:1", "--fill")
    set_groups(nodes, [0], groups)
    return layout


def compare(row: str, layouts: list[Layout], options: Options) -> None:
    flags = ["--clients", options.clients, "--seconds", options.seconds]
    rounds = [[layout.measure(row, *flags, "--seed", seed) for layout in layouts] for seed in range(options.rounds)]
    medians = [{name: median(each[name] for each in results) for name in results[0]} for results in zip(*rounds, strict=True)]
    for layout, of in zip(layouts, medians, strict=True):
        cells = f"{medians[0]['busiest'] / of['busiest']:.2f} | {of['busiest']:.2f} | {of['all']:.1f} | {of['syncs'] * 1e3:.1f} | {of['rate'] / 1e3:.0f}"
        print(f"| {row} | {layout.name} | {cells} |", flush=True)


def main() -> None:
    parser = argument_parser(__doc__, seconds=3.0, rounds=3, clients=480, layouts="3x1,3x3,6x8,12x16")
    parser.add_argument("rows", nargs="*", default=ROWS, metavar="ROW")
    parser.add_argument("--also", action="append", default=[], metavar="BINARY", help="another build of Kvorum to compare")
    options = parser.parse_args()
    generator = os.environ.get("LOAD_GENERATOR") or build_generator()
    with ExitStack() as stack:
        layouts = [start(stack, name, program, generator) for program in [None, *options.also] for name in options.layouts.split(",")]
        wait_steady([layout.nodes[0] for layout in layouts])
        heading("load", "layout", "capacity", "CPU µs, busiest", "CPU µs, all", "syncs per 1,000", "k/s")
        for row in options.rows:
            compare(row, layouts, options)


if __name__ == "__main__":
    main()

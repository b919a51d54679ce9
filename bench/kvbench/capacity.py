"""Measures how the rate of a namespace grows with the number of nodes.

    scripts/bench/capacity [ROW…] [--layouts 3x3,12x12] [--shards 48] [--share 0.12] [--also BINARY]

All nodes share this machine, so each is limited to the same share of a core, and has enough clients to use it up. That
matters because a node that is not saturated forms smaller batches, and so spends more on each command.

A layout is NODESxGROUPS. A row is LOAD:DEPTH, optionally followed by `:unordered` for `pipelines unordered`, or by `:cluster`
for a Redis Cluster client. With `:leader` or `:follower`, all clients use one node that has this role in the first group.
The layouts take turns, and each figure is the median of the rounds. There are 100 clients for each node, unless --clients gives
their total.
"""

import json
import os
import resource
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from kvbench.cpu_share import limited
from kvbench.mix import build_generator
from kvbench.tables import heading
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.cross_group import total
from kvtools.harness.groups import set_groups, wait_steady
from kvtools.harness.node import Node
from kvtools.harness.options import Options, argument_parser
from kvtools.harness.processes import run
from kvtools.harness.usage import own_cpu_us

ROWS = ["strings:1", "mix:1", "strings:16:unordered", "strings:16", "strings:1:cluster", "mix:1:cluster", "strings:16:cluster"]
SHAPES = {"strings": ["--keys", "20000", "--skew", "0", "--value-bytes", "100"], "mix": ["--keys", "20000", "--value-bytes", "100"]}
CLIENTS_PER_NODE = 100


def sent_segments() -> int:
    """Returns the number of TCP segments that this machine has sent. A request and its reply need two."""
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line.startswith("Tcp:"))
    return int(values[names.index("OutSegs")])


@dataclass
class Layout:
    name: str
    nodes: list[Node]
    generator: str

    def command(self, row: str, *flags: object) -> list[str]:
        """Prepares the namespace for a row, and returns the command line of its load."""
        load, depth, *modes = row.split(":")
        self.nodes[0].call("NAMESPACE", "SET", 0, "pipelines", "unordered" if "unordered" in modes else "ordered")
        return [self.generator, load, *SHAPES[load], "--pipeline", depth, *map(str, flags), *self.servers(modes)]

    def servers(self, modes: list[str]) -> list[str]:
        if "cluster" in modes:
            return ["--cluster", *(node.listener("resp-cluster") for node in self.nodes)]
        if "leader" in modes:
            return [leader_first(self.nodes)[0].resp]
        if "follower" in modes:
            return [leader_first(self.nodes)[1].resp]
        return [node.resp for node in self.nodes]

    def syncs(self) -> float:
        return sum(total(node.get("/metrics"), "kvorum_wal_sync_duration_seconds_count") for node in self.nodes)

    def measure(self, row: str, seed: int, options: Options) -> dict[str, float]:
        clients = options.clients or CLIENTS_PER_NODE * len(self.nodes)
        command = self.command(row, "--announce", "--clients", clients, "--seconds", options.seconds, "--seed", seed)
        syncs = self.syncs()

        with subprocess.Popen(command, stdout=subprocess.PIPE) as load:
            assert load.stdout
            load.stdout.readline()
            with limited(self.nodes, options.share):
                before = [own_cpu_us(node) for node in self.nodes]
                segments_before = sent_segments()
                time.sleep(options.seconds)
                segments = sent_segments() - segments_before
                used = [own_cpu_us(node) - earlier for node, earlier in zip(self.nodes, before, strict=True)]
            count = json.loads(load.stdout.readline())["commands"]

        # Each client had commands in flight when the limit was lifted.
        count -= clients * int(row.split(":")[1])
        return {
            "rate": count / options.seconds,
            "cpu": sum(used) / count,
            "least": min(used) / 1e6 / options.seconds / options.share,
            "syncs": (self.syncs() - syncs) / count,
            "segments": segments / count,
            "leaders": max(Counter(self.nodes[0].leaders()).values()),
        }


def start(stack: ExitStack, name: str, program: str | None, generator: str, options: Options) -> Layout:
    count, groups = map(int, name.split("x"))
    flags = ["--resp-cluster", "127.0.0.1:0", "--database-shards", str(options.shards), "--memory", "512MiB", "--threads", "1"]
    nodes = stack.enter_context(Cluster(program)).start(count, *flags)

    layout = Layout(f"{name} {program or ''}".strip(), nodes, generator)
    run(*layout.command("mix:1", "--fill"))
    set_groups(nodes, [0], groups)
    return layout


def compare(row: str, layouts: list[Layout], options: Options) -> None:
    rounds = [[layout.measure(row, seed, options) for layout in layouts] for seed in range(options.rounds)]
    medians = [{name: median(each[name] for each in results) for name in results[0]} for results in zip(*rounds, strict=True)]
    for layout, of in zip(layouts, medians, strict=True):
        rates = f"{of['rate'] / 1e3:.1f} | {of['rate'] / medians[0]['rate']:.2f}"
        counts = f"{of['syncs'] * 1e3:.1f} | {of['segments']:.2f} | {of['leaders']:.0f}"
        print(f"| {row} | {layout.name} | {rates} | {of['cpu']:.1f} | {of['least']:.0%} | {counts} |", flush=True)


def main() -> None:
    parser = argument_parser(__doc__, seconds=5.0, rounds=3, clients=0, shards=48, share=0.12, layouts="3x3,12x12")
    parser.add_argument("rows", nargs="*", default=ROWS, metavar="ROW")
    parser.add_argument("--also", action="append", default=[], metavar="BINARY", help="another build of Kvorum to compare")
    options = parser.parse_args()
    generator = os.environ.get("LOAD_GENERATOR") or build_generator()

    # Each cluster client connects to every node.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    with ExitStack() as stack:
        layouts = [start(stack, name, program, generator, options) for program in [None, *options.also] for name in options.layouts.split(",")]
        wait_steady([layout.nodes[0] for layout in layouts])
        heading("load", "layout", "k/s", "÷ the first", "CPU µs", "least used share", "syncs per 1,000", "TCP segments", "most leaders on a node")
        for row in options.rows:
            compare(row, layouts, options)


if __name__ == "__main__":
    main()

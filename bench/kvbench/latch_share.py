"""Measures the shares of a node's CPU time that more cores cannot divide. Needs perf.

    scripts/bench/latch-share [ROW…] [--threads 8] [--seconds 4]

These are the time under the writer lock of the store, that under the latch of a replica group, and that of the busiest
background thread. The inverse of the largest share bounds the number of cores that the load can use. A sample counts for a lock
if its stack has one of the functions that run only under that lock. Samples that wait for a lock are left out.

A row is LOAD:DEPTH, as in `scripts/bench/mix`. It runs on a standalone node, and then at the leader of three nodes.
"""

import os
import re
from collections import Counter

from kvbench.mix import build_generator
from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.groups import set_groups
from kvtools.harness.node import Node
from kvtools.harness.options import Options, argument_parser
from kvtools.harness.processes import run

ROWS = ["overwrite:256", "mix:16", "mix:1"]
SHAPES = {"overwrite": ["--keys", "1000000", "--value-bytes", "40", "--clients", "8"]}
LATCHED = re.compile(r"ShardReplica|LeaderExecutor>?::(at_leader|submit)|leader::commands|BlindWrites::accept|Evaluation")
WAITING = re.compile(r"::lock_slow|sched_yield")


def is_under_writer_lock(stack: str) -> bool:
    # The prefetch comes before the lock is taken.
    return "write_as" in stack and "::prefetch" not in stack


def sample(node: Node, generator: str, name: str, options: Options) -> list[str]:
    """Returns the samples of a row, each with its thread in the first line."""
    load, depth = name.split(":")
    command = [generator, load, *SHAPES.get(load, []), node.resp]
    run(*command, "--fill")

    data = f"{node.data}.perf"
    record = ["perf", "record", "--quiet", "--freq", 500, "--call-graph", "dwarf", "--output", data, "--pid", node.process.pid]
    run(*record, "--", *command, "--pipeline", depth, "--seconds", options.seconds)
    stacks = run("perf", "script", "--input", data, "--no-inline", "--fields", "comm,tid,ip,sym", timeout=3600).strip().split("\n\n")
    return [stack for stack in stacks if not WAITING.search(stack)]


def measure(generator: str, name: str, size: int, options: Options) -> None:
    with Cluster() as cluster:
        nodes = cluster.start(size, "--threads", str(options.threads), "--durability", "written")
        set_groups(nodes, [0], 1)
        stacks = sample(leader_first(nodes)[0], generator, name, options)

    threads = Counter(stack.partition("\n")[0] for stack in stacks if not stack.startswith("net-"))
    busiest, of_busiest = threads.most_common(1)[0]
    writing = sum(map(is_under_writer_lock, stacks))
    # A standalone node has a latch for each shard.
    latched = sum(bool(LATCHED.search(stack)) for stack in stacks) if size > 1 else 0

    shares = [f"{count / len(stacks):.0%}" for count in (writing, latched, of_busiest)]
    row(name, str(size), *shares, busiest.split()[0], f"{len(stacks) / max(writing, latched, of_busiest):.1f}")


def main() -> None:
    parser = argument_parser(__doc__, threads=8, seconds=4.0)
    parser.add_argument("rows", nargs="*", default=ROWS, metavar="ROW")
    options = parser.parse_args()
    generator = os.environ.get("LOAD_GENERATOR") or build_generator()

    heading("load", "nodes", "writer lock", "latch of the group", "busiest background thread", "its name", "cores at most")
    for name in options.rows:
        for size in (1, 3):
            measure(generator, name, size, options)


if __name__ == "__main__":
    main()

"""Measures the share of a leader's CPU time that is spent under the latch of its replica group. Needs perf.

    scripts/bench/latch-share

A sample counts if its stack has one of the functions that run only under that latch. All clients use the leader.
"""
import re
import subprocess

from kvtools.bench.tables import heading
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.groups import set_groups
from kvtools.harness.node import Node
from kvtools.harness.processes import run

LATCHED = re.compile(r"ShardReplica|LeaderExecutor>?::(at_leader|submit)|leader::commands|BlindWrites::accept|Evaluation")
EVALUATING = re.compile(r"Evaluation|leader::commands")
STORING = re.compile(r"write_as")
COMMANDS = [f"SET key:__rand_int__ {'v' * 100}", "GET key:__rand_int__", "HSET hash:__rand_int__ field __rand_int__"]


def stacks(leader: Node, command: str, depth: int) -> list[str]:
    data, count = f"{leader.data}.perf", 100_000 if depth == 1 else 800_000
    load = ["redis-benchmark", "-p", str(leader.port), "-c", "63", "-P", str(depth), "-n", str(count), "-r", "20000", *command.split()]
    record = ["perf", "record", "--quiet", "--freq", "1000", "--call-graph", "dwarf", "--output", data, "--pid", str(leader.process.pid)]
    subprocess.run([*record, "--", *load], stdout=subprocess.DEVNULL, check=True)
    return run("perf", "script", "--input", data, "--no-inline", "--fields", "ip,sym", timeout=3600).strip().split("\n\n")


def main() -> None:
    with Cluster() as cluster:
        nodes = cluster.start(3)
        set_groups(nodes, [0], 1)
        heading("workload", "under the latch", "evaluation", "the engine's write")
        for command in COMMANDS:
            for depth in (1, 16):
                samples = stacks(leader_first(nodes)[0], command, depth)
                shares = [sum(bool(part.search(stack)) for stack in samples) / len(samples) for part in (LATCHED, EVALUATING, STORING)]
                print(f"| {command.split()[0]} P{depth} | " + " | ".join(f"{share * 100:.0f} %" for share in shares) + " |", flush=True)


if __name__ == "__main__":
    main()

"""Measures the share of a leader's CPU time that is spent under the latch of its replica group. Needs perf.

    scripts/bench/latch-share

A sample counts if its stack has one of the functions that run only under that latch. All clients use the leader.
"""
import re
import subprocess

from kvtools.harness.local_groups import set_groups
from kvtools.harness.local_nodes import Machine, Node, shards_of

LATCHED = re.compile(r"ShardReplica|LeaderExecutor>?::(at_leader|submit)|leader::commands|BlindWrites::accept|Evaluation")
EVALUATING = re.compile(r"Evaluation|leader::commands")
STORING = re.compile(r"write_as")
COMMANDS = [f"SET key:__rand_int__ {'v' * 100}", "GET key:__rand_int__", "HSET hash:__rand_int__ field __rand_int__"]


def stacks(leader: Node, command: str, depth: int) -> list[str]:
    data, count = f"{leader.data}.perf", 100_000 if depth == 1 else 800_000
    load = ["redis-benchmark", "-p", leader.resp.rpartition(":")[2], "-c", "63", "-P", str(depth), "-n", str(count), "-r", "20000", *command.split()]
    record = ["perf", "record", "--quiet", "--freq", "1000", "--call-graph", "dwarf", "--output", data, "--pid", str(leader.process.pid)]
    subprocess.run([*record, "--", *load], stdout=subprocess.DEVNULL, check=True)
    report = ["perf", "script", "--input", data, "--no-inline", "--fields", "ip,sym"]
    return subprocess.run(report, capture_output=True, text=True, check=True).stdout.strip().split("\n\n")


def main() -> None:
    with Machine() as machine:
        nodes = machine.three()
        set_groups(nodes, [0], 1)
        print("| workload | under the latch | evaluation | the engine's write |\n" + "| --- " * 4 + "|")
        for command in COMMANDS:
            for depth in (1, 16):
                name = shards_of(nodes[0])["0", 0]["leader"]
                samples = stacks(next(node for node in nodes if node.name == name), command, depth)
                shares = [sum(bool(part.search(stack)) for stack in samples) / len(samples) for part in (LATCHED, EVALUATING, STORING)]
                print(f"| {command.split()[0]} P{depth} | " + " | ".join(f"{share * 100:.0f} %" for share in shares) + " |", flush=True)


if __name__ == "__main__":
    main()

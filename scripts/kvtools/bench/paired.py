"""Compares the CPU time per operation of two Kvorum programs, to show what a change costs.

    scripts/bench/paired BEFORE AFTER [--rounds 5] [--seconds 1]

Both programs run at the same time, first as one node and then as a cluster of three, and take turns under the
same load from redis-benchmark. The figures are the medians of the rounds, for all nodes together. The clusters
have a replica group for each shard, so that the node under load leads the same share of the keys in both.
"""
import argparse
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from statistics import median

from kvtools.harness.cluster_net import until
from kvtools.harness.local_nodes import Machine, Node, shards_of

KEYS = 10_000
SHARDS = 16
VALUE = "v" * 100
SCRIPT = "return redis.call('INCR', KEYS[1])"


def drive(node: Node, command: str, depth: int, count: int) -> None:
    port = node.resp.rpartition(":")[2]
    words = ["redis-benchmark", "-p", port, "-c", "32", "-P", str(depth), "-n", str(count), "-r", str(KEYS), "-q"]
    subprocess.run([*words, *command.split()], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True, timeout=300)


def call(node: Node, *words: str) -> str:
    port = node.resp.rpartition(":")[2]
    return subprocess.run(["redis-cli", "-p", port, *words], capture_output=True, text=True, check=True).stdout.strip()


def measure(nodes: list[Node], command: str, depth: int, count: int) -> tuple[float, float]:
    """Returns the CPU microseconds per operation, and the operations per second."""
    if command.startswith("BRPOP"):
        # redis-benchmark may send a few more requests than it was asked to, and none of them may block.
        drive(nodes[0], "LPUSH queue" + " element" * 16, 1, count // 16 + 64)
    before, begun = sum(node.cpu_seconds() for node in nodes), time.monotonic()
    drive(nodes[0], command, depth, count)
    took = time.monotonic() - begun
    return (sum(node.cpu_seconds() for node in nodes) - before) * 1e6 / count, count / took


def spread_leaders(node: Node) -> None:
    # A build without replica groups replicates each shard separately anyway.
    if "groups" in node.status() and (reply := call(node, "NAMESPACE", "SET", "0", "groups", str(SHARDS))) != "OK":
        sys.exit(f"NAMESPACE SET: {reply}")
    # A build that refuses this setting has unordered pipelines anyway.
    call(node, "NAMESPACE", "SET", "0", "pipelines", "unordered")

    def is_spread() -> bool:
        shards = [shard for (namespace, _), shard in shards_of(node).items() if namespace == "0"]
        return all(shard["led"] for shard in shards) and len({shard["leader"] for shard in shards}) == 3

    until("all three nodes lead", 120, is_spread)


def start(stack: ExitStack, program: str, size: int) -> list[Node]:
    os.environ["KVORUM"] = program
    machine = stack.enter_context(Machine())
    if size == 3:
        nodes = list(machine.three())
        spread_leaders(nodes[0])
        return nodes
    node = machine.node("n1")
    node.start()
    return [node]


def compare(programs: list[str], size: int, rounds: int, seconds: float) -> None:
    with ExitStack() as stack:
        builds = [start(stack, program, size) for program in programs]
        digest = [call(nodes[0], "SCRIPT", "LOAD", SCRIPT) for nodes in builds][0]
        commands = [f"SET key:__rand_int__ {VALUE}", "GET key:__rand_int__", f"HSET hash:__rand_int__ field {VALUE}",
                    "BRPOP queue 0", f"EVALSHA {digest} 1 counter:__rand_int__"]
        for command in commands:
            for depth in (1, 16):
                rate = min(measure(nodes, command, depth, 2048)[1] for nodes in builds)
                count = max(2048, int(rate * seconds) // 512 * 512)
                costs = [[measure(nodes, command, depth, count)[0] for nodes in builds] for _ in range(rounds)]
                before, after = (median(column) for column in zip(*costs))
                print(f"| {size} | {command.split()[0]} | {depth} | {before:.1f} | {after:.1f} | {after / before:.2f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs=2, metavar="PROGRAM")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1, help="the approximate length of one measurement")
    options = parser.parse_args()
    print("| nodes | command | pipeline | µs before | µs after | ratio |\n| --- | --- | --- | --- | --- | --- |")
    for size in (1, 3):
        compare(options.programs, size, options.rounds, options.seconds)


if __name__ == "__main__":
    main()

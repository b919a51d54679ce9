"""Measures commands on large collections beside Redis: their time, the wait of another client, and memory.

    scripts/bench/large-collections [--sizes 50000,500000] [--only REGEX] [--cluster]

Kvorum runs with 256 MiB of memory. With --cluster it is three nodes, and the clients use a follower.
"""
import argparse
import re
from contextlib import closing

from kvtools.harness.local_nodes import Machine, shards_of
from kvtools.harness.peers import Server
from kvtools.loads.large_collections import CASES, Case, Result, Sweep, name_of


def measure(port: int, pids: list[int], size: int, cases: list[Case]) -> list[Result]:
    with closing(Sweep(port, pids, size)) as sweep:
        return [sweep.run(case) for case in cases]


def start_kvorum(machine: Machine, is_cluster: bool) -> tuple[int, list[int]]:
    """Returns the port for the clients, and the process ids of the nodes."""
    if is_cluster:
        nodes = machine.three()
        leader = shards_of(nodes[0])["0", 0]["leader"]
        gateway = next(node for node in nodes if node.name != leader)
    else:
        nodes = [gateway := machine.node("n1", "--durability", "written")]
        gateway.start()
    return int(gateway.resp.rpartition(":")[2]), [node.process.pid for node in nodes]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sizes", default="50000,500000", help="the numbers of elements, in multiples of 1,000")
    parser.add_argument("--only", default="", help="run only the commands that match this regular expression")
    parser.add_argument("--cluster", action="store_true")
    arguments = parser.parse_args()
    sizes = [int(size) for size in arguments.sizes.split(",")]
    cases = [case for case in CASES if re.search(arguments.only, name_of(case))]
    with Machine() as machine:
        port, pids = start_kvorum(machine, arguments.cluster)
        ours = [measure(port, pids, size, cases) for size in sizes]
    with Machine() as machine:
        redis = Server("redis", machine.dir, "--auto-aof-rewrite-percentage", "0")
        try:
            theirs = measure(redis.port, [redis.process.pid], sizes[-1], cases)
        finally:
            redis.end()
    head = ["command", *(f"ms, N = {size:,}" for size in sizes), "Redis ms", "longest GET ms", "Redis longest GET ms", "peak MiB"]
    print("| " + " | ".join(head) + " |\n" + "| --- " * len(head) + "|")
    for case, peer, *results in zip(cases, theirs, *ours, strict=True):
        figures = [*(result.ms for result in results), peer.ms, results[-1].stall_ms, peer.stall_ms, results[-1].peak_mib]
        errors = "".join(f" {result.error}" for result in results if result.error)
        print(f"| `{name_of(case)}` | " + " | ".join(f"{figure:,.0f}" for figure in figures) + f" |{errors}")


if __name__ == "__main__":
    main()

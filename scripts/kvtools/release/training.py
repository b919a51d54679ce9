"""Runs the workloads from which scripts/release/dist collects its profile.

    KVORUM=path/to/binary scripts/release/training [--share 1]

The workloads run on one node, on a node with more data than memory, and on three nodes. Code that none of
them reaches is optimized for size. Every node is shut down cleanly, because only then does it write its
profile.
"""
import signal
import subprocess
import sys

from kvtools.harness.cluster import Cluster, leader_first, wait_healthy
from kvtools.harness.node import Node
from kvtools.harness.options import argument_parser
from kvtools.loads.command_mix import send_mix

arguments = argument_parser(__doc__)
arguments.add_argument("--share", type=float, default=1, help="the fraction of a full run to execute")
share = arguments.parse_args().share


def bench(node: Node, requests: int, flags: str) -> None:
    words = [node.program, "bench", *flags.split(), "--resp", node.resp, "--http", node.http, "--seconds", "60", "--requests", str(100 + int(requests * share))]
    subprocess.run(words, check=True, stdout=subprocess.DEVNULL)


def strings(node: Node, requests: int) -> None:
    for get in (0, 100, 50):
        bench(node, requests, f"--get {get}")
        bench(node, requests * 5, f"--get {get} --pipeline 16")
        bench(node, requests // 5, f"http --get {get}")
    bench(node, requests // 5, "http --namespace 0")
    bench(node, requests // 5, "--value-bytes 8000 --keys 2000")


def stop(*nodes: Node) -> None:
    for node in nodes:
        node.process.send_signal(signal.SIGTERM)
    for node in nodes:
        if node.process.wait(timeout=120) != 0:
            sys.exit(f"{node.name} exited with status {node.process.returncode}")


def standalone(cluster: Cluster) -> None:
    node = cluster.add("--memory", "1GiB", "--durability", "written").start()
    strings(node, 100_000)
    send_mix(node, share)
    stop(node)
    # After the restart the node replays its log, and its caches are empty.
    node.start("--durability", "synced")
    bench(node, 100_000, "--get 50 --zipf 0.99")
    stop(node)


def beyond_memory(cluster: Cluster) -> None:
    """Exercises flushes, compactions and table reads."""
    node = cluster.add("--memory", "64MiB", "--durability", "written").start()
    bench(node, 1_500_000, "--get 0 --pipeline 32 --keys 500000")
    bench(node, 300_000, "--get 100 --pipeline 16 --keys 500000")
    send_mix(node, share / 4)
    stop(node)


def three(cluster: Cluster) -> None:
    # One node leads all shards. It comes first, so that the profile covers both leading and forwarding.
    nodes = leader_first(cluster.start(3))
    strings(nodes[0], 20_000)
    strings(nodes[1], 20_000)
    bench(nodes[1], 20_000, "--get 100 --read follower")
    send_mix(nodes[1], share / 5)
    stop(nodes[2])
    bench(nodes[0], 300_000, "--get 0 --pipeline 32 --keys 1000000")
    nodes[2].start()
    wait_healthy(nodes)
    bench(nodes[2], 20_000, "--get 100 --read follower")
    stop(*nodes)


for part in (standalone, beyond_memory, three):
    with Cluster() as cluster:
        part(cluster)

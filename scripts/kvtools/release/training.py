"""Runs the workloads from which scripts/release/dist collects its profile.

    KVORUM=path/to/binary scripts/release/training [--share 1]

The workloads run on one node, on a node with more data than memory, and on three nodes. Code that none of
them reaches is optimized for size. Every node is shut down cleanly, because only then does it write its
profile.
"""
import argparse
import signal
import subprocess
import sys

from kvtools.harness.local_nodes import Machine, Node, shards_of, wait_healthy
from kvtools.loads.command_mix import send_mix

arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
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


def standalone(machine: Machine) -> None:
    node = machine.node("alone", "--memory", "1GiB", "--durability", "written")
    node.start()
    strings(node, 100_000)
    send_mix(node.resp, share)
    stop(node)
    # After the restart the node replays its log, and its caches are empty.
    node.start("--durability", "synced")
    bench(node, 100_000, "--get 50 --zipf 0.99")
    stop(node)


def beyond_memory(machine: Machine) -> None:
    """Exercises flushes, compactions and table reads."""
    node = machine.node("small", "--memory", "64MiB", "--durability", "written")
    node.start()
    bench(node, 1_500_000, "--get 0 --pipeline 32 --keys 500000")
    bench(node, 300_000, "--get 100 --pipeline 16 --keys 500000")
    send_mix(node.resp, share / 4)
    stop(node)


def three(machine: Machine) -> None:
    nodes = machine.three()
    # One node leads all shards. It comes first, so that the profile covers both leading and forwarding.
    leader = shards_of(nodes[0])["0", 0]["leader"]
    nodes.sort(key=lambda node: node.name != leader)
    strings(nodes[0], 20_000)
    strings(nodes[1], 20_000)
    bench(nodes[1], 20_000, "--get 100 --read follower")
    send_mix(nodes[1].resp, share / 5)
    stop(nodes[2])
    bench(nodes[0], 300_000, "--get 0 --pipeline 32 --keys 1000000")
    nodes[2].start()
    wait_healthy(nodes)
    bench(nodes[2], 20_000, "--get 100 --read follower")
    stop(*nodes)


for part in (standalone, beyond_memory, three):
    with Machine() as machine:
        part(machine)

"""Measures how long a node takes to catch up.

    scripts/bench/catch-up [--writes 1000000] [--value-bytes 100,1024] [--rate 2000] [--clients 32]
                           [--seconds 5] [--keys 20000]

One of three nodes is killed, misses a million writes, and is restarted. The other two serve a steady load
meanwhile: open loop, half reads and half writes, on other keys. Namespaces and settings are the defaults
(strong, `synced`, one replica group), and the killed node is a follower. KVORUM names the binary.

For each value size, the script prints:
  - the time from the node's start until it has caught up, which means that each shard has at some point
    held everything that was committed a quarter of a second earlier;
  - the missed keys and values in MB/s, over that time and over the time since the node was ready;
  - the CPU time of the nodes during the catch-up;
  - the load's p50, p99 and maximum latency with three nodes, with two, during the catch-up, and after it;
  - the disk's write throughput in MB/s, for comparison.
"""
import collections
import os
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any

from kvbench.comparison import fill
from kvtools.harness.cluster import Cluster, leader_first, wait_healthy
from kvtools.harness.node import Node
from kvtools.harness.options import argument_parser
from kvtools.harness.resp import Command
from kvtools.harness.usage import cpu_us
from kvtools.harness.wait import until
from kvtools.loads.kvorum_bench import Bench, Summary

options = argument_parser(__doc__, value_bytes="100,1024", writes=1_000_000, rate=2000, clients=32, seconds=5, keys=20_000).parse_args()

CONNECTIONS, PIPELINE = 8, 250
KEY_BYTES = len(b"missed:%012d" % 0)
# A node has caught up if it holds everything that was committed this long ago.
BEHIND_SECONDS_MAX = 0.25


def write(nodes: list[Node], count: int, value_bytes: int) -> None:
    """Writes every key once. Each connection waits for the replies to one pipeline before it sends the next."""
    # These bytes compress about as well as text.
    pool = bytes(Random(1).choices(b"abcdefghijklmnop", k=4 * value_bytes + 65_536))

    def commands(first: int) -> Iterator[Command]:
        rng = Random(first)
        for number in range(first, count, CONNECTIONS):
            at = rng.randrange(len(pool) - value_bytes)
            yield b"SET", b"missed:%012d" % number, pool[at : at + value_bytes]

    with ThreadPoolExecutor(CONNECTIONS) as threads:
        list(threads.map(lambda index: fill(nodes[index % len(nodes)], commands(index), PIPELINE), range(CONNECTIONS)))


def disk_mb_per_second(directory: Path, mb: int = 256) -> float:
    """Returns the disk's throughput for one file that is written in chunks of 1 MB and then synced."""
    piece = os.urandom(1_000_000)
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        begun = time.monotonic()
        for _ in range(mb):
            file.write(piece)
        os.fdatasync(file)
        return mb / (time.monotonic() - begun)


def position(text: str) -> tuple[int, int]:
    """Parses a position in a shard's order of writes into its epoch and serial."""
    epoch, _, serial = text.partition(".")
    return int(epoch), int(serial)


def committed_by(leaders: list[Node]) -> dict[tuple[str, int], tuple[int, int]]:
    """Returns the commit position of each shard, according to its leader."""
    led = [(name, shard["here"]) for node in leaders for name, shard in node.shards().items() if shard["here"] and shard["here"]["role"] == "leader"]
    return {name: position(here["committed"]) for name, here in led}


def catches_up(node: Node, others: list[Node]) -> Callable[[], bool]:
    """Returns a condition to poll: whether every shard of `node` has caught up at some point.

    The comparison uses a slightly older commit position, because under load the newest items are always in
    flight.
    """
    samples: collections.deque[tuple[float, dict[Any, Any]]] = collections.deque()
    done = set()

    def condition() -> bool:
        samples.append((time.monotonic(), committed_by(others)))
        while len(samples) > 1 and samples[1][0] <= time.monotonic() - BEHIND_SECONDS_MAX:
            samples.popleft()
        committed, own = samples[0][1], node.shards()
        for name, shard in own.items():
            here = shard["here"]
            if here and here["readable"] and not here["receiving"] and (here["role"] == "leader" or name in committed and position(here["checkpoint"]) >= committed[name]):
                done.add(name)
        return bool(own) and len(done) == len(own)
    return condition


def row(name: str, load: Summary) -> None:
    remarks = f"  ({load.remarks})" if load.remarks else ""
    print(f"  {name:<12} {load.rate:7.0f} op/s  p50 {load.p50_ms:8.2f}  p99 {load.p99_ms:8.2f}  longest {load.max_ms:8.1f} ms{remarks}", flush=True)


def measure(value_bytes: int) -> None:
    steady = ["--rate", options.rate, "--clients", options.clients, "--keys", options.keys, "--value-bytes", value_bytes]
    with Cluster() as cluster:
        nodes = cluster.start(3)
        *survivors, victim = leader_first(nodes)
        Bench(cluster, survivors, "--get", 0, "--clients", 64, "--keys", options.keys, "--requests", options.keys, "--value-bytes", value_bytes).result()
        megabytes = options.writes * (KEY_BYTES + value_bytes) / 1e6
        print(f"{options.writes} writes of {value_bytes} B, {megabytes:.0f} MB with their keys; the disk writes {disk_mb_per_second(cluster.directory):.0f} MB/s", flush=True)
        row("three nodes", Bench(cluster, survivors, *steady, "--seconds", options.seconds).result())
        victim.kill()
        until("the others lead all shards", 30, lambda: (shards := survivors[0].shards()) and all(shard["led"] and shard["leader"] != victim.name for shard in shards.values()))
        begun = time.monotonic()
        write(survivors, options.writes, value_bytes)
        wrote = time.monotonic() - begun
        row("two nodes", Bench(cluster, survivors, *steady, "--seconds", options.seconds).result())
        load = Bench(cluster, survivors, *steady, "--seconds", 3600)
        cpu = [cpu_us(node) / 1e6 for node in survivors]
        begun = time.monotonic()
        victim.start()
        ready = time.monotonic() - begun
        until("the node has caught up", 600, catches_up(victim, survivors), every=0.02)
        took = time.monotonic() - begun
        cpu = [cpu_us(node) / 1e6 - before for node, before in zip(survivors, cpu)] + [cpu_us(victim) / 1e6]
        row("catching up", load.end())
        wait_healthy(nodes)
        row("three again", Bench(cluster, survivors, *steady, "--seconds", options.seconds).result())
        print(f"  ready {ready:.2f} s after its start, caught up after {took:.2f} s: {megabytes / took:.1f} MB/s, {megabytes / max(took - ready, 0.001):.1f} MB/s since it was ready; "
              f"CPU meanwhile: {', '.join(f'{node.name} {seconds:.1f} s' for node, seconds in zip([*survivors, victim], cpu))}; two nodes had taken {wrote:.1f} s for the writes", flush=True)


for size in options.value_bytes.split(","):
    measure(int(size))

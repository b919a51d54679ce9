"""Measures how long writes pause when a second node joins a single-node cluster and the shards become
replicated.

    scripts/bench/first-join [--keys 10000,100000,1000000] [--clients 4] [--value-bytes 100] [--seconds 3]

For each number of stored keys, the script prints the longest write latency in the `--seconds` before the join
and during the join, and the duration of the join. The join lasts from the start of the second node until both
nodes have every shard.

The load is a closed loop: each client sends its next write when it has the reply to the previous one.
Namespaces and settings are the defaults (strong, `synced`). KVORUM names the binary.
"""
import time

from kvtools.harness.cluster import Cluster, wait_healthy
from kvtools.harness.options import argument_parser
from kvtools.loads.kvorum_bench import Bench

options = argument_parser(__doc__, keys="10000,100000,1000000", clients=4, value_bytes=100, seconds=3).parse_args()


def measure(keys: int) -> None:
    data = ["--get", 0, "--keys", keys, "--value-bytes", options.value_bytes]
    with Cluster() as cluster:
        first, second = cluster.add().start(), cluster.add()
        # Keys are chosen at random, so three writes per key leave 5 % of the keys unwritten.
        Bench(cluster, [first], *data, "--clients", 64, "--pipeline", 64, "--requests", 3 * keys).result()
        before = Bench(cluster, [first], *data, "--clients", options.clients, "--seconds", options.seconds).result()
        load = Bench(cluster, [first], *data, "--clients", options.clients, "--seconds", 3600)
        begun = time.monotonic()
        second.start("--join", first.peer)
        wait_healthy([first, second])
        whole = time.monotonic() - begun
        during = load.end()
        remarks = f"  ({during.remarks})" if during.remarks else ""
        print(f"{keys:9} keys: longest write {before.max_ms:8.1f} ms before, {during.max_ms:8.1f} ms while the second node joins; every shard on both nodes after {whole:6.2f} s; "
              f"p99 {before.p99_ms:.2f} and {during.p99_ms:.2f} ms{remarks}", flush=True)


for count in options.keys.split(","):
    measure(int(count))

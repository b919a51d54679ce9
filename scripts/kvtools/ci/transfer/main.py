"""Runs the tests of scripts/ci/transfer for pairs of a peer and a layout of nodes."""

import argparse
import itertools
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from kvtools.ci.transfer import closing, odd_sources, switches
from kvtools.ci.transfer.files import append_only, kills, many_keys, payloads, round_trips, unsupported, unusual_files
from kvtools.ci.transfer.in_place import in_place
from kvtools.ci.transfer.live import divergence, emptied_target, migration
from kvtools.ci.transfer.repairs import permissions, repairs, two_servers
from kvtools.ci.transfer.rig import Client, Rig
from kvtools.ci.transfer.sources import cluster_address, expiring_keys, full_cache, redis_cluster
from kvtools.ci.transfer.topologies import (
    from_cluster,
    old_snapshot,
    planned_failover,
    promoted,
    under_sentinel,
    without_psync,
)
from kvtools.harness.checks import Checks
from kvtools.harness.cluster import Cluster
from kvtools.harness.node import Node
from kvtools.harness.wait import until

PEERS = ["redis-7", "redis-8", "valkey-9"]
# Three nodes with one replica group, one node, and three nodes with four groups.
LAYOUTS = ["three", "one", "groups"]


def start_nodes(cluster: Cluster, layout: str) -> list[Node]:
    nodes = cluster.start(1) if layout == "one" else cluster.start(3, "--resp-cluster", "127.0.0.1:0")
    if layout == "groups":
        Client(nodes[0].resp)("NAMESPACE", "SET", 0, "groups", 4)
        until("the namespace is split", 180, lambda: len(nodes[0].groups()) >= 4)
    return nodes


def tests_for(peer: str, layout: str, options: argparse.Namespace) -> dict[str, Callable[[Rig], None]]:
    tests: dict[str, Callable[[Rig], None]] = {test.__name__: test for test in (payloads, migration, kills, in_place)}
    if peer == "redis-8" or options.full or options.only:
        tests |= {test.__name__: test for test in (round_trips, append_only, divergence, emptied_target, expiring_keys, full_cache, redis_cluster)}
        tests |= {test.__name__: test for test in (unusual_files, repairs, permissions, two_servers, old_snapshot, planned_failover, *switches.TESTS)}
        tests |= {test.__name__: test for test in (*odd_sources.TESTS, *closing.TESTS)}
    topologies: list[tuple[str, Callable[[Rig], None]]] = [("redis-7", under_sentinel), ("redis-7", without_psync), ("redis-8", promoted), ("valkey-9", from_cluster)]
    topologies.append(("valkey-9", odd_sources.deletion_by_expiry))
    tests |= {test.__name__: test for usual_peer, test in topologies if peer == usual_peer or options.full or options.only}
    if layout == "groups":
        tests["cluster_address"] = cluster_address
    if peer == "redis-8":
        tests["unsupported"] = unsupported
        if options.full:
            tests["many_keys"] = lambda rig: many_keys(rig, options.keys)
    return {name: test for name, test in tests.items() if name in (options.only or tests)}


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("peers", type=Path)
    parser.add_argument("--full", action="store_true")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--only", action="append")
    parser.add_argument("--peer", action="append", choices=PEERS)
    parser.add_argument("--layout", action="append", choices=LAYOUTS)
    options = parser.parse_args()
    programs = dict(zip(PEERS, ["redis-server", *(str(options.peers / name / "bin" / name) for name in ("redis-server", "valkey-server"))]))
    is_product = options.full or options.peer or options.layout
    checks = Checks()
    for peer, layout in itertools.product(options.peer or PEERS, options.layout or LAYOUTS) if is_product else zip(PEERS, LAYOUTS):
        with Cluster() as cluster:
            nodes = start_nodes(cluster, layout)
            for name, test in tests_for(peer, layout, options).items():
                with ExitStack() as cleanup:
                    rig = Rig(peer, programs[peer], nodes, Path(tempfile.mkdtemp(dir=cluster.directory)), options.full, cleanup)
                    rig.clear()
                    checks.run(f"{name} ({peer}, {layout})", partial(test, rig), rig.log)
    checks.finish()


if __name__ == "__main__":
    main()

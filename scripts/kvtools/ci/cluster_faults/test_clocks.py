"""Scenarios with wrong clocks.

Expiry must follow a clock that has been corrected, and in a cluster no single wrong clock may expire a key.
"""

import time

import pytest

from kvtools.ci.cluster_faults.rig import HEALTHY_SECONDS, busiest_first, insist, shards_led
from kvtools.harness.cluster import Cluster, start_together, wait_healthy
from kvtools.harness.node import Node
from kvtools.harness.shim import build_library, preload
from kvtools.harness.wait import until

HOUR = 3600
KEYS = 200
pytestmark = pytest.mark.namespaces(3)


def test_clock_alone(cluster: Cluster) -> None:
    """A standalone node runs with its clock a month ahead. After a restart with the correct time, keys expire
    by the correct time.
    """
    node = cluster.add(standalone=True)
    control = preload(node, build_library(cluster.directory))
    control.clock_offset_s = 30 * 24 * HOUR
    node.start()
    assert insist(node, "SET", "before", "v", "EX", "5") == "OK"
    time.sleep(1.2)
    assert insist(node, "SET", "note", "v") == "OK"
    node.stop()
    control.clock_offset_s = 0
    node.start()
    tomorrow = str(int(time.time()) + 24 * HOUR)
    assert insist(node, "SET", "k", "v", "EXAT", tomorrow) == "OK"
    assert insist(node, "GET", "k") == "v"
    assert insist(node, "SET", "lock", "1", "NX", "PX", "2000") == "OK"
    until("the lock expires", 10, lambda: node.attempt("SET", "lock", "2", "NX", "PX", "2000") == "OK")
    # The clock also steps while the node runs: a key that appeared to have expired comes back.
    control.clock_offset_s = 48 * HOUR
    until("the key seems to have expired", 10, lambda: node.attempt("GET", "k") is None)
    control.clock_offset_s = 0
    until("the key is back", 10, lambda: node.attempt("GET", "k") == "v")
    print("  expiry followed the clock in both directions, and across a restart")


def expect_all_keys(cluster: Cluster) -> None:
    """Asserts that every key still exists. The reads are spread over all nodes."""
    for number in range(KEYS):
        assert insist(cluster.nodes[number % 3], "GET", f"clock:{number}") == "v"


def is_clock_reported_wrong(cluster: Cluster, node: Node) -> bool:
    """Returns whether another node reports that this node's clock is wrong."""
    other = cluster.nodes[node.number % 3]
    return any(row["clock_wrong"] for row in other.view()["nodes"] if row["name"] == node.name)


def test_clock_ahead(cluster: Cluster) -> None:
    """The clock of the busiest leader is set two hours ahead, then two days back, and corrected; a node also
    restarts with a wrong clock. No key expires early, and a node leads no shard while its clock is wrong.
    """
    library = build_library(cluster.directory)
    controls = {node: preload(node, library) for node in cluster.add_founders(3)}
    start_together(cluster.nodes)
    for number in range(KEYS):
        assert insist(cluster.nodes[number % 3], "SET", f"clock:{number}", "v", "EX", str(HOUR)) == "OK"
    for ahead in (2 * HOUR, -48 * HOUR):
        victim = busiest_first(cluster)[0]
        controls[victim].clock_offset_s = ahead
        print(f"  the clock of {victim.name} is {ahead} s ahead")
        expect_all_keys(cluster)
        until(f"{victim.name} leads nothing", 60, lambda: is_clock_reported_wrong(cluster, victim) and shards_led(cluster)[victim.name] == 0, every=0.2)
        assert insist(victim, "SET", "written", "v", "EX", str(HOUR)) == "OK"
        assert HOUR - 60 <= victim.call("TTL", "written") <= HOUR
        expect_all_keys(cluster)
        controls[victim].clock_offset_s = 0
        until(f"the clock of {victim.name} is right", 30, lambda: not is_clock_reported_wrong(cluster, victim), every=0.2)
        expect_all_keys(cluster)
    victim = busiest_first(cluster)[0]
    victim.stop()
    controls[victim].clock_offset_s = 2 * HOUR
    victim.start()
    wait_healthy(cluster.nodes, HEALTHY_SECONDS)
    expect_all_keys(cluster)
    until(f"{victim.name} leads nothing", 60, lambda: is_clock_reported_wrong(cluster, victim) and shards_led(cluster)[victim.name] == 0, every=0.2)
    # After a start, the node waits before it logs problems that may be transient.
    until(f"{victim.name} logs that its clock is wrong", 60, lambda: "the clock of the node" in victim.output(), every=0.2)
    controls[victim].clock_offset_s = 0
    until(f"the clock of {victim.name} is right", 30, lambda: not is_clock_reported_wrong(cluster, victim), every=0.2)
    expect_all_keys(cluster)
    # All nodes start together. The one with the wrong clock must not lead by it before it has compared
    # clocks.
    for node in cluster.nodes:
        node.stop()
    controls[victim].clock_offset_s = 2 * HOUR
    start_together(cluster.nodes)
    expect_all_keys(cluster)

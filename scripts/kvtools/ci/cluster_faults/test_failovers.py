"""Scenarios in which leaders fail under load."""

import pytest

from kvtools.ci.cluster_faults.clients import Clients
from kvtools.ci.cluster_faults.rig import HEALTHY_SECONDS, busiest_first
from kvtools.harness.cluster import Cluster, wait_healthy
from kvtools.harness.groups import set_groups
from kvtools.harness.node import Node
from kvtools.harness.wait import until

# With TIMED=1, writes must resume within this time after a leader's death.
GAP_MAX_MS = 3000
pytestmark = pytest.mark.namespaces(5)


def wait_writable(node: Node) -> None:
    # This many keys cover all 16 shards.
    for number in range(100):
        until(f"{node.name} accepts a write", 60, lambda: node.attempt("SET", f"probe:{number}", 1, timeout=2) == "OK")


def test_kill(cluster: Cluster) -> None:
    """The busiest leader is killed with SIGKILL under load, three times. Each node is restarted before the
    next kill.
    """
    nodes = cluster.start(3)
    clients = Clients(cluster, 24, GAP_MAX_MS)
    clients.keep_running(2)
    for _ in range(3):
        victim, survivor, _ = busiest_first(cluster)
        print(f"  kill -9 {victim.name}")
        victim.kill()
        wait_writable(survivor)
        clients.keep_running(2)
        victim.start()
        wait_healthy(nodes, HEALTHY_SECONDS)
    clients.check_history()


def test_two_of_five(cluster: Cluster) -> None:
    """Five nodes replicate every shard. Two are killed and restarted, and then two others are isolated."""
    nodes = cluster.start(5)
    set_groups(nodes, [0], 16)
    until("every node leads", 120, lambda: len(set(nodes[0].leaders())) == 5, every=0.2)
    wait_healthy(nodes, HEALTHY_SECONDS)
    assert nodes[0].attempt("NAMESPACE", "SET", 0, "replication", 5, timeout=10) == "OK"
    wait_healthy(nodes, 90, members=5)
    clients = Clients(cluster, 26, GAP_MAX_MS + 2000)
    clients.keep_running(2)
    nodes = busiest_first(cluster)
    for node in nodes[:2]:
        node.kill()
    clients.keep_running(6)
    wait_writable(nodes[-1])
    for node in nodes[:2]:
        node.start()
    wait_healthy(nodes, HEALTHY_SECONDS, members=5)
    cluster.isolate(*nodes[2:4])
    clients.keep_running(6)
    wait_writable(nodes[-1])
    cluster.net.heal()
    wait_healthy(nodes, HEALTHY_SECONDS, members=5)
    clients.check_history()

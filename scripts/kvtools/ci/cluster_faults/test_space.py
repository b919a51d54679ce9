"""Scenarios with full disks. Reads and deletes keep working, and writes resume when space is freed."""

import os
from collections.abc import Sequence
from typing import Any

import pytest

from kvtools.ci.cluster_faults.rig import HEALTHY_SECONDS, RETRYABLE, insist
from kvtools.harness.cluster import Cluster, start_together, wait_healthy
from kvtools.harness.node import Node
from kvtools.harness.processes import run
from kvtools.harness.resp import Word
from kvtools.harness.wait import until

# The time allowed for reclaiming the space of deleted values while there are no writes.
FREED_SECONDS = 60
# This many consecutive keys very likely cover all shards.
REFUSED_IN_A_ROW = 64
pytestmark = pytest.mark.namespaces(3)


def call(node: Node, *words: Word) -> Any:
    return insist(node, *words, seconds=60, timeout=20, retryable=[*RETRYABLE, "BUSY"])


def mount(cluster: Cluster, node: Node, megabytes: int) -> None:
    """Mounts a small tmpfs as the node's data directory."""
    node.data.mkdir()
    run("mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", node.data)
    # The callbacks run in reverse order.
    cluster.cleanup.callback(run, "umount", node.data, check=False)
    cluster.cleanup.callback(node.kill)


def expect_full(node: Node) -> None:
    """Asserts that the node refuses writes that add data, and reports this in `/readyz`."""
    # A node checks its free space twice a second, and only then notices what other programs have written.
    until("SET is refused", 5, lambda: "disk full" in str(call(node, "SET", "more", "x" * 9000)))
    _, text = until("the node is not ready", 5, lambda: response if (response := node.request("GET", "/readyz"))[0] == 503 else None)
    assert "rejects writes" in text


def fill(nodes: Sequence[Node]) -> int:
    """Writes until every shard refuses. Returns the number of attempted writes."""
    count = refused = 0
    # Random bytes in hexadecimal compress poorly.
    value = os.urandom(128 << 10).hex()
    while refused < REFUSED_IN_A_ROW:
        answer = call(nodes[count % len(nodes)], "SET", f"large:{count}", value)
        assert answer == "OK" or "disk full" in str(answer)
        refused = 0 if answer == "OK" else refused + 1
        count += 1
    return count


def fill_by_others(node: Node) -> None:
    """Fills the rest of the node's disk, as another program might."""
    run("dd", "if=/dev/zero", f"of={os.path.join(node.data, 'others')}", "bs=4K", "oflag=append", "conv=notrunc", check=False)


def takes_writes(node: Node) -> bool:
    return call(node, "SET", "more", "x" * 9000) == "OK" and node.request("GET", "/readyz")[0] == 200


def used(node: Node) -> int:
    """Returns the used bytes of the node's disk."""
    disk = os.statvfs(node.data)
    return (disk.f_blocks - disk.f_bfree) * disk.f_frsize


def test_full_alone(cluster: Cluster) -> None:
    """A single node's disk is filled completely, by the node and then by another program. The node deletes a
    key, restarts several times, and accepts writes again after FLUSHALL.
    """
    node = cluster.add()
    mount(cluster, node, 256)
    node.start()
    assert call(node, "SET", "small", "value") == "OK"
    count = fill([node])
    fill_by_others(node)
    print(f"  {count} values were written; the disk is full")
    expect_full(node)
    assert call(node, "DEL", "large:0") == 1
    assert node.stop() == 0
    for _ in range(3):
        node.start()
        assert call(node, "GET", "small") == "value"
        assert call(node, "GET", "large:0") is None
        expect_full(node)
        node.stop()
        fill_by_others(node)
    node.start()
    assert call(node, "FLUSHALL") == "OK"
    until("writes are accepted again", FREED_SECONDS, lambda: takes_writes(node), every=0.5)
    assert node.stop() == 0


def test_full_together(cluster: Cluster) -> None:
    """All disks fill up together, because they hold the same data. Reads and deletes work through every node,
    and writes resume after the deletes.
    """
    for node in cluster.add_founders(3):
        mount(cluster, node, 192)
    start_together(cluster.nodes)
    count = fill(cluster.nodes)
    print(f"  {count} values were written")
    for number, node in enumerate(cluster.nodes):
        expect_full(node)
        assert call(node, "DEL", f"large:{number}") in (0, 1)
        assert call(node, "GET", f"large:{number}") is None
    full = used(cluster.nodes[0])
    for number in range(count):
        call(cluster.nodes[number % 3], "DEL", f"large:{number}")
    for node in cluster.nodes:
        until(f"{node.name} accepts writes again", FREED_SECONDS, lambda: takes_writes(node), every=0.5)
    print(f"  {(full - used(cluster.nodes[0])) >> 20} MiB of a disk are free again")
    wait_healthy(cluster.nodes, HEALTHY_SECONDS)

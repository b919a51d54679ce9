"""Under load, one node is removed and another is drained and killed. No write is lost or has to wait."""

import os
import subprocess

from cluster_net import HTTP, until
from entity_faults import (
    keep_running,
    start_writers,
    verify_writers,
    wait_reachable,
    wait_rebuilt,
)


def operate(through, *words):
    """Runs a `kvorum cluster` command against the node `through`."""
    result = subprocess.run([through.cluster.program, "cluster", *words, "--http", f"{through.address}:{HTTP}"], capture_output=True, text=True, timeout=120)
    print("  " + (result.stdout + result.stderr).strip().replace("\n", "\n  "))
    if result.returncode != 0:
        raise AssertionError(f"kvorum cluster {' '.join(words)}: {result.stderr}")


def expect_removed(removed, others):
    """Asserts that a removed node has exited cleanly, and refuses to restart with its old data."""
    removed.process.wait(timeout=20)
    if removed.process.returncode != 0:
        raise AssertionError(f"n{removed.number} exited with {removed.process.returncode}: {removed.tail()}")
    begun = os.path.getsize(removed.log)
    try:
        removed.start(join=others[0].number)
    except RuntimeError:
        pass
    with open(removed.log, "rb") as log:
        log.seek(begun)
        result = log.read().decode(errors="replace").strip()
    print(f"  n{removed.number} exited; output of the restart: {result}")
    if removed.is_running() or "removed from its cluster" not in result:
        raise AssertionError(f"n{removed.number} restarted with its old data")


def leave_under_load(cluster, gap_max_ms):
    """Runs the scenario, and returns the clients, whose histories the caller must check."""
    cluster.start()
    clients = cluster.torture(28, gap_max_ms=gap_max_ms)
    writers = start_writers(cluster)
    keep_running(2)
    # The control plane's leader also leads shards, so it has the most to transfer.
    removed = cluster.node(int(cluster.status()["control"][1:]))
    others = [node for node in cluster.nodes if node is not removed]
    operate(others[0], "remove", f"n{removed.number}")
    expect_removed(removed, others)
    cluster.nodes = others
    cluster.wait_healthy()
    wait_rebuilt(cluster)
    drained = others[0]
    operate(others[1], "drain", f"n{drained.number}")
    print(f"  kill -9 of n{drained.number}, which is drained")
    drained.kill()
    keep_running(3)
    drained.start()
    wait_reachable(cluster)
    cluster.wait_healthy()
    if cluster.leaders()[drained.number] > 0:
        raise AssertionError(f"n{drained.number} is drained but leads shards: {cluster.leaders()}")
    operate(drained, "drain", f"n{drained.number}", "--end")
    until("all are up", 10, lambda: all(node["state"] == "up" for node in cluster.status()["nodes"]))
    wait_rebuilt(cluster)
    verify_writers(cluster, writers)
    return clients

"""Decides whether a cluster has recovered. Each check returns the first obstacle that it finds, or None."""

import time
from itertools import product
from pathlib import Path
from typing import Any

from kvtools.harness.cluster import shard_problem
from kvtools.harness.cross_group import RELEASE_SECONDS, TRANSACTIONS, leftovers, total
from kvtools.torture.cluster import TortureCluster
from kvtools.torture.node import TortureNode
from kvtools.torture.report import brief

# A node needs a moment to notice damage, and replicas are moved one at a time, so one good sample proves little.
STEADY_SECONDS = 2
# The workloads keep a few megabytes of live data.
DATA_BYTES_MAX = 128 << 20
DATA_FILES_MAX = 2000


def await_whole(cluster: TortureCluster, groups: int | None = None) -> None:
    """Waits until all nodes, replicas and voters are present and no node reports a problem.

    With `groups`, database 0 must also have that many replica groups, none of them sealed.
    """
    await_groups(cluster, {0: groups} if groups else {})


def await_groups(cluster: TortureCluster, groups: dict[int, int | None]) -> None:
    """Waits until the cluster is whole, and each database in `groups` has that many groups, none of them sealed.

    None stands for any number.
    """
    last_obstacle = cluster.awaited_since = time.monotonic()

    def obstacle() -> str | None:
        nonlocal last_obstacle
        if reason := _not_whole(cluster) or _group_problem(cluster, groups):
            last_obstacle = time.monotonic()
            return reason
        return None if time.monotonic() - last_obstacle >= STEADY_SECONDS else "it does not stay healthy"

    cluster.report.wait_until("the cluster becomes healthy", cluster.bound, obstacle)
    cluster.awaited_since = None


def await_crossing(cluster: TortureCluster) -> None:
    """Waits until the running workloads complete another transaction across groups."""
    counts: dict[TortureNode, float] = {}

    def obstacle() -> str | None:
        for node in cluster.nodes:
            status, metrics = node.request("GET", "/metrics")
            if status == 200 and (count := total(metrics, TRANSACTIONS)) > counts.setdefault(node, count):
                cluster.report.note(f"{sum(counts.values()):.0f} transactions have crossed groups since the nodes last started")
                return None
        return f"{TRANSACTIONS} stays at {list(counts.values())}"

    cluster.report.wait_until("transactions cross groups", cluster.bound, obstacle, every=0.2)


def await_released(cluster: TortureCluster) -> None:
    """Waits until no node has a lock or a record of a transaction. The workloads must have ended."""

    def obstacle() -> str | None:
        for node in cluster.nodes:
            status, metrics = node.request("GET", "/metrics")
            if status != 200:
                return f"{node.name}: /metrics returns {status}"
            if remaining := leftovers(metrics):
                return f"{node.name} has {remaining}"
        return None

    start = time.monotonic()
    cluster.report.wait_until("no lock or transaction record remains", RELEASE_SECONDS, obstacle)
    cluster.report.note(f"no lock or transaction record remains after {time.monotonic() - start:.1f} s")


def await_clean(cluster: TortureCluster) -> None:
    """Waits until the replicas are equal and no garbage is left on disk. The workloads must have ended."""

    def obstacle() -> str | None:
        return _replicas_differ(cluster.nodes[0]) or next(filter(None, map(_disk_not_level, cluster.nodes)), None)

    cluster.report.wait_until("replicas are equal and disk use is level", cluster.bound, obstacle, every=2)


def _not_whole(cluster: TortureCluster) -> str | None:
    nodes = cluster.nodes
    for node in nodes:
        if node.leaving:
            return f"the removal of {node.name} has not finished"
    for node in nodes:
        view = node.view()
        _end_drains(node, view)
        if reason := _node_problem(node) or _membership_problem(view, nodes) or shard_problem(view, min(3, len(nodes))):
            return f"{node.name}: {reason}"
    for path, contents in cluster.flipped.items():
        if _read(path) == contents:
            return f"the damaged file {path} is still in use"
    return None


def _end_drains(node: TortureNode, view: dict[str, Any]) -> None:
    # Other faults can defeat the request that ends a drain, or delay the one that starts it.
    for row in view["nodes"]:
        if row["state"] == "draining":
            node.request("DELETE", f"/v1/cluster/nodes/{row['name']}/drain")


def _node_problem(node: TortureNode) -> str | None:
    code, body = node.request("GET", "/readyz")
    if code != 200:
        return f"/readyz returns {code}: {body}"
    status = node.get_json("/v1/status")
    if status is None:
        return "/v1/status fails"
    return f"problems are listed: {brief(status['problems'])}" if status["problems"] else None


def _membership_problem(view: dict[str, Any], nodes: list[TortureNode]) -> str | None:
    rows, names = view["nodes"], sorted(node.name for node in nodes)
    if (listed := sorted(row["name"] for row in rows)) != names:
        return f"the nodes are {listed} instead of {names}"
    for row in rows:
        if row["state"] != "up" or not row["reachable"]:
            return f"{row['name']} is {row['state']} and {'reachable' if row['reachable'] else 'unreachable'}"
    voters = [row["name"] for row in rows if row["votes"]]
    if len(voters) != min(5, len(rows) - 1 + len(rows) % 2):
        return f"the voters are {voters}"
    return None if view["control"] in names else "the control plane has no leader"


def _group_problem(cluster: TortureCluster, counts: dict[int, int | None]) -> str | None:
    for node, (database, wanted) in product(cluster.nodes, counts.items()):
        groups = node.groups(database)
        if wanted is not None and len(groups) != wanted:
            return f"{node.name}: database {database} has {len(groups)} groups instead of {wanted}"
        if sealed := [group["name"] for group in groups if group["sealed"]]:
            return f"{node.name}: the groups {sealed} are sealed"
    return None


def _replicas_differ(node: TortureNode) -> str | None:
    result = node.get_json("/v1/cluster/verify", timeout=120)
    if result is None:
        return "/v1/cluster/verify fails"
    if result["differing"] or result["unknown"]:
        shards = [shard for shard in result["shards"] if not shard["equal"]]
        return f"verify finds {result['differing']} differing and {result['unknown']} unknown: {brief(shards)}"
    return None


def _disk_not_level(node: TortureNode) -> str | None:
    try:
        if names := [path.name for path in node.data.glob("transfers/*")]:
            return f"{node.name} has leftovers in transfers/: {brief(names)}"
        sizes = [path.stat().st_size for kind in ("tables", "blobs") for path in node.data.glob(f"{kind}/*")]
    except FileNotFoundError:
        return f"{node.name} is still deleting files"
    if sum(sizes) > DATA_BYTES_MAX or len(sizes) > DATA_FILES_MAX:
        return f"{node.name} has {sum(sizes) >> 20} MiB in {len(sizes)} table and blob files"
    return None


def _read(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None

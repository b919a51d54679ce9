"""Ends a seed with mixed builds: upgrades the remaining nodes and finalizes the upgrade."""

from kvtools.torture.cluster import TortureCluster
from kvtools.torture.faults.transient import stopped
from kvtools.torture.health import await_whole


def finish_upgrade(cluster: TortureCluster) -> None:
    """Returns when the cluster is at the newest version."""
    await_whole(cluster)
    for node in cluster.nodes:
        node.builds = None
        if node.runs_previous:
            with stopped(cluster, node):
                cluster.report.note(f"upgrade {node.name}")
                node.runs_previous = False
            await_whole(cluster)

    def refusal() -> str | None:
        status, body = cluster.nodes[0].request("POST", "/v1/cluster/upgrade")
        return None if status == 200 else f"HTTP {status}: {body}"

    cluster.report.note("finalize the upgrade")
    cluster.report.wait_until("finalizing is accepted", cluster.bound, refusal)
    await_newest_version(cluster)
    await_whole(cluster)


def await_newest_version(cluster: TortureCluster) -> None:
    def straggler() -> str | None:
        for node in cluster.nodes:
            upgrade = node.get_json("/v1/cluster/upgrade")
            if not upgrade or upgrade["version"] != upgrade["newest"]:
                return f"{node.name} reports {upgrade}"
        return None

    cluster.report.wait_until("the cluster version rises", cluster.bound, straggler)

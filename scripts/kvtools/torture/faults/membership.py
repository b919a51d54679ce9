"""Faults that add and remove nodes."""

from random import Random

from kvtools.torture.cluster import TortureCluster
from kvtools.torture.health import await_whole
from kvtools.torture.node import TortureNode

NODES_MIN = 3


def join(cluster: TortureCluster, rng: Random) -> None:
    """Adds a node."""
    ensure_spare(cluster, rng)
    cluster.join(rng.choice(cluster.nodes))


def remove(cluster: TortureCluster, rng: Random) -> None:
    """Removes a node."""
    ensure_surplus(cluster, rng)
    start_removal(cluster, rng, cluster.targets(rng)[0])


def ensure_spare(cluster: TortureCluster, rng: Random) -> None:
    if not cluster.has_spare():
        remove(cluster, rng)
        await_whole(cluster)


def ensure_surplus(cluster: TortureCluster, rng: Random) -> None:
    if len(cluster.nodes) <= NODES_MIN:
        join(cluster, rng)
        await_whole(cluster)


def start_removal(cluster: TortureCluster, rng: Random, node: TortureNode) -> None:
    """Repeats the request until it is accepted, since it is refused while other faults keep nodes down."""
    cluster.report.note(f"remove {node.name}")
    node.leaving = True

    def refusal() -> str | None:
        status, body = rng.choice(cluster.staying()).request("DELETE", f"/v1/cluster/nodes/{node.name}")
        return None if status in (200, 202) or node.retired else f"HTTP {status}: {body}"

    cluster.report.wait_until(f"the removal of {node.name} is accepted", cluster.bound, refusal)

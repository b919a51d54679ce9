"""The servers that each application is tested with."""

from collections.abc import Sequence

from kvtools.harness.cluster import Cluster, wait_healthy
from kvtools.harness.groups import set_groups
from kvtools.harness.server import Server

SETUPS = ["redis", "standalone", "groups"]


def start_servers(cluster: Cluster, setup: str) -> Sequence[Server]:
    """Starts Redis, one node or three. The harness gives each node `--memory 256MiB`."""
    if setup == "redis":
        return [cluster.start_peer("redis-server")]

    nodes = cluster.start(3 if setup == "groups" else 1)
    wait_healthy(nodes)
    if setup == "groups":
        set_groups(nodes, [0, 1], 4)
    return nodes

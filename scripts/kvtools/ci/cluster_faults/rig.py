"""The commands and observations that the scenarios of scripts/ci/cluster-faults share."""

import os
from collections import Counter
from collections.abc import Sequence
from typing import Any

from kvtools.harness.cluster import Cluster
from kvtools.harness.node import Node
from kvtools.harness.resp import Error, Word
from kvtools.harness.wait import until

# Whether pauses are compared with their limits. They depend on the machine, so otherwise they are only printed.
TIMED = os.environ.get("TIMED") == "1"
HEALTHY_SECONDS = 60
# The errors during a change of leadership.
RETRYABLE = ("TRYAGAIN", "UNKNOWN", "CLUSTERDOWN", "NOREPLICAS")


def insist(node: Node, *words: Word, seconds: float = 30, timeout: float = 5, retryable: Sequence[str] = RETRYABLE) -> Any:
    """Repeats a command while leadership changes, and returns its reply."""

    def replies() -> list[Any]:
        reply = node.attempt(*words, timeout=timeout)
        return [] if isinstance(reply, Error) and reply.code in retryable else [reply]

    return until(f"{node.name} answers {words[0]!r}", seconds, replies)[0]


def any_view(cluster: Cluster) -> dict[str, Any]:
    """Returns the cluster's status according to the first node that responds."""

    def first() -> dict[str, Any] | None:
        views = (node.get_json("/v1/cluster", timeout=2) for node in cluster.nodes if node.is_running())
        return next(filter(None, views), None)

    return until("a node responds", 240, first)


def shards_led(cluster: Cluster) -> Counter[str]:
    return Counter(shard["leader"] for shard in any_view(cluster)["shards"])


def busiest_first(cluster: Cluster) -> list[Node]:
    """Returns the nodes, beginning with those that lead the most shards."""
    counts = shards_led(cluster)
    return sorted(cluster.nodes, key=lambda node: -counts[node.name])

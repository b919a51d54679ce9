"""The clients and observations that the scenarios of scripts/ci/cluster-faults share."""

import os
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from kvtools.harness.cluster import Cluster
from kvtools.harness.node import Node
from kvtools.harness.processes import kill
from kvtools.harness.resp import Error, Word
from kvtools.harness.wait import until

# Whether pauses are compared with their limits. They depend on the machine, so otherwise they are only printed.
TIMED = os.environ.get("TIMED") == "1"
HEALTHY_SECONDS = 60
# The errors during a change of leadership.
RETRYABLE = ("TRYAGAIN", "UNKNOWN", "CLUSTERDOWN", "NOREPLICAS")


class Clients:
    """Clients of all present nodes, which run in the background and check their history."""

    def __init__(self, cluster: Cluster, seconds: int, gap_max_ms: int | None = None) -> None:
        flags = ["--nodes", ",".join(node.resp for node in cluster.nodes), "--seconds", str(seconds), "--run", f"t{time.monotonic_ns()}"]
        if TIMED and gap_max_ms:
            flags += ["--gap-max-ms", str(gap_max_ms)]
        self._process = subprocess.Popen([os.environ["SIMULATOR"], "torture", *flags])
        cluster.cleanup.callback(kill, self._process)

    def keep_running(self, seconds: float) -> None:
        """Lets the load run for `seconds`, or until the clients exit."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(seconds)

    def check_history(self) -> None:
        assert self._process.wait(240) == 0, "the clients saw a guarantee violated"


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

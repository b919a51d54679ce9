"""Varies the load on database 0, so that the planner splits and merges its groups in turn."""

import threading
from collections import Counter
from contextlib import closing
from random import Random

from kvtools.torture.client import Client
from kvtools.torture.cluster import TortureCluster

# The planner splits only where few commands cross. These many reads outnumber the slowed workloads, so that
# transactions can go on during a split.
READS_PER_PIPELINE = 300
PIPELINES_PER_LOOK = 25
SLOWDOWN_SECONDS = 0.5


class PlannerLoad:
    def __init__(self, cluster: TortureCluster, seed: int) -> None:
        self._cluster = cluster
        self._client = Client(cluster, "planner", Random(f"{seed}/planner"))
        self._changes: Counter[str] = Counter()
        self._stopping = threading.Event()
        self._thread = cluster.report.spawn("planner load", self._run)

    def finish(self) -> None:
        """Ends the load once the planner has both split and merged groups."""

        def obstacle() -> str | None:
            return None if self._changes["split"] and self._changes["merge"] else f"the changes are {dict(self._changes)}"

        self._cluster.report.wait_until("the planner splits and merges", self._cluster.bound, obstacle)
        self._stopping.set()
        self._thread.join()

    def _run(self) -> None:
        cluster, count, wants_split = self._cluster, 1, True
        with closing(self._client):
            while not self._stopping.is_set():
                cluster.slowdown = SLOWDOWN_SECONDS if wants_split else 0
                for _ in range(PIPELINES_PER_LOOK):
                    cluster.report.sleep(0.02)
                    if wants_split:
                        self._client.attempt(*[["GET", self._client.unique()]] * READS_PER_PIPELINE)
                # A node that lags behind the others would look like a change in the opposite direction.
                counts = {len(node.groups(timeout=1)) for node in cluster.nodes if not node.paused}
                if len(counts) == 1 and (present := counts.pop()) not in (0, count):
                    cluster.report.note(f"the planner has changed database 0 from {count} to {present} groups")
                    self._changes["split" if present > count else "merge"] += 1
                    count, wants_split = present, present < count
        cluster.slowdown = 0

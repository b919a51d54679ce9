"""Sets the number of replica groups of the namespace that the workloads use, and changes it during the faults."""

import threading
import time
from contextlib import closing, suppress
from enum import Enum
from random import Random

from cluster import Cluster
from health import await_whole
from node import Node
from resp import Connection, Error

SHARDS = 16
# A cluster whose groups keep changing may never look whole, so the changes pause after a wait of this length.
SETTLING_SECONDS = 5


class Layout(Enum):
    ONE = "one"
    MANY = "many"
    CHANGING = "changing"


class Regrouper:
    def __init__(self, cluster: Cluster, layout: Layout, seed: int) -> None:
        self._cluster, self._layout = cluster, layout
        self._rng, self._routing = Random(f"{seed}/groups"), Random(f"{seed}/groups/routing")
        self._setting = {Layout.ONE: "auto", Layout.MANY: str(SHARDS), Layout.CHANGING: self._draw()}[layout]
        # Requests with an unknown outcome may take effect at any later time.
        self._uncertain: set[str] = set()
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Establishes the first layout. With `Layout.CHANGING`, further requests follow until `finish`."""
        if self._setting != "auto":
            self._insist()
        self._await_groups()
        if self._layout is Layout.CHANGING:
            self._thread = self._cluster.report.spawn("regrouper", self._keep_changing)

    def finish(self) -> None:
        """Waits until the cluster is whole and has the groups that were requested last."""
        self._stopping.set()
        if self._thread:
            self._thread.join()
        await_whole(self._cluster)
        # Repeating an acknowledged request would hide its loss, unless an earlier one may have overtaken it.
        if self._uncertain:
            self._insist()
        self._await_groups()

    def _await_groups(self) -> None:
        await_whole(self._cluster, groups=1 if self._setting == "auto" else int(self._setting))

    def _draw(self) -> str:
        return self._rng.choice(["auto", "1", "2", str(SHARDS), *(str(self._rng.randint(2, SHARDS)) for _ in range(3))])

    def _keep_changing(self) -> None:
        cluster = self._cluster
        while not self._stopping.is_set():
            cluster.report.sleep(self._rng.uniform(1, 6))
            since = cluster.awaited_since
            if since is None or time.monotonic() - since < SETTLING_SECONDS:
                self._request(self._draw())

    def _insist(self) -> None:
        cluster = self._cluster
        cluster.report.wait_until(f"groups {self._setting} is accepted", cluster.bound, lambda: self._request(self._setting))

    def _request(self, setting: str) -> str | None:
        """Returns the reason if the request was not acknowledged."""
        node, report = self._cluster.any_node(self._routing), self._cluster.report
        present = len(self._cluster.groups(node))
        reply = _set_groups(node, setting)
        report.note(f"groups {setting} at {node.name}, which lists {present}: {reply.text if isinstance(reply, Error) else reply}")
        if not isinstance(reply, Error):
            self._setting = setting
            return None
        if not reply.expected:
            report.violation("reply", f"{node.name} returned {reply.text!r} to NAMESPACE SET 0 groups {setting}")
        if not reply.not_executed:
            self._uncertain.add(setting)
        return reply.text


def _set_groups(node: Node, setting: str) -> object:
    failure = "UNAVAILABLE the node cannot be reached"
    with suppress(OSError), closing(Connection(node.address)) as connection:
        failure = "UNKNOWN the connection failed"
        return connection.pipeline(["NAMESPACE", "SET", 0, "groups", setting])[0]
    return Error(failure)

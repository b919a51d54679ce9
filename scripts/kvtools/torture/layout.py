"""Sets the number of replica groups of the databases that the workloads use, and changes it during the faults."""

import threading
import time
from contextlib import closing
from enum import Enum
from random import Random

from kvtools.harness.resp import Error
from kvtools.torture.client import Client
from kvtools.torture.cluster import DATABASES, TortureCluster
from kvtools.torture.health import await_groups, await_whole
from kvtools.torture.planner_load import PlannerLoad

SHARDS = 16
# A cluster whose groups keep changing may never look whole, so the changes pause after a wait of this length.
SETTLING_SECONDS = 5


class Layout(Enum):
    FOUR = "four"
    CHANGING = "changing"
    ONE = "one"
    AUTOMATIC = "automatic"
    MANY = "many"


class Regrouper:
    def __init__(self, cluster: TortureCluster, layout: Layout, seed: int) -> None:
        self._cluster, self._layout, self._seed = cluster, layout, seed
        self._rng, self._routing = Random(f"{seed}/groups"), Random(f"{seed}/groups/routing")
        self._settings = {database: self._first_setting(database) for database in DATABASES}
        # The databases with a request whose outcome is unknown, and which may take effect at any later time.
        self._uncertain: set[int] = set()
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        self._planner_load: PlannerLoad | None = None

    def _first_setting(self, database: int) -> str:
        return {
            Layout.ONE: "1",
            Layout.FOUR: "4",
            # Further groups in the less busy databases would only slow down every recovery.
            Layout.MANY: "2" if database else str(SHARDS),
            Layout.CHANGING: self._draw(),
            Layout.AUTOMATIC: "4" if database else "auto",
        }[self._layout]

    def start(self) -> None:
        """Establishes the first layout. The changing and automatic layouts then vary until `finish`."""
        with closing(Client(self._cluster, "regrouper", self._routing)) as client:
            for database in DATABASES:
                self._insist(database)
                # A database has no groups until its first use.
                client.database = database
                client.retry(["DEL", "unused"])
        self._await_groups()
        if self._layout is Layout.CHANGING:
            self._thread = self._cluster.report.spawn("regrouper", self._keep_changing)
        elif self._layout is Layout.AUTOMATIC:
            self._planner_load = PlannerLoad(self._cluster, self._seed)

    def finish(self) -> None:
        """Waits until the cluster is whole and has the groups that were requested last."""
        self._stopping.set()
        if self._thread:
            self._thread.join()
        await_whole(self._cluster)
        if self._planner_load:
            self._planner_load.finish()
        # Repeating an acknowledged request would hide its loss, unless an earlier one may have overtaken it.
        for database in sorted(self._uncertain):
            self._insist(database)
        self._await_groups()

    def _await_groups(self) -> None:
        await_groups(self._cluster, {database: None if setting == "auto" else int(setting) for database, setting in self._settings.items()})

    def _draw(self) -> str:
        return str(self._rng.choice(["auto", 1, 2, 4, SHARDS, *(self._rng.randint(2, SHARDS) for _ in range(2))]))

    def _keep_changing(self) -> None:
        cluster = self._cluster
        while not self._stopping.is_set():
            cluster.report.sleep(self._rng.uniform(0.5, 4))
            since = cluster.awaited_since
            if since is None or time.monotonic() - since < SETTLING_SECONDS:
                self._request(self._rng.choices(DATABASES, [4, 1, 1, 3])[0], self._draw())

    def _insist(self, database: int) -> None:
        cluster, setting = self._cluster, self._settings[database]
        cluster.report.wait_until(f"groups {setting} is accepted", cluster.bound, lambda: self._request(database, setting))

    def _request(self, database: int, setting: str) -> str | None:
        """Returns the reason if the request was not acknowledged."""
        node, report = self._cluster.any_node(self._routing), self._cluster.report
        present = len(node.groups(database, timeout=1))
        reply = node.attempt("NAMESPACE", "SET", database, "groups", setting)
        outcome = reply.text if isinstance(reply, Error) else reply
        report.note(f"groups {setting} for database {database} at {node.name}, which lists {present}: {outcome}")
        if not isinstance(reply, Error):
            self._settings[database] = setting
            return None
        if not reply.expected:
            report.violation("reply", f"{node.name} returned {reply.text!r} to NAMESPACE SET {database} groups {setting}")
        if not reply.not_executed:
            self._uncertain.add(database)
        return reply.text

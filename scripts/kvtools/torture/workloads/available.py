"""The workload for an available namespace that is too large to be copied in an instant."""

from contextlib import suppress

from kvtools.harness.resp import Command, errors_in
from kvtools.harness.wait import until
from kvtools.torture.client import Client
from kvtools.torture.cluster import Backup, TortureCluster
from kvtools.torture.node import TortureNode
from kvtools.torture.workloads.base import Workload

NAMESPACE = "available"
PIPELINE = 250


class AvailableWorkload(Workload):
    """An available namespace has every acknowledged key in the end, and so has each of its backups."""

    name = "available"
    pause = (0.05, 0.15)

    def __init__(self, cluster: TortureCluster, seed: int) -> None:
        # These keys are written before the faults and read only after them, so that no read repairs what a node has missed.
        self._resting = [f"resting:{number}" for number in range(cluster.resting_keys)]
        self._added: list[str] = []
        super().__init__(cluster, seed)

    def prepare(self, client: Client) -> None:
        def missing() -> str | None:
            try:
                with client.any_node().connect() as connection:
                    replies = connection.pipeline(["NAMESPACE", "CREATE", NAMESPACE, "mode", "available"], ["SELECT", NAMESPACE])
            except OSError as error:
                return repr(error)
            return None if replies[-1] == "OK" else repr(replies)

        self.report.wait_until("the available namespace exists", self.cluster.bound, missing)
        for start in range(0, len(self._resting), PIPELINE):
            self._retry(client, [["SET", key, key] for key in self._resting[start : start + PIPELINE]])

    def step(self, client: Client, index: int) -> None:
        key = client.unique()
        if _attempt(client.any_node(), [["SET", key, key]]):
            client.outcomes["acknowledged"] += 1
            self._added.append(key)
        else:
            client.outcomes["unknown"] += 1

    def check(self, client: Client) -> None:
        self._check_keys(client, self._resting + self._added, "after the faults")

    def check_backup(self, client: Client, backup: Backup) -> None:
        self._check_keys(client, self._resting, f"in the backup {backup.path.name}")

    def _check_keys(self, client: Client, keys: list[str], place: str) -> None:
        lost: list[str] = []
        for start in range(0, len(keys), PIPELINE):
            some = keys[start : start + PIPELINE]
            values = self._retry(client, [["GET", key] for key in some])
            lost.extend(key for key, value in zip(some, values) if value != key)
        if lost:
            self.violation(f"{len(lost)} of {len(keys)} acknowledged keys are missing {place}, such as {lost[0]}")

    def _retry(self, client: Client, commands: list[Command]) -> list[object]:
        goal = f"the available namespace serves a pipeline of {commands[0][0]!r}"
        return until(goal, self.cluster.bound, lambda: _attempt(client.any_node(), commands), every=0.1, sleep=self.report.sleep)


def _attempt(node: TortureNode, commands: list[Command]) -> list[object] | None:
    """Returns the replies, or None if any is missing or an error."""
    with suppress(OSError), node.connect() as connection:
        # After a failed SELECT, pipelined commands would run in database 0.
        if connection.pipeline(["SELECT", NAMESPACE]) == ["OK"]:
            replies = connection.pipeline(*commands)
            return None if errors_in(replies) else replies
    return None

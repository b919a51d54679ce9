"""The workload for an available namespace that is too large to be copied in an instant."""

from contextlib import closing

from kvtools.harness.resp import Command, Connection, Error
from kvtools.torture.client import Client
from kvtools.torture.cluster import Backup, Cluster
from kvtools.torture.node import Node
from kvtools.torture.workloads.base import Workload

NAMESPACE = "available"
PIPELINE = 250


class AvailableWorkload(Workload):
    """An available namespace has every acknowledged key in the end, and so has each of its backups."""

    name = "available"
    pause = (0.05, 0.15)

    def __init__(self, cluster: Cluster, seed: int) -> None:
        # These keys are written before the faults and read only after them, so that no read repairs what a node has missed.
        self._resting = [f"resting:{number}" for number in range(cluster.resting_keys)]
        self._added: list[str] = []
        super().__init__(cluster, seed)

    def prepare(self, client: Client) -> None:
        def missing() -> str | None:
            try:
                with closing(Connection(client.any_node().address)) as connection:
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
        replies: list[object] = []

        def failure() -> str | None:
            replies.extend(_attempt(client.any_node(), commands) or [])
            return None if replies else f"{commands[0][0]} fails"

        self.report.wait_until("the available namespace serves a pipeline", self.cluster.bound, failure, every=0.1)
        return replies


def _attempt(node: Node, commands: list[Command]) -> list[object] | None:
    """Returns the replies, or None if any is missing or an error."""
    try:
        connection = Connection(node.address)
    except OSError:
        return None
    try:
        # After a failed SELECT, pipelined commands would run in database 0.
        if connection.pipeline(["SELECT", NAMESPACE]) != ["OK"]:
            return None
        replies = connection.pipeline(*commands)
    except OSError:
        return None
    finally:
        connection.close()
    return None if any(isinstance(reply, Error) for reply in replies) else replies

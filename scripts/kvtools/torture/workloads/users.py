"""The workload that creates and deletes ACL users."""

import time
from dataclasses import dataclass

from kvtools.harness.resp import errors_in
from kvtools.torture.client import Client
from kvtools.torture.node import TortureNode
from kvtools.torture.workloads.base import Workload

REVOCATION_SECONDS = 20
PASSWORD = "torture-password"


@dataclass(frozen=True)
class Deletion:
    user: str
    time: float
    description: str


def _is_served(node: TortureNode, user: str) -> bool:
    try:
        with node.connect() as connection:
            return not errors_in(connection.pipeline(["AUTH", user, PASSWORD], ["GET", "users:probe"]))
    except OSError:
        return False


class UserWorkload(Workload):
    """A deleted ACL user stops working on every node."""

    name = "users"
    thread_count = 2
    pause = (0.3, 0.8)

    def prepare(self, client: Client) -> None:
        self._deletions: list[Deletion] = []

    def step(self, client: Client, index: int) -> None:
        if index == 0:
            self._create_and_delete(client)
        else:
            # The users whose time has just run out are the most likely to be still served.
            self._probe(client.any_node(), self._overdue()[-3:])

    def _create_and_delete(self, client: Client) -> None:
        user, lifetime = client.unique(), client.rng.uniform(0.2, 2)
        # The creation is not retried, because a delayed attempt could legally undo the deletion.
        if client.succeed(["ACL", "SETUSER", user, "on", f">{PASSWORD}", "~*", "+@all"]):
            self.report.sleep(lifetime)
            reply = client.retry(["ACL", "DELUSER", user])
            self._deletions.append(Deletion(user, time.monotonic(), f"ACL DELUSER at {client.node.name} returned {reply}"))

    def _overdue(self) -> list[Deletion]:
        return [deletion for deletion in self._deletions if time.monotonic() - deletion.time > REVOCATION_SECONDS]

    def _probe(self, node: TortureNode, deletions: list[Deletion]) -> None:
        for deletion in deletions:
            if _is_served(node, deletion.user):
                self.violation(f"{node.name} serves {deletion.user} more than {REVOCATION_SECONDS} s after {deletion.description}")

    def check(self, client: Client) -> None:
        for node in self.cluster.nodes:
            self._probe(node, self._overdue())

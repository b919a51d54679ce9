"""The workload that creates and deletes ACL users."""

import time
from contextlib import closing

from client import Client
from node import Node
from resp import Connection, errors_in
from workload import Workload

REVOCATION_SECONDS = 20
PASSWORD = "torture-password"


def _is_served(node: Node, user: str) -> bool:
    try:
        with closing(Connection(node.address)) as connection:
            return not errors_in(connection.pipeline(["AUTH", user, PASSWORD], ["GET", "users:probe"]))
    except OSError:
        return False


class UserWorkload(Workload):
    """A deleted ACL user stops working on every node."""

    name = "users"
    thread_count = 2
    pause = (0.3, 0.8)

    def prepare(self, client: Client) -> None:
        self._deletions: list[tuple[str, float]] = []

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
            client.retry(["ACL", "DELUSER", user])
            self._deletions.append((user, time.monotonic()))

    def _overdue(self) -> list[str]:
        return [user for user, deleted in self._deletions if time.monotonic() - deleted > REVOCATION_SECONDS]

    def _probe(self, node: Node, users: list[str]) -> None:
        for user in users:
            if _is_served(node, user):
                self.violation(f"{node.name} serves {user} more than {REVOCATION_SECONDS} s after its deletion")

    def check(self, client: Client) -> None:
        for node in self.cluster.nodes:
            self._probe(node, self._overdue())

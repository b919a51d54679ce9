"""A client that spreads requests over the nodes and classifies their outcomes."""

import itertools
from collections import Counter
from random import Random
from typing import Any

from cluster import Cluster
from node import Node
from report import brief
from resp import Command, Connection, errors_in


class Client:
    """Belongs to one thread. `name` must be unique within a seed, because request ids are derived from it."""

    def __init__(self, cluster: Cluster, name: str, rng: Random) -> None:
        self.cluster, self.name, self.rng = cluster, name, rng
        self.outcomes: Counter[str] = Counter()
        # The node that received the last request.
        self.node = cluster.nodes[0]
        # The number of retries depends on timing, so they must not draw from the workload's generator.
        self._routing = Random(rng.random())
        self._connections: dict[Node, Connection] = {}
        self._serials = itertools.count(1)

    def unique(self) -> str:
        return f"{self.name}.{next(self._serials)}"

    def any_node(self) -> Node:
        return self.cluster.any_node(self._routing)

    def attempt(self, *commands: Command, node: Node | None = None) -> list[Any] | None:
        """Sends one pipeline. Returns None if the connection failed, in which case the outcome is unknown."""
        self.cluster.report.sleep(0)
        node = self.node = node or self.any_node()
        try:
            if node not in self._connections:
                self._connections[node] = Connection(node.address)
            replies = self._connections[node].pipeline(*commands)
        except OSError:
            self.outcomes["unknown"] += 1
            self._disconnect(node)
            return None
        errors = errors_in(replies)
        for error in errors:
            if not error.expected:
                self.cluster.report.violation("reply", f"{node.name} returned {error.text!r} to {brief(commands)}")
        if errors:
            self.outcomes["refused" if all(error.not_executed for error in errors) else "unknown"] += 1
            # The connection may still hold a request id or watched keys.
            self._disconnect(node)
        else:
            self.outcomes["acknowledged"] += 1
        return replies

    def succeed(self, *commands: Command, node: Node | None = None) -> list[Any] | None:
        """Like `attempt`, but also returns None if any reply is an error."""
        replies = self.attempt(*commands, node=node)
        return None if errors_in(replies) else replies

    def retry(self, *commands: Command) -> Any:
        """Repeats an idempotent pipeline at random nodes until it succeeds, and returns its last reply."""
        while (replies := self.succeed(*commands)) is None:
            self.cluster.report.sleep(0.1)
        return replies[-1]

    def write_once(self, command: Command) -> Any:
        """Executes a write exactly once. It must change something, or its request id is not remembered."""
        return self.retry(["CLIENT", "REQUESTID", self.unique()], command)

    def _disconnect(self, node: Node) -> None:
        if connection := self._connections.pop(node, None):
            connection.close()

    def close(self) -> None:
        for node in list(self._connections):
            self._disconnect(node)

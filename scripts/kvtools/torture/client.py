"""A client that spreads requests over the nodes and classifies their outcomes."""

import itertools
from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

from kvtools.harness.resp import Command, Connection, Error, errors_in
from kvtools.torture.cluster import TortureCluster
from kvtools.torture.node import TortureNode
from kvtools.torture.report import brief

# Says whether an error that is otherwise a violation is correct for one request.
Tolerance = Callable[[Error], bool] | None


def transaction_over(commands: list[tuple[int, Command]]) -> list[Command]:
    """Returns a transaction that runs each command in its database. It begins and ends in database 0."""
    queued: list[Command] = []
    selected = 0
    for database, command in [*commands, (0, ["EXEC"])]:
        if database != selected:
            queued.append(["SELECT", selected := database])
        queued.append(command)
    return [["MULTI"], *queued]


class Client:
    """Belongs to one thread. `name` must be unique within a seed, because request ids are derived from it."""

    def __init__(self, cluster: TortureCluster, name: str, rng: Random, database: int = 0, only_node: TortureNode | None = None) -> None:
        self.cluster, self.name, self.rng = cluster, name, rng
        # The database of the next request.
        self.database = database
        # Must be set before the first request.
        self.reads_at_followers = False
        self._only_node = only_node
        self._last_commands: tuple[Command, ...] = ()
        self.outcomes: Counter[str] = Counter()
        # The node that received the last request.
        self.node = cluster.nodes[0]
        # The number of retries depends on timing, so they must not draw from the workload's generator.
        self._routing = Random(rng.random())
        self._connections: dict[TortureNode, Connection] = {}
        self._selected: dict[TortureNode, int] = {}
        self._serials = itertools.count(1)

    def unique(self) -> str:
        return f"{self.name}.{next(self._serials)}"

    @property
    def last_request(self) -> str:
        """The command names of the last request, for reports."""
        return " ".join(str(command[0]) for command in self._last_commands)

    def any_node(self) -> TortureNode:
        return self._only_node or self.cluster.any_node(self._routing)

    def attempt(self, *commands: Command, node: TortureNode | None = None, tolerates: Tolerance = None) -> list[Any] | None:
        """Sends one pipeline. Returns None if the connection failed, in which case the outcome is unknown."""
        self.cluster.report.sleep(0)
        node = self.node = node or self.any_node()
        self._last_commands = commands
        single_failure = self.cluster.single_failure
        try:
            replies = self._connect(node).pipeline(*commands)
        except OSError:
            self.outcomes["unknown"] += 1
            self._disconnect(node)
            return None
        errors = errors_in(replies)
        for error in errors:
            is_avoidable = error.code == "UNKNOWN" and single_failure and single_failure is self.cluster.single_failure
            if is_avoidable:
                self.cluster.report.violation("unknown", f"{node.name} has a majority, but returned {error.text!r} to {brief(commands)}")
            elif not (error.expected or (tolerates and tolerates(error))):
                self.cluster.report.violation("reply", f"{node.name} returned {error.text!r} to {brief(commands)}")
        if errors:
            self.outcomes["refused" if all(error.not_executed for error in errors) else "unknown"] += 1
            # The connection may still hold a request id or watched keys.
            self._disconnect(node)
        else:
            self.outcomes["acknowledged"] += 1
        return replies

    def succeed(self, *commands: Command, node: TortureNode | None = None, tolerates: Tolerance = None) -> list[Any] | None:
        """Like `attempt`, but also returns None if any reply is an error."""
        replies = self.attempt(*commands, node=node, tolerates=tolerates)
        return None if errors_in(replies) else replies

    def retry(self, *commands: Command) -> Any:
        """Repeats an idempotent pipeline at random nodes until it succeeds, and returns its last reply."""
        while (replies := self.succeed(*commands)) is None:
            self.cluster.report.sleep(0.1)
        return replies[-1]

    def write_once(self, *commands: Command) -> Any:
        """Executes a write or a transaction exactly once. It must change something, or its id is not remembered."""
        request: list[Command] = [["CLIENT", "REQUESTID", self.unique()], *commands]
        reply = self.retry(*request)
        # Faults lose few replies of committed requests, so the client sometimes acts as if it had lost one.
        if self._routing.random() < 0.05 and (repeated := self.retry(*request)) != reply:
            self.cluster.report.violation("retry", f"{brief(request)} returned {brief(reply)} and then {brief(repeated)}")
        return reply

    def read_atomically(self, reads: list[tuple[int, Command]]) -> list[Any]:
        """Runs each read in its database, all in one transaction. Returns their results, which must not be OK."""
        return [result for result in self.retry(*transaction_over(reads)) if result != "OK"]

    def _connect(self, node: TortureNode) -> Connection:
        if node not in self._connections:
            self._connections[node], self._selected[node] = node.connect(), 0
            if self.reads_at_followers:
                self._configure(node, ["CONSISTENCY", "READ", "FOLLOWER"])
        # If SELECT were refused within the pipeline, the other commands would run in the wrong database.
        if self._selected[node] != self.database:
            self._configure(node, ["SELECT", self.database])
            self._selected[node] = self.database
        return self._connections[node]

    def _configure(self, node: TortureNode, command: Command) -> None:
        if errors := errors_in(self._connections[node].pipeline(command)):
            if not errors[0].expected:
                self.cluster.report.violation("reply", f"{node.name} returned {errors[0].text!r} to {command}")
            raise ConnectionRefusedError(errors[0].text)

    def _disconnect(self, node: TortureNode) -> None:
        if connection := self._connections.pop(node, None):
            connection.close()

    def close(self) -> None:
        for node in list(self._connections):
            self._disconnect(node)

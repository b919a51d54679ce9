"""The workloads that record appends and reads for the history checker."""

import time
from dataclasses import dataclass
from typing import Any

from kvtools.harness.resp import Command, Error, errors_in
from kvtools.torture.client import Client, transaction_over
from kvtools.torture.cluster import SECOND_DATABASE, Backup
from kvtools.torture.history import Lists, Outcome, Transaction, find_anomalies
from kvtools.torture.workloads.base import Workload

TRANSACTIONS_PER_BATCH = 60
# Each argument is a command line, so the script works whether or not its keys are declared.
RUN_LINES = (
    "local replies = {} for index, line in ipairs(ARGV) do local words = {} "
    "for word in string.gmatch(line, '%S+') do words[#words + 1] = word end "
    "replies[index] = redis.call(unpack(words)) end return replies"
)


@dataclass(frozen=True)
class Log:
    """A key that values are appended to. Some logs are strings, so that MGET takes part in the history."""

    key: str
    is_string: bool
    database: int = 0

    def command(self, value: str | None = None) -> Command:
        """Returns the command that appends `value`, or that reads the log if there is none."""
        if self.is_string:
            return ["APPEND", self.key, f"{value},"] if value else ["GET", self.key]
        return ["RPUSH", self.key, value] if value else ["LRANGE", self.key, 0, -1]

    def values(self, reply: Any) -> list[str]:
        return (reply or "").split(",")[:-1] if self.is_string else list(reply)


# An append of the value, or a read if there is none.
Operation = tuple[Log, str | None]


def _outcome(replies: list[Any] | None) -> Outcome:
    if replies is not None and not errors_in(replies):
        return Outcome.COMMITTED
    if replies is not None and isinstance(replies[-1], Error) and replies[-1].not_executed:
        return Outcome.ABORTED
    return Outcome.UNKNOWN


def _draw(client: Client, logs: list[Log], count: int) -> list[Operation]:
    return [(log, client.unique() if client.rng.random() < 0.5 else None) for log in client.rng.choices(logs, k=count)]


class AppendWorkload(Workload):
    """Appends and reads by MULTI, scripts, MGET and single commands, checked for strict serializability."""

    name = "append"
    thread_count = 4
    spans_databases = True

    def prepare(self, client: Client) -> None:
        self._history: list[Transaction] = []

    def _logs(self, batch: int) -> list[Log]:
        tag, is_string = f"{self.name}{batch}", batch % 2 == 1
        logs = [Log(f"{tag}:{letter}", is_string) for letter in "xyz"]
        if self.spans_databases:
            logs.append(Log(f"{tag}:w", is_string, SECOND_DATABASE))
        return logs

    def _current_batch(self) -> int:
        # Moving on to new keys keeps the lists short and visits all shards.
        return len(self._history) // TRANSACTIONS_PER_BATCH

    def step(self, client: Client, index: int) -> None:
        logs, count = self._logs(self._current_batch()), client.rng.randint(1, 4)
        # Follower reads have the same guarantee, but take another path.
        client.reads_at_followers = index == 0
        local = [log for log in logs if not log.database]
        form = client.rng.choice(["multi", "multi", "script", "single", "mget"])
        if form == "script":
            operations = _draw(client, local, count)
            declared = [log.key for log, _ in operations[: client.rng.choice([0, 1, count, count])]]
            lines = [" ".join(map(str, log.command(value))) for log, value in operations]
            self._transact(client, operations, [["EVAL", RUN_LINES, len(declared), *declared, *lines]])
        elif form == "single":
            self._pipeline(client, _draw(client, local, 1))
        elif form == "mget" and local[0].is_string:
            self._transact(client, [(log, None) for log in local], [["MGET", *(log.key for log in local)]])
        else:
            operations = _draw(client, logs, count)
            self._transact(client, operations, transaction_over([(log.database, log.command(value)) for log, value in operations]))

    def _transact(self, client: Client, operations: list[Operation], commands: list[Command]) -> None:
        """Sends commands whose last reply has a result for each operation."""
        start = time.monotonic()
        is_retried = client.rng.random() < 0.3 and any(value for _, value in operations)
        replies = [client.write_once(*commands)] if is_retried else client.attempt(*commands)
        transaction = Transaction(client.unique(), start, time.monotonic(), _outcome(replies))
        results = replies[-1] if replies and transaction.outcome is Outcome.COMMITTED else []
        # Only SELECT returns OK.
        self._record(client, transaction, operations, [result for result in results if result != "OK"])

    def _pipeline(self, client: Client, operations: list[Operation]) -> None:
        """Sends each operation as a command of its own, which must follow the acknowledged ones before it."""
        start, follows = time.monotonic(), None
        replies = client.attempt(*(log.command(value) for log, value in operations))
        end = time.monotonic()
        for index, operation in enumerate(operations):
            results = replies and [replies[index]]
            transaction = Transaction(client.unique(), start, end, _outcome(results), follows=follows)
            self._record(client, transaction, [operation], results or [])
            if transaction.outcome is Outcome.COMMITTED:
                follows = transaction.name

    def _record(self, client: Client, transaction: Transaction, operations: list[Operation], results: list[Any]) -> None:
        transaction.request = f"{client.last_request} at {client.node.name}"
        transaction.appends = [(log.key, value) for log, value in operations if value]
        if transaction.outcome is Outcome.COMMITTED:
            pairs = zip(operations, results, strict=True)
            transaction.reads = [(log.key, log.values(result)) for (log, value), result in pairs if not value]
        self._history.append(transaction)

    def _read_all(self, client: Client) -> Lists:
        lists: Lists = {}
        for batch in range(self._current_batch() + 1):
            logs = self._logs(batch)
            results = client.read_atomically([(log.database, log.command()) for log in logs])
            lists |= {log.key: log.values(result) for log, result in zip(logs, results, strict=True)}
        return lists

    def check_backup(self, client: Client, backup: Backup) -> None:
        # A backup must fit into the serial order like a transaction that reads everything.
        reads = list(self._read_all(client).items())
        self._history.append(Transaction(backup.path.name, backup.start, backup.end, Outcome.COMMITTED, reads=reads))

    def check(self, client: Client) -> None:
        final = self._read_all(client)
        anomalies = find_anomalies(self._history, final)
        for anomaly in anomalies:
            self.violation(anomaly)
        if anomalies:
            (self.cluster.directory / f"{self.name}-history.txt").write_text("\n".join(map(repr, [*self._history, final])))


class OrderWorkload(AppendWorkload):
    """Pipelines of appends and reads over several keys take effect in the order of their commands."""

    name = "order"
    thread_count = 3
    # A wrong order shows only while two pipelines are in flight.
    pause = (0.001, 0.02)
    spans_databases = False
    spans_shards = True

    def step(self, client: Client, index: int) -> None:
        self._pipeline(client, _draw(client, self._logs(self._current_batch()), client.rng.randint(1, 5)))

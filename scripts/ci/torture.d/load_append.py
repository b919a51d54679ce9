"""The workload that records list-append transactions for the history checker."""

import time
from typing import Any

from client import Client
from history import Lists, Outcome, Transaction, find_anomalies
from resp import Command, Error, errors_in
from workload import Workload

TRANSACTIONS_PER_BATCH = 60


def _outcome(replies: list[Any] | None) -> Outcome:
    if replies is not None and not errors_in(replies):
        return Outcome.COMMITTED
    if replies is not None and isinstance(replies[-1], Error) and replies[-1].not_executed:
        return Outcome.ABORTED
    return Outcome.UNKNOWN


class AppendWorkload(Workload):
    """Transactions that append to and read lists, checked for strict serializability."""

    name = "append"
    thread_count = 3

    def prepare(self, client: Client) -> None:
        self._history: list[Transaction] = []

    def _keys(self, batch: int) -> list[str]:
        return [self.cluster.key(f"append{batch}", letter) for letter in "xyz"]

    def _current_batch(self) -> int:
        # Moving on to new keys keeps the lists short and visits all shards.
        return len(self._history) // TRANSACTIONS_PER_BATCH

    def step(self, client: Client, index: int) -> None:
        keys = client.rng.choices(self._keys(self._current_batch()), k=client.rng.randint(1, 4))
        values = [client.unique() if client.rng.random() < 0.5 else None for _ in keys]
        commands: list[Command] = [["RPUSH", key, value] if value else ["LRANGE", key, 0, -1] for key, value in zip(keys, values)]
        start = time.monotonic()
        replies = client.attempt(["MULTI"], *commands, ["EXEC"])
        transaction = Transaction(client.unique(), start, time.monotonic(), _outcome(replies))
        transaction.appends = [(key, value) for key, value in zip(keys, values) if value]
        if replies and transaction.outcome is Outcome.COMMITTED:
            transaction.reads = [(key, reply) for key, value, reply in zip(keys, values, replies[-1]) if not value]
        self._history.append(transaction)

    def check(self, client: Client) -> None:
        final: Lists = {}
        for batch in range(self._current_batch() + 1):
            reads: list[Command] = [["LRANGE", key, 0, -1] for key in self._keys(batch)]
            final.update(zip(self._keys(batch), client.retry(["MULTI"], *reads, ["EXEC"])))
        anomalies = find_anomalies(self._history, final)
        for anomaly in anomalies:
            self.violation(anomaly)
        if anomalies:
            (self.cluster.directory / "append-history.txt").write_text("\n".join(map(repr, [*self._history, final])))

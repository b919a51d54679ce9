"""The workload that follows the change feed."""

import itertools
import time
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from kvtools.harness.resp import Command, errors_in
from kvtools.torture.client import Client
from kvtools.torture.cluster import HISTORY_DATABASE
from kvtools.torture.feed import Change, Consumer, current_cursor, enable_history, read_at, scan_at
from kvtools.torture.feed_checker import (
    Copy,
    Data,
    Period,
    Write,
    check_consumer,
    check_copy,
    check_data,
    check_order,
    check_writes,
)
from kvtools.torture.history import Outcome
from kvtools.torture.workloads.base import Workload
from kvtools.torture.workloads.past import OPEN_ACCOUNTS

PREFIX = "feed:"
WRITERS = 2
KEYS_PER_WRITER = 4
# Deadlines from the year 2096 on, which identify the writes of hashes.
FIRST_DEADLINE_MS = 4_000_000_000_000
# The numbers of copies and of keys' histories that are compared with the feed at the end.
FINAL_COPIES = 8
FINAL_HISTORIES = 20


class FeedWorkload(Workload):
    """Consumers of CHANGES and of server-sent events miss, repeat and reorder no write, and see no cancelled one."""

    name = "feed"
    thread_count = WRITERS + 4
    pause = (0.02, 0.06)
    database = HISTORY_DATABASE
    spans_shards = True

    def prepare(self, client: Client) -> None:
        enable_history(client)
        self._first_cursor = current_cursor(client)
        # The keys of other workloads, whose writes may precede the first cursor.
        self._initial = self._read_data(client, self._first_cursor)
        self._consumers = [Consumer(self._first_cursor, prefix) for prefix in ("", f"{PREFIX}0:", client.rng.choice(["", PREFIX]))]
        self._serials = itertools.count()
        self._keys = [[self._new_key(writer) for _ in range(KEYS_PER_WRITER)] for writer in range(WRITERS)]
        self._writes: list[Write] = []
        self._flushes: list[Period] = []
        self._copies: list[Copy] = []

    def _new_key(self, writer: int) -> str:
        return f"{PREFIX}{writer}:{next(self._serials)}"

    def step(self, client: Client, index: int) -> None:
        match index - WRITERS:
            case 0 | 1 as number:
                self._consumers[number].poll(client)
            case 2:
                self._consumers[2].stream(client)
            case 3:
                self._copy_or_flush(client)
            case _:
                self._write(client, index)

    def _write(self, client: Client, writer: int) -> None:
        marks, commands, is_certain = self._request(client, client.rng.sample(self._keys[writer], 3))
        start = time.monotonic()
        is_retried = is_certain and client.rng.random() < 0.5
        replies = [client.write_once(*commands)] if is_retried else client.attempt(*commands)
        outcome = _outcome(commands, replies)
        self._writes.append(Write(marks, outcome, Period(start, time.monotonic())))
        # A write with an unknown outcome could be committed together with a later one, and replace its change.
        if outcome is Outcome.UNKNOWN or client.rng.random() < 0.05:
            self._keys[writer] = [self._new_key(writer) if key in marks else key for key in self._keys[writer]]

    def _request(self, client: Client, keys: list[str]) -> tuple[Data, list[Command], bool]:
        """Returns the marks and commands of a random request, and whether it is certain to change something."""
        key, value = keys[0], client.unique()
        sets: list[Command] = [["SET", each, value] for each in keys]
        weights = {"SET": 5, "MSET": 4, "HSET": 2, "DEL": 2, "NX": 1, "DISCARD": 1, "WATCH": 1}
        match client.rng.choices(list(weights), list(weights.values()))[0]:
            case "SET":
                return {key: value}, sets[:1], True
            case "MSET":
                return dict.fromkeys(keys, value), [["MSET", *(word for each in keys for word in (each, value))]], True
            case "HSET":
                deadline = FIRST_DEADLINE_MS + next(self._serials)
                replacement: list[Command] = [["DEL", key], ["HSET", key, "field", value], ["PEXPIREAT", key, deadline]]
                return {key: deadline, keys[1]: value}, [["MULTI"], *replacement, sets[1], ["EXEC"]], True
            case "DEL":
                return {key: None}, [["DEL", key]], False
            case "NX":
                return dict.fromkeys(keys[:2], value), [["MSETNX", key, value, keys[1], value]], False
            case "DISCARD":
                return dict.fromkeys(keys, value), [["MULTI"], *sets, ["DISCARD"]], False
            case _:
                conflict: list[Command] = [["WATCH", "watched"], ["SET", "watched", value]]
                return dict.fromkeys(keys, value), [*conflict, ["MULTI"], *sets, ["EXEC"]], False

    def _copy_or_flush(self, client: Client) -> None:
        self.report.sleep(client.rng.uniform(0, 1))
        start = time.monotonic()
        if client.rng.random() < 0.05:
            # The workload `past` needs its accounts at every moment.
            client.write_once(["MULTI"], ["FLUSHDB"], OPEN_ACCOUNTS, ["EXEC"])
            self._flushes.append(Period(start, time.monotonic()))
        else:
            cursor = current_cursor(client)
            self._copies.append(Copy(cursor, Period(start, time.monotonic()), self._read_data(client, cursor)))

    def _read_data(self, client: Client, cursor: str | None) -> Data:
        """Returns the marks of all keys as of the cursor, or else of the present."""
        keys = scan_at(client, cursor, "*", 100) if cursor else client.retry(["KEYS", "*"])
        if not keys:
            return {}
        reads: list[Command] = [["MULTI"], ["MGET", *keys], *(["PEXPIRETIME", key] for key in keys), ["EXEC"]]
        values, *deadlines = read_at(client, cursor, *reads)[-1] if cursor else client.retry(*reads)
        return {key: deadline if value is None else value for key, value, deadline in zip(keys, values, deadlines, strict=True)}

    def check(self, client: Client) -> None:
        feed = Consumer(self._first_cursor).catch_up(client)
        self._report(check_writes(feed, self._writes, self._flushes, PREFIX))
        self._report(check_order(feed))
        self._report(check_data(self._initial, feed, self._read_data(client, None)))
        for consumer in self._consumers:
            if not consumer.deliveries:
                self.violation(f"the consumer of the prefix {consumer.prefix!r} received nothing, so it was not checked")
            consumer.catch_up(client)
            self._report(check_consumer(feed, consumer.deliveries, consumer.prefix))
        for copy in client.rng.sample(self._copies, min(FINAL_COPIES, len(self._copies))):
            self._report(check_copy(self._initial, feed, self._writes, copy, Consumer(copy.cursor).catch_up(client)))
        self._check_histories(client, feed)
        self.report.note(f"{self.name}: {len(feed)} changes for {len(self._writes)} requests and {len(self._flushes)} flushes")

    def _check_histories(self, client: Client, feed: list[Change]) -> None:
        by_key: dict[str, list[Change]] = defaultdict(list)
        for change in feed:
            if change.key and change.key.startswith(PREFIX):
                by_key[change.key].append(change)
        for key in client.rng.sample(sorted(by_key), min(FINAL_HISTORIES, len(by_key))):
            listed: list[Change] = []
            while page := client.retry(["HISTORY", key, "COUNT", 5, *(["BEFORE", listed[-1].cursor] if listed else []), "WITHVALUES"]):
                listed += map(Change.from_resp, page)
            if [change for change in reversed(listed) if change.event != "flush"] != by_key[key]:
                self.violation(f"HISTORY {key} returned {listed}, but the feed has {by_key[key]}")

    def _report(self, anomalies: Iterable[str]) -> None:
        for anomaly in anomalies:
            self.violation(anomaly)


def _outcome(commands: list[Command], replies: list[Any] | None) -> Outcome:
    if replies is None:
        return Outcome.UNKNOWN
    if errors := errors_in(replies):
        return Outcome.ABORTED if errors_in(replies[-1]) and all(error.not_executed for error in errors) else Outcome.UNKNOWN
    return Outcome.ABORTED if commands[-1] == ["DISCARD"] or replies[-1] in (None, 0) else Outcome.COMMITTED

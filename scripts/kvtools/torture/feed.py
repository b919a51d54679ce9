"""Reads the change feed and the past of the database that keeps history."""

import http.client
import json
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from kvtools.harness.resp import TIMEOUT, Command, Error
from kvtools.torture.client import Client
from kvtools.torture.cluster import HISTORY_DATABASE

COUNT_MAX = 10_000
# Small counts end replies in the middle of transactions.
COUNTS = [1, 2, 3, 7, 100, COUNT_MAX]
# A stream of events is abandoned after this much silence, and resumed at another node.
SILENCE_SECONDS = 1


@dataclass(frozen=True)
class Change:
    cursor: str
    time: int | None
    event: str
    key: str | None
    type: str
    version: str | None
    expires_at: int | None
    value: str | None = None

    @classmethod
    def from_resp(cls, fields: list[Any]) -> "Change":
        return cls(**dict(zip(fields[::2], fields[1::2], strict=True)))


@dataclass(frozen=True)
class Delivery:
    change: Change
    # Whether the consumer had asked for values.
    with_values: bool


def enable_history(client: Client) -> None:
    # No run lasts this long, so HISTORYGONE is always a violation.
    client.retry(["NAMESPACE", "SET", HISTORY_DATABASE, "history", "10d"])


def current_cursor(client: Client) -> str:
    return str(client.retry(["CHANGES", "$"])[0])


def read_at(client: Client, cursor: str, *reads: Command) -> list[Any]:
    """Returns the replies to `reads` as of the cursor, from a random node."""
    while (replies := client.succeed(["ASOF", "CURSOR", cursor], *reads, ["ASOF", "NOW"])) is None:
        client.cluster.report.sleep(0.1)
    return replies[1:-1]


def scan_at(client: Client, cursor: str, pattern: str, count: int) -> list[str]:
    """Returns the keys that match as of the cursor. Each page may come from another node."""
    position, keys = "0", []
    while True:
        [(position, page)] = read_at(client, cursor, ["SCAN", position, "MATCH", pattern, "COUNT", count])
        keys += page
        if position == "0":
            return keys


class Consumer:
    """Follows the feed from a cursor. Each call chooses its own node and options."""

    def __init__(self, cursor: str, prefix: str = "") -> None:
        self.cursor, self.prefix = cursor, prefix
        self.deliveries: list[Delivery] = []

    def poll(self, client: Client) -> None:
        rng = client.rng
        block: Command = rng.choice([[], ["BLOCK", 1], ["BLOCK", 300]])
        self._call(client, rng.choice(COUNTS), rng.random() < 0.5, block)

    def catch_up(self, client: Client) -> list[Change]:
        """Reads to the end of the feed, which must be idle. Returns all changes that were ever delivered."""
        while True:
            before = self.cursor
            if not self._call(client, COUNT_MAX, True, []):
                client.cluster.report.sleep(0.1)
            elif self.cursor == before:
                return [delivery.change for delivery in self.deliveries]

    def _call(self, client: Client, count: int, with_values: bool, block: Command) -> bool:
        prefix = ["PREFIX", self.prefix] if self.prefix else []
        command: Command = ["CHANGES", self.cursor, *prefix, "COUNT", count, *block, *(["WITHVALUES"] if with_values else [])]
        if (replies := client.succeed(command)) is None:
            return False
        self.cursor, changes = replies[0]
        if len(changes) > count:
            client.cluster.report.violation("reply", f"{client.node.name} returned {len(changes)} changes to {command}")
        self.deliveries += [Delivery(Change.from_resp(fields), with_values) for fields in changes]
        return True

    def stream(self, client: Client) -> None:
        """Reads some server-sent events, and then drops the connection, usually with further events under way."""
        node, wanted, with_values = client.any_node(), client.rng.choice([1, 3, 20, 200]), client.rng.random() < 0.5
        query = urlencode({"prefix": self.prefix, "limit": client.rng.choice(COUNTS), "values": json.dumps(with_values)})
        headers = {"Accept": "text/event-stream", "Last-Event-ID": self.cursor}
        try:
            with closing(http.client.HTTPConnection(node.http, timeout=TIMEOUT)) as connection:
                connection.request("GET", f"/v1/ns/{HISTORY_DATABASE}/changes?{query}", headers=headers)
                socket = connection.sock
                with connection.getresponse() as response:
                    socket.settimeout(SILENCE_SECONDS)
                    failure = self._receive(client, response, wanted, with_values)
        except (OSError, http.client.HTTPException):
            return
        if failure:
            client.cluster.report.violation("reply", f"{node.name} ended a stream of events with {failure}")

    def _receive(self, client: Client, response: http.client.HTTPResponse, wanted: int, with_values: bool) -> str | None:
        """Returns the reason if the stream failed in a way that no fault explains."""
        if response.status != 200:
            return None if response.status in (503, 504) else f"the status {response.status}: {response.read()!r}"
        for _, event in zip(range(wanted), _events(response), strict=False):
            if event.get("event") == "error":
                return None if Error(json.loads(event["data"])["error"]).expected else event["data"]
            self.cursor = event.get("id", self.cursor)
            if "data" in event and "event" not in event:
                self.deliveries.append(Delivery(Change(**json.loads(event["data"])), with_values))
                client.outcomes["streamed"] += 1
        return None


def _events(response: http.client.HTTPResponse) -> Iterator[dict[str, str]]:
    """Yields the fields of each event. An event that is cut off is dropped, as in a browser."""
    fields: dict[str, str] = {}
    for line in response:
        if line == b"\n":
            yield fields
            fields = {}
        else:
            name, _, value = line.decode().removesuffix("\n").partition(":")
            fields[name] = value.removeprefix(" ")

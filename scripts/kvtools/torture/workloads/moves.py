"""The workload that moves whole collections between keys and databases."""

from dataclasses import dataclass
from itertools import product
from typing import Any

from kvtools.harness.resp import Command
from kvtools.torture.client import Client
from kvtools.torture.cluster import SECOND_DATABASE, Backup
from kvtools.torture.report import brief
from kvtools.torture.workloads.base import Workload

# The sizes lie on both sides of the limit of the packed encodings.
SIZES = (3, 300)
NAMES = 3
MOVERS = 2


@dataclass
class Collection:
    kind: str
    elements: list[str]
    # The keys that may hold the collection, and its present location.
    keys: list[str]
    key: str
    database: int = 0

    def create(self) -> Command:
        if self.kind == "zset":
            return ["ZADD", self.key, *(word for element in self.elements for word in ("1", element))]
        return ["SADD" if self.kind == "set" else "RPUSH", self.key, *self.elements]

    def read(self, key: str) -> Command:
        return ["SMEMBERS", key] if self.kind == "set" else ["ZRANGE" if self.kind == "zset" else "LRANGE", key, 0, -1]

    def store(self, target: str) -> Command:
        if self.kind == "list":
            return ["SORT", self.key, "ALPHA", "STORE", target]
        return ["SUNIONSTORE", target, *self.keys] if self.kind == "set" else ["ZUNIONSTORE", target, NAMES, *self.keys]


class MoveWorkload(Workload):
    """Collections that RENAME, MOVE, COPY and the STORE commands relocate are always complete and in one place."""

    name = "moves"
    # Each collection has one mover, and the last thread observes them all.
    thread_count = MOVERS + 1
    pause = (0.02, 0.1)
    spans_databases = True

    def prepare(self, client: Client) -> None:
        self._collections = []
        for kind, size in product(("list", "set", "zset"), SIZES):
            keys = [f"moves:{kind}:{size}:{number}" for number in range(NAMES)]
            collection = Collection(kind, [f"{kind}{number:04}" for number in range(size)], keys, keys[0])
            client.write_once(collection.create())
            self._collections.append(collection)
        self._moving = self._collections[0]

    def step(self, client: Client, index: int) -> None:
        if index == MOVERS:
            self._locate(client, self._moving)
        else:
            collection = self._moving = client.rng.choice(self._collections[index::MOVERS])
            self._move(client, collection)

    def _move(self, client: Client, collection: Collection) -> None:
        source, other_database = collection.key, SECOND_DATABASE - collection.database
        target = client.rng.choice([key for key in collection.keys if key != source])
        client.database = collection.database
        match client.rng.randrange(4):
            case 0:
                self._write(client, "OK", ["RENAME", source, target])
                collection.key = target
            case 1:
                self._write(client, 1, ["MOVE", source, other_database])
                collection.database = other_database
            case 2:
                self._write(client, [1, 1], ["MULTI"], ["COPY", source, target], ["DEL", source], ["EXEC"])
                collection.key = target
            case _:
                self._write(client, [len(collection.elements), 1], ["MULTI"], collection.store(target), ["DEL", source], ["EXEC"])
                collection.key = target

    def _write(self, client: Client, expected: Any, *commands: Command) -> None:
        if (reply := client.write_once(*commands)) != expected:
            self.report.fail(self.name, f"{commands} at {client.node.name} returned {reply} instead of {expected}")

    def _locate(self, client: Client, collection: Collection) -> list[tuple[int, str]]:
        """Returns the databases and keys that hold the collection, and checks that there is one complete copy."""
        locations = list(product((0, SECOND_DATABASE), collection.keys))
        results = client.read_atomically([(database, collection.read(key)) for database, key in locations])
        found = {location: result for location, result in zip(locations, results, strict=True) if result}
        if [sorted(result) if collection.kind == "set" else result for result in found.values()] != [collection.elements]:
            sizes = {location: len(result) for location, result in found.items()}
            self.violation(f"{client.node.name} found the sizes {sizes} under {collection.keys}: {brief(found)}")
        return list(found)

    def check(self, client: Client) -> None:
        for collection in self._collections:
            if (found := self._locate(client, collection)) != [(collection.database, collection.key)]:
                self.violation(f"{collection.key} of database {collection.database} ends at {found}")

    def check_backup(self, client: Client, backup: Backup) -> None:
        for collection in self._collections:
            self._locate(client, collection)

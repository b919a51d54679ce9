"""The workload in which a transaction races the expiry of its keys."""

import time
from dataclasses import dataclass, field

from kvtools.torture.client import Client
from kvtools.torture.workloads.base import Workload

LIFETIME_MS = 400
# The set is too large to be packed, so the orphan sweep would remove its elements if it had expired.
ELEMENTS = 200
CREATE = (
    "for number = 1, ARGV[2] do redis.call('SADD', KEYS[2], 'e' .. number) end "
    "redis.call('SET', KEYS[1], 'value', 'PX', ARGV[1]) local deadline = redis.call('PEXPIRETIME', KEYS[1]) "
    "redis.call('PEXPIREAT', KEYS[2], deadline) return deadline"
)


@dataclass
class Race:
    string: str
    collection: str
    is_persisted: bool = False
    # Expired keys may legally reappear when a wrong clock is corrected.
    had_wrong_clock: bool = False
    # Describes each read that did not find one of the keys.
    misses: list[str] = field(default_factory=list)


class ExpiryWorkload(Workload):
    """PERSIST of two keys just before they expire saves both or neither, and never one that was seen expired."""

    name = "expiry"
    thread_count = 2
    pause = (0.001, 0.006)
    spans_shards = True

    def prepare(self, client: Client) -> None:
        self._races: list[Race] = []
        self._running: Race | None = None
        # How long before the deadline PERSIST is sent. It adapts to the latency, so that about half of the races are won.
        self._lead_ms = 20.0

    def step(self, client: Client, index: int) -> None:
        if index == 0:
            self._race(client)
        elif race := self._running:
            key = client.rng.choice([race.string, race.collection])
            if client.succeed(["EXISTS", key]) == [0]:
                race.misses.append(f"{key} at {client.node.name}")

    def _race(self, client: Client) -> None:
        race, start = Race(client.unique(), client.unique()), time.monotonic()
        deadline_ms = client.write_once(["EVAL", CREATE, 2, race.string, race.collection, LIFETIME_MS, ELEMENTS])
        # The race is closest if the transaction is evaluated before the deadline and committed after it.
        lead_ms = self._lead_ms * client.rng.uniform(0.5, 1.5)
        self.report.sleep(max(0, min(LIFETIME_MS, deadline_ms - lead_ms - time.time() * 1000)) / 1000)
        self._running = race
        # The counter makes the transaction a write even if it comes too late, so that its id is remembered.
        *saved, count = client.write_once(
            ["MULTI"], ["PERSIST", race.string], ["PERSIST", race.collection], ["INCR", "expiry:races"], ["EXEC"]
        )
        self._running = None
        self._races.append(race)
        race.is_persisted, race.had_wrong_clock = saved == [1, 1], start < self.cluster.clocks_right_from
        self._lead_ms = min(LIFETIME_MS, self._lead_ms * (0.7 if race.is_persisted else 1.4))
        if saved[0] != saved[1] and not race.had_wrong_clock:
            self.violation(f"PERSIST of {race.string} and {race.collection}, which expire together, returned {saved}")
        if count != len(self._races):
            self.violation(f"{len(self._races)} transactions have incremented their counter to {count}")

    def check(self, client: Client) -> None:
        for race in self._races:
            if race.is_persisted and race.misses and not race.had_wrong_clock:
                self.violation(f"PERSIST revived a key that had been read as expired: {race.misses[0]}")
            if race.is_persisted or not race.had_wrong_clock:
                found = client.retry(["GET", race.string]), len(client.retry(["SMEMBERS", race.collection]))
                if found != (("value", ELEMENTS) if race.is_persisted else (None, 0)):
                    self.violation(f"{race} ends with the value and size {found}")
        self.report.note(f"{self.name}: PERSIST won {sum(race.is_persisted for race in self._races)} of {len(self._races)} races")

"""Follows the progress of client programs, and checks what they have written."""

import collections
import itertools
import re
import subprocess
import threading
import time
from typing import Any

from redis import Redis

from kvtools.ci.failover.writer import key_of, parse_addresses
from kvtools.harness.processes import kill_group
from kvtools.harness.wait import until

# Only guards against hangs.
DEADLINE = 120
# A client counts as working after this many further acknowledgements.
PROGRESS = 30


def connect(address: str, database: str = "0") -> Any:
    ((host, port),) = parse_addresses([address])
    return Redis(host, port, db=int(database), decode_responses=True, socket_timeout=DEADLINE)


def client_names(address: str) -> set[str]:
    with connect(address) as store:
        return {client["name"] for client in store.client_list()}


class Client:
    """A process that prints `ok N` or `error N MESSAGE` for each of its numbered operations."""

    def __init__(self, name: str, process: subprocess.Popen[str]) -> None:
        self.name, self.process = name, process
        self.acknowledged: list[int] = []
        self.times: list[float] = []
        self.errors: list[str] = []
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        assert self.process.stdout
        for line in self.process.stdout:
            if found := re.fullmatch(r"ok (\d+)\n", line):
                self.times.append(time.monotonic())
                self.acknowledged.append(int(found[1]))
            elif found := re.fullmatch(r"error \d+ (.*)\n", line):
                self.errors.append(found[1])

    def has_done(self, count: int) -> bool:
        assert self.process.poll() is None, f"{self.name} exited"
        return len(self.acknowledged) >= count

    def stop(self) -> None:
        kill_group(self.process)
        self.reader.join()

    def report(self, remark: str) -> None:
        pause = max(later - earlier for earlier, later in itertools.pairwise(self.times))
        kinds = dict(collections.Counter(error[:60] for error in self.errors))
        print(f"  {self.name:18} longest pause {pause:5.2f} s, {len(self.acknowledged)} acknowledged, {remark}, errors: {kinds or 'none'}")

    def check_stored(self, stored: list[int]) -> None:
        counts = collections.Counter(stored)
        self.report(f"{len(stored) - len(counts)} stored twice")
        lost = [number for number in self.acknowledged if number not in counts]
        assert not lost, f"acknowledged writes of {self.name} are lost: {lost}"


def wait_working(clients: list[Client]) -> None:
    goals = {client: len(client.acknowledged) + PROGRESS for client in clients}

    def stuck() -> dict[str, list[str]]:
        """Returns the last errors of each client that has not reached its goal."""
        return {client.name: client.errors[-2:] for client, goal in goals.items() if not client.has_done(goal)}

    until("the clients go on", DEADLINE, lambda: not stuck(), explain=stuck)


def assert_no_errors(clients: list[Client]) -> None:
    failures = [f"{client.name} got errors: {client.errors[:3]}" for client in clients if client.errors]
    assert not failures, "\n".join(failures)


def check_writers(clients: list[Client], address: str) -> None:
    """Checks that the clients go on, stops them, and reads what they wrote through the node at `address`."""
    wait_working(clients)
    for client in clients:
        client.stop()
    with connect(address) as store:
        for client in clients:
            client.check_stored([int(value) for value in store.lrange(key_of(client.name), 0, -1)])

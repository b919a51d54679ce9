"""The base class of the workloads."""

import threading
from abc import ABC, abstractmethod
from collections import Counter
from functools import partial
from random import Random

from kvtools.torture.client import Client
from kvtools.torture.cluster import Backup, TortureCluster


class Workload(ABC):
    name: str
    thread_count = 1
    # The range of seconds between two steps of a thread.
    pause = (0.01, 0.03)
    database = 0
    # Whether single requests write to several shards, or to several databases.
    spans_shards = spans_databases = False

    def __init__(self, cluster: TortureCluster, seed: int) -> None:
        self.cluster, self.report = cluster, cluster.report
        self.stopping = threading.Event()
        self.threads: list[threading.Thread] = []
        labels = [f"{self.name}{index}" for index in range(self.thread_count + 1)]
        *self._clients, self._checker = [Client(cluster, label, Random(f"{seed}/{label}"), self.database) for label in labels]
        self.prepare(self._checker)

    @abstractmethod
    def prepare(self, client: Client) -> None:
        """Initializes the workload's state and data before any fault is injected."""

    @abstractmethod
    def step(self, client: Client, index: int) -> None:
        """Performs and checks one operation of thread `index`."""

    @abstractmethod
    def check(self, client: Client) -> None:
        """Checks the final state, after the threads have ended and the cluster has recovered."""

    def check_backup(self, client: Client, backup: Backup) -> None:  # noqa: B027 (overriding is optional)
        """Checks a restored backup, to which `client` is connected. This runs before `check`."""

    def violation(self, text: str) -> None:
        self.report.violation(self.name, text)

    def start(self) -> None:
        for index, client in enumerate(self._clients):
            self.threads.append(self.report.spawn(client.name, partial(self._run, client, index)))

    def start_check(self) -> None:
        self.threads.append(self.report.spawn(f"{self.name} check", self._check))

    def _run(self, client: Client, index: int) -> None:
        try:
            while not self.stopping.wait(client.rng.uniform(*self.pause)):
                self.report.sleep(self.cluster.slowdown)
                self.step(client, index)
        finally:
            client.close()

    def _check(self) -> None:
        self.check(self._checker)
        self._checker.close()
        outcomes = sum((client.outcomes for client in self._clients), Counter[str]())
        self.report.note(f"{self.name}: " + ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items())))
        if not outcomes["acknowledged"]:
            self.violation("no request was acknowledged, so nothing was checked")

"""Derives rounds of overlapping faults from a seed, and injects them."""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from random import Random

from kvtools.torture.cluster import TortureCluster
from kvtools.torture.faults.table import Fault, Kind
from kvtools.torture.health import await_whole


@dataclass(frozen=True)
class Injection:
    fault: Fault
    delay: float
    # Each injection has its own generator, so that timing cannot change the choices of the others.
    seed: float


class Schedule:
    def __init__(self, seed: int, faults: list[Fault], first: list[Fault]) -> None:
        self._first = first
        self._rng = Random(f"{seed}/faults")
        self._transient = [fault for fault in faults if fault.kind is Kind.TRANSIENT]
        self._major = [fault for fault in faults if fault.kind in (Kind.STRUCTURAL, Kind.EXCLUSIVE)]
        founding = [fault for fault in faults if fault.kind is Kind.FOUNDING]
        self.founding = founding if (self._rng.random() < 0.1 or founding == faults) and not first else []
        # The ERROR events that the faults injected so far explain.
        self.allowed_events: set[str] = set()

    def run(self, cluster: TortureCluster, seconds: float) -> None:
        """Injects the first faults in turn, and then starts rounds for `seconds` or until there is a violation.

        The last round runs to its end.
        """
        for fault in self._first:
            if fault.kind is not Kind.TRANSIENT:
                await_whole(cluster)
            self._inject(cluster, Injection(fault, 0, self._rng.random()))
        report, deadline = cluster.report, time.monotonic() + seconds
        for injections in self._rounds():
            # A transient round does not wait, so it strikes while the cluster recovers from the previous one.
            if any(injection.fault in self._major for injection in injections):
                await_whole(cluster)
            threads = [report.spawn(each.fault.name, partial(self._inject, cluster, each)) for each in injections]
            for thread in threads:
                thread.join()
            report.sleep(self._rng.uniform(0.5, 4))
            if report.violations or time.monotonic() > deadline:
                return

    def _rounds(self) -> Iterator[list[Injection]]:
        rng = self._rng
        for fault in self.founding:
            yield [Injection(fault, 0, rng.random())]
        while True:
            injections = []
            if self._major and (not self._transient or rng.random() < 0.45):
                major = rng.choices(self._major, [3 if fault.kind is Kind.STRUCTURAL else 1 for fault in self._major])
                injections.append(Injection(major[0], 0, rng.random()))
            if not injections or injections[0].fault.kind is Kind.STRUCTURAL:
                # No fault occurs twice in a round, so at most one clock is wrong.
                count = min(len(self._transient), rng.choice([1, 1, 2, 2, 3]))
                injections += [Injection(fault, rng.uniform(0, 3), rng.random()) for fault in rng.sample(self._transient, count)]
            yield injections

    def _inject(self, cluster: TortureCluster, injection: Injection) -> None:
        cluster.report.sleep(injection.delay)
        self.allowed_events |= injection.fault.events
        injection.fault.inject(cluster, Random(injection.seed))

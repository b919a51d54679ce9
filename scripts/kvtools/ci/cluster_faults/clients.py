"""Clients that read strings and append to them, also with conditional writes, while a scenario injects faults."""

import time
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import pairwise
from random import Random
from typing import Any

from kvtools.ci.cluster_faults.rig import TIMED, insist
from kvtools.harness.cluster import Cluster
from kvtools.harness.node import Node
from kvtools.harness.resp import Command, Error, Word
from kvtools.torture.history import Outcome, Transaction, find_anomalies

THREADS = 12
KEYS = [f"history:{number}" for number in range(8)]


class Clients:
    """Clients of all present nodes, which run in the background for `seconds` and record their history."""

    def __init__(self, cluster: Cluster, seconds: int, gap_max_ms: int | None = None) -> None:
        self._nodes, self._gap_max_ms = list(cluster.nodes), gap_max_ms
        self._history: list[Transaction] = []
        self._end = time.monotonic() + seconds
        pool = cluster.cleanup.enter_context(ThreadPoolExecutor(THREADS))
        self._runs = [pool.submit(self._run, Random(number)) for number in range(THREADS)]

    def keep_running(self, seconds: float) -> None:
        """Lets the load run for `seconds`, or until the clients exit."""
        wait(self._runs, seconds)

    def check_history(self) -> None:
        """Waits for the clients, and checks that their history is linearizable and that no write was lost."""
        for run in self._runs:
            run.result()
        for node in self._nodes:
            final = {key: _values(insist(node, "GET", key)) for key in KEYS}
            assert not (anomalies := find_anomalies(self._history, final)), anomalies[:10]
        gap_ms = max(map(self._longest_gap_ms, KEYS))
        print(f"  {len(self._history)} requests; the writes of a key paused for at most {gap_ms:.0f} ms")
        assert not (TIMED and self._gap_max_ms) or gap_ms <= self._gap_max_ms

    def _longest_gap_ms(self, key: str) -> float:
        ends = [each.end for each in self._history if each.outcome is Outcome.COMMITTED and key in dict(each.appends)]
        assert ends, f"no write of {key} was acknowledged"
        return 1000 * max(later - earlier for earlier, later in pairwise(sorted([*ends, self._end])))

    def _run(self, rng: Random) -> None:
        node = rng.choice(self._nodes)
        while time.monotonic() < self._end:
            key = rng.choice(KEYS)
            read, reply = self._send(rng, node, "GETV", key)
            if read.outcome is Outcome.COMMITTED:
                log, version, label = reply
                # Any other label says that a write is in flight.
                read.reads = [(key, _values(log))] if label == "stable" else []
                value = f"{rng.getrandbits(40):x}"
                # A conditional write that succeeded with an outdated version would lose the appends in between.
                conditional: Command = ["SETV", key, f"{log or ''}{value},", "IFVERSION", version]
                write, _ = self._send(rng, node, *(conditional if rng.random() < 0.5 else ["APPEND", key, f"{value},"]))
                write.appends = [(key, value)]
            # Frequent changes would keep all clients waiting for an isolated node, and so lengthen the gaps.
            if read.outcome is not Outcome.COMMITTED or rng.random() < 0.01:
                node = rng.choice(self._nodes)
            # The pause limits the rate, which keeps the logs short.
            time.sleep(0.05)

    def _send(self, rng: Random, node: Node, *command: Word) -> tuple[Transaction, Any]:
        """Sends a command and adds it to the history."""
        start = time.monotonic()
        reply = node.attempt(*command, timeout=1)
        request = Transaction(f"{rng.getrandbits(64):x}", start, time.monotonic(), Outcome.COMMITTED)
        if isinstance(reply, Error):
            assert reply.expected or reply.code == "CONFLICT", f"{node.name} returned {reply} to {command}"
            request.outcome = Outcome.UNKNOWN if reply.code == "UNKNOWN" else Outcome.ABORTED
        self._history.append(request)
        return request, reply


def _values(log: str | None) -> list[str]:
    return (log or "").split(",")[:-1]

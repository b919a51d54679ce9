"""Clients that append to lists and read them while a scenario injects faults."""

import time
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import pairwise
from random import Random

from kvtools.ci.cluster_faults.rig import TIMED, insist
from kvtools.harness.cluster import Cluster
from kvtools.harness.resp import Command, Error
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
        final = {key: insist(self._nodes[0], "LRANGE", key, 0, -1) for key in KEYS}
        assert not (anomalies := find_anomalies(self._history, final)), anomalies[:10]
        gap_ms = max(map(self._longest_gap_ms, KEYS))
        print(f"  {len(self._history)} requests; the writes of a key paused for at most {gap_ms:.0f} ms")
        assert not (TIMED and self._gap_max_ms) or gap_ms <= self._gap_max_ms

    def _longest_gap_ms(self, key: str) -> float:
        ends = [each.end for each in self._history if each.outcome is Outcome.COMMITTED and (key, each.name) in each.appends]
        assert ends, f"no write of {key} was acknowledged"
        return 1000 * max(later - earlier for earlier, later in pairwise(sorted([*ends, self._end])))

    def _run(self, rng: Random) -> None:
        while time.monotonic() < self._end:
            node, key = rng.choice(self._nodes), rng.choice(KEYS)
            request = Transaction(f"{rng.getrandbits(64):x}", time.monotonic(), 0, Outcome.UNKNOWN)
            request.appends = [(key, request.name)] if rng.random() < 0.6 else []
            command: Command = ["RPUSH", key, request.name] if request.appends else ["LRANGE", key, 0, -1]
            reply = node.attempt(*command, timeout=1)
            request.end = time.monotonic()
            if isinstance(reply, Error):
                assert reply.expected, f"{node.name} returned {reply} to {command}"
                request.outcome = Outcome.ABORTED if reply.not_executed else Outcome.UNKNOWN
            else:
                request.outcome = Outcome.COMMITTED
                request.reads = [] if request.appends else [(key, reply)]
            self._history.append(request)
            # The pause limits the rate, which keeps the lists short.
            time.sleep(0.03)

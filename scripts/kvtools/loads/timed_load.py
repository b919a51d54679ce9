"""Runs redis-benchmark against local nodes in rounds of a given length, so that variants can take turns."""

import time
from collections.abc import Callable
from statistics import median

from kvtools.harness.node import Node
from kvtools.harness.resp import Command
from kvtools.harness.usage import cpu_us
from kvtools.loads.redis_benchmark import RedisBenchmark

CLIENTS = 64
RANDOM_KEYS = 10_000


class Load:
    """Runs one command from 64 clients that are spread over the nodes, for about the requested time in each round."""

    def __init__(self, nodes: list[Node], command: Command, depth: int, seconds: float) -> None:
        self._nodes, self._command, self._depth = nodes, command, depth
        self._pipelines = 8
        # These runs also warm up the nodes.
        for share in (0.3, 1):
            self._pipelines = max(4, int(self.rate() * seconds * share / CLIENTS / depth))

    def run(self) -> int:
        """Returns the number of commands."""
        benchmarks = []
        for index, node in enumerate(self._nodes):
            clients = len(range(index, CLIENTS, len(self._nodes)))
            count = clients * self._depth * self._pipelines
            benchmarks.append(RedisBenchmark(node, self._command, clients, self._depth, count, RANDOM_KEYS))
        for benchmark in benchmarks:
            benchmark.result(timeout=120)
        return CLIENTS * self._depth * self._pipelines

    def rate(self) -> float:
        start = time.monotonic()
        return self.run() / (time.monotonic() - start)

    def cpu_per_command(self) -> float:
        before = cpu_us(*self._nodes)
        commands = self.run()
        return (cpu_us(*self._nodes) - before) / commands


def in_turns(rounds: int, *measurements: Callable[[], float]) -> list[float]:
    return [median(column) for column in zip(*([measure() for measure in measurements] for _ in range(rounds)))]

"""Runs redis-benchmark against local nodes in rounds of a given length, so that variants can take turns."""

import subprocess
import sys
import time
from collections.abc import Callable
from statistics import median

from kvtools.harness.local_nodes import Node
from kvtools.harness.resp import Command

CLIENTS = 64
RANDOM_KEYS = 10_000


def cpu_microseconds(nodes: list[Node]) -> float:
    # The CPU clock of a process is exact, whereas the ticks in /proc are too coarse for differences of a few percent.
    return sum(time.clock_gettime(~node.process.pid << 3 | 2) for node in nodes) * 1e6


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
        processes = []
        for index, node in enumerate(self._nodes):
            clients = len(range(index, CLIENTS, len(self._nodes)))
            flags = ["-p", node.resp.rpartition(":")[2], "-c", clients, "-P", self._depth, "-n", clients * self._depth * self._pipelines]
            words = map(str, ["redis-benchmark", *flags, "-r", RANDOM_KEYS, "--csv", *self._command])
            processes.append(subprocess.Popen(list(words), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True))
        for process in processes:
            errors = process.communicate(timeout=120)[1]
            if process.returncode or "Error" in errors:
                sys.exit(f"{self._command[0]} failed: {errors}")
        return CLIENTS * self._depth * self._pipelines

    def rate(self) -> float:
        start = time.monotonic()
        return self.run() / (time.monotonic() - start)

    def cpu_per_command(self) -> float:
        before = cpu_microseconds(self._nodes)
        commands = self.run()
        return (cpu_microseconds(self._nodes) - before) / commands


def in_turns(rounds: int, *measurements: Callable[[], float]) -> list[float]:
    return [median(column) for column in zip(*([measure() for measure in measurements] for _ in range(rounds)))]

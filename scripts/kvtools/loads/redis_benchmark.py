"""Runs redis-benchmark."""

import subprocess
import sys

from kvtools.harness.resp import Command
from kvtools.harness.server import Server


class RedisBenchmark:
    """Sends a command `count` times in the background. `keys` is the range of its random arguments."""

    def __init__(self, server: Server, command: Command, clients: int, depth: int, count: int, keys: int) -> None:
        flags = ["-p", server.port, "-c", clients, "-P", depth, "-n", count, "-r", keys, "--csv", *command]
        self._process = subprocess.Popen(["redis-benchmark", *map(str, flags)], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def result(self, timeout: float | None = None) -> tuple[float, float]:
        """Waits for the run. Returns the commands per second, and the 99th percentile of their latency in ms."""
        output, errors = self._process.communicate(timeout=timeout)
        if self._process.returncode or "Error" in errors:
            sys.exit(f"{self._process.args!r} failed: {errors}")
        *_, rate, _mean, _min, _p50, _p95, p99, _max = output.split('","')
        return float(rate), float(p99)

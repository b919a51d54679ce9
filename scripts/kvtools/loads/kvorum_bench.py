"""Runs `kvorum bench` and parses its summary."""

import re
import signal
import subprocess
import sys
from collections.abc import Sequence
from typing import NamedTuple

from kvtools.harness.cluster import Cluster
from kvtools.harness.processes import kill
from kvtools.harness.server import Server


class Summary(NamedTuple):
    # Lists any errors.
    remarks: str
    operations: float
    rate: float
    p50_ms: float
    p99_ms: float
    max_ms: float


class Bench:
    """A run in the background, which ends with the cluster at the latest."""

    def __init__(self, cluster: Cluster, servers: Sequence[Server], *flags: object) -> None:
        words = [cluster.program, "bench", "--nodes", ",".join(server.resp for server in servers), *map(str, flags)]
        self._process = subprocess.Popen(words, stdout=subprocess.PIPE, text=True)
        cluster.cleanup.callback(kill, self._process)
        assert self._process.stdout
        self._output = self._process.stdout
        # This line is printed before the first operation.
        self._output.readline()

    def end(self) -> Summary:
        """Interrupts the run."""
        self._process.send_signal(signal.SIGINT)
        return self.result()

    def result(self) -> Summary:
        """Waits for the run to finish."""
        text = self._output.read()
        found = re.search(r"^all +(\d+) +(\d+) +([\d.]+) +[\d.]+ +([\d.]+) +[\d.]+ +([\d.]+)$", text, re.MULTILINE)
        if self._process.wait() != 0 or not found:
            sys.exit(f"kvorum bench failed: {text}")
        remarks = "; ".join(line for line in text.splitlines() if line.endswith("connections broke") or " errors: " in line)
        return Summary(remarks, *map(float, found.groups()))

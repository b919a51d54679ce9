"""A node with the state that faults and mixed builds need."""

import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random

from kvtools.harness.network import Net
from kvtools.harness.node import Node
from kvtools.harness.shim import preload

# The release that scripts/ci/previous-release builds, and the newest cluster version that it can run.
PREVIOUS_RELEASE = "0.5.0"
PREVIOUS_VERSION = 6


@dataclass(frozen=True)
class Program:
    path: str
    shim: Path
    stress: bool
    # A build of PREVIOUS_RELEASE, if the nodes are to run a mix of both.
    previous: str | None
    # Whether the planner splits and merges groups within seconds, and under a light load.
    eager_planner: bool = False

    def flags(self) -> list[str]:
        version = ["--initial-version", str(PREVIOUS_VERSION)] if self.previous else []
        planner = ["--eager-planner"] if self.eager_planner else []
        return [*version, *planner, *(["--stress"] if self.stress else [])]


class TortureNode(Node):
    is_detached = True

    def __init__(self, build: Program, net: Net, directory: Path, number: int) -> None:
        super().__init__(build.path, directory, number, net)
        self.flags = ["--log", "info", "--log-format", "json", *build.flags()]
        # Held by the fault that has stopped or paused the process.
        self.lock = threading.RLock()
        self.paused = self.leaving = self.retired = self.runs_previous = False
        # If set, chooses the build at each start.
        self.builds: Random | None = None
        self.control = preload(self, build.shim)
        self._build = build
        self._outages: list[list[float]] = []

    def launch(self, *flags: str) -> None:
        if self.retired:
            return
        if self.builds:
            self.runs_previous = self.builds.random() < 0.5
        if self._build.previous:
            self.program = self._build.previous if self.runs_previous else self._build.path
            with self.log.open("a") as log:
                log.write(f"starting {self.program}\n")
        super().launch(*flags)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Records a period in which the node cannot be expected to look after its clients."""
        period = [time.monotonic(), math.inf]
        self._outages.append(period)
        try:
            yield
        finally:
            period[1] = time.monotonic()

    def had_outage(self, start: float, end: float) -> bool:
        return any(began <= end and start <= ended for began, ended in self._outages)

"""One node: its process, its files and its HTTP interface."""

import http.client
import json
import math
import os
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from kvtools.harness.cluster_net import HTTP, PEER, RESP, Net
from kvtools.harness.shim import create_control

# The release that scripts/ci/previous-release builds, and the newest cluster version that it can run.
PREVIOUS_RELEASE = "0.3.0"
PREVIOUS_VERSION = 4


@dataclass(frozen=True)
class Program:
    path: str
    shim: Path
    stress: bool
    # A build of PREVIOUS_RELEASE, if the nodes are to run a mix of both.
    previous: str | None
    # Whether the planner splits and merges groups within seconds, and under a light load.
    eager_planner: bool = False


class Node:
    def __init__(self, program: Program, net: Net, directory: Path, number: int) -> None:
        self.number, self.name = number, f"n{number}"
        self.address: str = net.address(number)
        self.peer = f"{self.address}:{PEER}"
        self.data, self.log = directory / self.name, directory / f"{self.name}.log"
        # The flags that tell the node how to find its cluster.
        self.bootstrap: list[str] = []
        # Held by the fault that has stopped or paused the process.
        self.lock = threading.RLock()
        self.paused = self.leaving = self.retired = self.runs_previous = False
        # If set, chooses the build at each start.
        self.builds: Random | None = None
        self._program, self._namespace, self._secret = program, net.space(number), directory / "secret"
        self._control_file = directory / f"{self.name}.control"
        self.control = create_control(self._control_file)
        self._process: subprocess.Popen[bytes] | None = None
        self._outages: list[list[float]] = []

    def start(self) -> None:
        """Starts the process without waiting for it, because a node may need the others before it serves."""
        if self.retired:
            return
        if self.builds:
            self.runs_previous = self.builds.random() < 0.5
        program, flags = self._build()
        command = [
            "ip", "netns", "exec", self._namespace, program, "serve", "--name", self.name,
            "--data", str(self.data), "--memory", "64MiB", "--protected-mode", "no", "--log", "info", "--log-format", "json",
            "--resp", f"{self.address}:{RESP}", "--http", f"{self.address}:{HTTP}", "--peer", self.peer,
            "--cluster-secret-file", str(self._secret), *self.bootstrap, *flags,
        ]
        environment = os.environ | {"LD_PRELOAD": str(self._program.shim), "TORTURE_CONTROL": str(self._control_file)}
        with self.log.open("ab") as log:
            if self._program.previous:
                log.write(f"starting {program}\n".encode())
                log.flush()
            # A session of its own keeps the terminal's Ctrl-C away from the node.
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, start_new_session=True
            )

    def _build(self) -> tuple[str, list[str]]:
        """Returns the program to start, and its flags."""
        program = self._program
        path = program.previous if program.previous and self.runs_previous else program.path
        version = ["--initial-version", str(PREVIOUS_VERSION)] if program.previous else []
        planner = ["--eager-planner"] if program.eager_planner else []
        return path, [*version, *planner, *(["--stress"] if program.stress else [])]

    def exit_status(self) -> int | None:
        """Returns the status if the process has ended and `kill` has not been called since."""
        process = self._process
        return process.poll() if process else None

    def signal(self, number: signal.Signals) -> None:
        if process := self._process:
            process.send_signal(number)

    def kill(self) -> None:
        if process := self._process:
            process.kill()
            process.wait()
        self._process = None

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

    def request(self, method: str, path: str, body: str | None = None, timeout: float = 7) -> tuple[int, str]:
        """Returns the HTTP status and body, or 0 and the reason if there was no response."""
        try:
            with closing(http.client.HTTPConnection(self.address, HTTP, timeout=timeout)) as connection:
                connection.request(method, path, body)
                response = connection.getresponse()
                return response.status, response.read().decode(errors="replace").strip()
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)

    def get_json(self, path: str, timeout: float = 7) -> Any:
        status, body = self.request("GET", path, timeout=timeout)
        return json.loads(body) if status == 200 else None

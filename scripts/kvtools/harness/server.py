"""What Kvorum's nodes and the servers that they are compared with have in common."""

import os
import subprocess
from abc import ABC, abstractmethod
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from kvtools.harness.processes import kill
from kvtools.harness.resp import TIMEOUT, Connection, Error, Word
from kvtools.harness.wait import until


class Server(ABC):
    """A process that serves RESP, and keeps its address, data and log across restarts."""

    # Whether the process gets its own session, which keeps the terminal's Ctrl-C away from it.
    is_detached = False

    def __init__(self, directory: Path, name: str, host: str, port: int) -> None:
        self.name, self.host, self.port = name, host, port
        self.resp = f"{host}:{port}"
        self.data, self.log = directory / name, directory / f"{name}.log"
        # Additional flags and environment variables for every start.
        self.flags: list[str] = []
        self.environment: dict[str, str] = {}
        # A program that runs the server, such as a profiler, with its flags.
        self.wrapper: list[str] = []
        self._process: subprocess.Popen[bytes] | None = None
        self._log_offset = 0

    @abstractmethod
    def command(self) -> list[str]: ...

    @abstractmethod
    def is_ready(self) -> bool: ...

    def launch(self, *flags: str) -> None:
        """Starts the process without waiting for it."""
        with self.log.open("ab") as log:
            self._log_offset = log.tell()
            self._process = subprocess.Popen(
                [*self.wrapper, *self.command(), *self.flags, *flags], stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                env=os.environ | self.environment, start_new_session=self.is_detached,
            )

    def wait_ready(self, seconds: float = 60) -> None:
        until(f"{self.name} is ready", seconds, lambda: not self.is_running() or self.is_ready(), every=0.01)
        assert self.is_running(), f"{self.name} exited: {self.output()[-3000:]}"

    def start(self, *flags: str, seconds: float = 60) -> Self:
        self.launch(*flags)
        self.wait_ready(seconds)
        return self

    def output(self) -> str:
        """Returns what the process has logged since its last start."""
        return self.log.read_bytes()[self._log_offset :].decode(errors="replace")

    @property
    def process(self) -> subprocess.Popen[bytes]:
        assert self._process, f"{self.name} is not started"
        return self._process

    def exit_status(self) -> int | None:
        """Returns the status if the process has ended and `kill` has not been called since."""
        process = self._process
        return process.poll() if process else None

    def is_running(self) -> bool:
        return self._process is not None and self.exit_status() is None

    def signal(self, number: int) -> None:
        if process := self._process:
            process.send_signal(number)

    def stop(self, seconds: float = 60) -> int:
        """Shuts the server down cleanly, and returns its exit status."""
        self.process.terminate()
        return self.process.wait(seconds)

    def kill(self) -> None:
        if process := self._process:
            kill(process)
        self._process = None

    def connect(self, timeout: float = TIMEOUT) -> Connection:
        return Connection(self.host, self.port, timeout)

    def call(self, *words: Word) -> Any:
        """Returns the reply to a command that must succeed."""
        with self.connect(timeout=120) as connection:
            return connection.call(*words)

    def attempt(self, *words: Word, timeout: float = TIMEOUT) -> Any:
        """Returns the reply to a command. If the connection fails, an `Error` says whether it may have been executed."""
        failure = "TRYAGAIN the node cannot be reached"
        with suppress(OSError), self.connect(timeout) as connection:
            failure = "UNKNOWN the connection failed"
            return connection.pipeline(words)[0]
        return Error(failure)

"""Runs a temporary Kvorum node, for tests."""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from importlib.metadata import files
from pathlib import Path

__all__ = ["Server", "program", "temporary_server"]

_FLAGS = ["--resp", "127.0.0.1:0", "--http", "off", "--memory", "256MiB", "--durability", "buffered", "--log", "warn"]


@dataclass(frozen=True)
class Server:
    """The address at which a node serves the Redis protocol."""

    host: str
    port: int

    @property
    def url(self) -> str:
        return f"redis://{self.host}:{self.port}"


def program() -> Path:
    """Returns the path of the installed program, whether or not its directory is in PATH."""
    for file in files("kvorum") or []:
        if file.name == "kvorum":
            return Path(str(file.locate())).resolve()
    raise FileNotFoundError("the package kvorum is installed without its program")


@contextmanager
def temporary_server(*flags: str) -> Iterator[Server]:
    """Runs an empty node on a free port, and deletes its data afterwards. `flags` override its settings."""
    # These variables could make the node join a real cluster, or write to its backups.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("KVORUM_")}

    with tempfile.TemporaryDirectory(prefix="kvorum-") as data:
        command = [str(program()), "--data", data, *_FLAGS, *flags, "--log-format", "text"]
        with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield _read_address(process.stdout or [])
            finally:
                process.kill()


def _read_address(lines: Iterable[str]) -> Server:
    for line in lines:
        if line.startswith("resp "):
            host, _, port = line.split()[1].rpartition(":")
            return Server(host, int(port))
    raise RuntimeError("Kvorum did not start; its standard error has the reason")

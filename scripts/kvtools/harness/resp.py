"""A minimal client for RESP2 and RESP3."""

import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from kvtools.harness.cluster_net import RESP

Command = Sequence[str | int]

# Longer than the 5 s for which a node retries, so that its own verdict is usually seen.
TIMEOUT = 7.0
NOT_EXECUTED = {"TRYAGAIN", "UNAVAILABLE", "CLUSTERDOWN", "NOREPLICAS", "BUSY", "LOADING", "MASTERDOWN", "READONLY"}


@dataclass(frozen=True)
class Error:
    text: str

    @property
    def code(self) -> str:
        return self.text.partition(" ")[0]

    @property
    def not_executed(self) -> bool:
        # The errors that caused an EXECABORT are judged separately.
        return self.code in NOT_EXECUTED or self.code == "EXECABORT"

    @property
    def expected(self) -> bool:
        return self.not_executed or self.code == "UNKNOWN"


@dataclass(frozen=True)
class Push:
    items: list[Any]


def errors_in(reply: Any) -> list[Error]:
    if isinstance(reply, list):
        return [error for item in reply for error in errors_in(item)]
    return [reply] if isinstance(reply, Error) else []


class Connection:
    """All methods raise OSError if the connection breaks or times out."""

    def __init__(self, address: str, port: int = RESP) -> None:
        self.socket = socket.create_connection((address, port), timeout=TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self.socket.makefile("rb")

    def close(self) -> None:
        self._input.close()
        self.socket.close()

    def send(self, *commands: Command) -> None:
        parts = []
        for command in commands:
            parts.append(f"*{len(command)}\r\n")
            parts += [f"${len(str(word))}\r\n{word}\r\n" for word in command]
        self.socket.sendall("".join(parts).encode("latin-1"))

    def pipeline(self, *commands: Command) -> list[Any]:
        self.send(*commands)
        return [self.read() for _ in commands]

    def read(self) -> Any:
        line = self._input.readline().decode("latin-1")
        if not line.endswith("\r\n"):
            raise ConnectionResetError("the connection was closed")
        kind, text = line[0], line[1:-2]
        if kind == "_" or (kind in "$*" and text == "-1"):
            return None
        match kind:
            case "+":
                return text
            case "-":
                return Error(text)
            case ":":
                return int(text)
            case "$":
                return self._read_bulk(int(text))
            case "*" | "%" | ">":
                items = [self.read() for _ in range(int(text) * (2 if kind == "%" else 1))]
                return Push(items) if kind == ">" else items
        raise ValueError(f"malformed reply: {line!r}")

    def _read_bulk(self, length: int) -> str:
        data = self._input.read(length + 2)
        if len(data) < length + 2:
            raise ConnectionResetError("the connection was closed within a reply")
        return data[:-2].decode("latin-1")

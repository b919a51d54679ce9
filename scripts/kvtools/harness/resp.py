"""A client for RESP2 and RESP3."""

import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Self

# The characters of a `str` stand for single bytes, in both directions.
Word = bytes | str | int | float
Command = Sequence[Word]

# Longer than the 5 s for which a node retries, so that its own verdict is usually seen.
TIMEOUT = 7.0
PONG = b"+PONG\r\n"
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


def encode(*commands: Command) -> bytes:
    parts = []
    for command in commands:
        parts.append(b"*%d\r\n" % len(command))
        for word in command:
            data = word if isinstance(word, bytes) else str(word).encode("latin-1")
            parts.append(b"$%d\r\n%b\r\n" % (len(data), data))
    return b"".join(parts)


class Connection:
    """All methods raise OSError if the connection breaks or times out. With `binary`, strings are returned as bytes."""

    def __init__(self, host: str, port: int, timeout: float = TIMEOUT, binary: bool = False) -> None:
        self.socket = socket.create_connection((host, port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self._binary = binary

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, *commands: Command) -> None:
        self.socket.sendall(encode(*commands))

    def pipeline(self, *commands: Command) -> list[Any]:
        self.send(*commands)
        return [self.read() for _ in commands]

    def call(self, *words: Word) -> Any:
        """Returns the reply to a command that must succeed."""
        [reply] = self.pipeline(words)
        assert not errors_in(reply), f"{str(words)[:200]} returned {reply}"
        return reply

    def exchange(self, request: bytes) -> bytes:
        """Returns the raw replies to encoded commands, for measurements that parsing in Python would distort."""
        self.socket.sendall(request + b"*1\r\n$4\r\nPING\r\n")
        replies = bytearray()
        while not replies.endswith(PONG):
            if not (chunk := self.socket.recv(1 << 20)):
                raise ConnectionResetError("the connection was closed")
            replies += chunk
        return bytes(replies[: -len(PONG)])

    def read(self) -> Any:
        line = self.input.readline().decode("latin-1")
        if not line.endswith("\r\n"):
            raise ConnectionResetError("the connection was closed")
        kind, text = line[0], line[1:-2]
        if kind == "_" or (kind in "$*" and text == "-1"):
            return None
        match kind:
            case "+":
                return text.encode("latin-1") if self._binary else text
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

    def _read_bulk(self, length: int) -> bytes | str:
        data = self.input.read(length + 2)
        if len(data) < length + 2:
            raise ConnectionResetError("the connection was closed within a reply")
        return data[:-2] if self._binary else data[:-2].decode("latin-1")

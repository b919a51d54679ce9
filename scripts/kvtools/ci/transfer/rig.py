"""The servers of a test, a client for them, and a comparison that does not use the code under test."""

import hashlib
import os
import socket
import subprocess
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvtools.harness.cluster_net import until
from kvtools.harness.local_nodes import Node, free_ports, program
from kvtools.harness.peers import encode

Word = bytes | str | int | float
DATABASES = (0, 3)


class Refused(Exception):
    """An error reply."""


class Client:
    def __init__(self, address: str) -> None:
        self.address = address
        self.socket = socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2])), timeout=180)
        self.input = self.socket.makefile("rb")

    def read(self) -> Any:
        line = self.input.readline()
        kind, text = line[:1], line[1:-2]
        if not line:
            raise ConnectionError(f"{self.address} closed the connection")
        if kind in b"+-":
            return text if kind == b"+" else Refused(text.decode())
        if kind == b":":
            return int(text)
        if int(text) < 0:
            return None
        return self.input.read(int(text) + 2)[:-2] if kind == b"$" else [self.read() for _ in range(int(text))]

    def pipeline(self, commands: Iterable[Sequence[Word]]) -> list[Any]:
        encoded = [encode(tuple(word if isinstance(word, bytes) else str(word) for word in words)) for words in commands]
        self.socket.sendall(b"".join(encoded))
        replies = [self.read() for _ in encoded]
        for index, command in enumerate(encoded):
            # On a busy machine a leader can change. These replies mean that the command was not executed.
            while isinstance(replies[index], Refused) and str(replies[index]).startswith(("TRYAGAIN", "UNAVAILABLE")):
                self.socket.sendall(command)
                replies[index] = self.read()
            if isinstance(replies[index], Refused):
                raise Refused(f"{command[:100]!r}: {replies[index]}")
        return replies

    def __call__(self, *words: Word) -> Any:
        return self.pipeline([words])[0]

    def now_ms(self) -> int:
        seconds, micros = self("TIME")
        return int(seconds) * 1000 + int(micros) // 1000


def pairs(items: list[Any]) -> dict[Any, Any]:
    return dict(zip(items[::2], items[1::2]))


def normalized(client: Client, key: bytes, kind: bytes, value: Any) -> Any:
    if key.startswith(b"hll"):
        return client("PFCOUNT", key, "no such key")
    if key.startswith(b"timed"):
        fields = sorted(value[::2])
        return sorted(pairs(value).items()), client("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
    if kind == b"stream":
        info = pairs(value)
        groups = [(group[b"name"], group[b"last-delivered-id"], group[b"pending"]) for group in map(pairs, info[b"groups"])]
        return [info[name] for name in (b"entries", b"last-generated-id", b"entries-added", b"max-deleted-entry-id")], groups
    if kind == b"zset":
        return [(member, float(score)) for member, score in pairs(value).items()]
    return sorted(pairs(value).items()) if kind == b"hash" else sorted(value) if kind == b"set" else value


def read_command(key: bytes, kind: bytes) -> Sequence[Word]:
    commands: dict[bytes, Sequence[Word]] = {
        b"string": ("GET", key),
        b"list": ("LRANGE", key, 0, -1),
        b"set": ("SMEMBERS", key),
        b"hash": ("HGETALL", key),
        b"zset": ("ZRANGE", key, 0, -1, "WITHSCORES"),
        b"stream": ("XINFO", "STREAM", key, "FULL", "COUNT", 0),
    }
    return commands[kind]


def contents(server: Client) -> dict[Any, Any]:
    """Returns the function libraries, and the type, expiry time and a hash of the value of each key."""
    client = Client(server.address)
    found: dict[Any, Any] = {"libraries": sorted(pairs(row)[b"library_code"] for row in client("FUNCTION", "LIST", "WITHCODE"))}
    for database in DATABASES:
        client("SELECT", database)
        keys = client("KEYS", "*")
        kinds, times = (client.pipeline((name, key) for key in keys) for name in ("TYPE", "PEXPIRETIME"))
        for key, kind, time, value in zip(keys, kinds, times, client.pipeline(map(read_command, keys, kinds))):
            text = repr(normalized(client, key, kind, value))
            found[database, key] = kind, time, text[-150:], hashlib.sha256(text.encode()).hexdigest()
    return found


def assert_contents(server: Client, expected: dict[Any, Any]) -> None:
    found = contents(server)
    different = [(key, expected.get(key), found.get(key)) for key in expected | found if expected.get(key) != found.get(key)]
    assert not different, f"{len(different)} keys differ (key, expected, found): {different[:3]}"


@dataclass
class Rig:
    peer: str
    peer_program: str
    nodes: list[Node]
    directory: Path
    is_full: bool
    cleanup: ExitStack

    def target(self) -> Client:
        return Client(self.nodes[0].resp)

    def clear(self) -> None:
        self.target().pipeline([*(words for database in DATABASES for words in (["SELECT", str(database)], ["FLUSHDB"])), ["FUNCTION", "FLUSH"]])

    def spawn(self, words: list[str], log: str) -> subprocess.Popen[bytes]:
        with open(self.directory / log, "wb") as output:
            process = subprocess.Popen(words, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        self.cleanup.callback(kill, process)
        return process

    def redis(self, *flags: str) -> Client:
        """Starts the peer, with its files in the test's directory."""
        port = free_ports(1)[0]
        options = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"]
        process, log = self.spawn([self.peer_program, *options, *flags], f"{port}.out"), self.directory / f"{port}.out"
        until("the peer is ready", 180, lambda: process.poll() is not None or b"Ready to accept" in log.read_bytes())
        assert process.poll() is None, log.read_text()[-2000:]
        return Client(f"127.0.0.1:{port}")

    def start(self, *words: str) -> subprocess.Popen[bytes]:
        """Starts a subcommand, whose output `log` returns."""
        return self.spawn([os.path.abspath(program()), *words, "--resp", self.nodes[0].resp], "background.log")

    def log(self) -> str:
        return "".join(path.read_text() for path in self.directory.glob("background.log"))

    def run(self, *words: str, status: int | None = 0, server: str = "") -> str:
        with tempfile.NamedTemporaryFile("r", dir=self.directory) as output:
            code = self.spawn([os.path.abspath(program()), *words, "--resp", server or self.nodes[0].resp], output.name).wait(1800)
            text = output.read()
        assert status in (None, code), f"kvorum {' '.join(words)} exited with {code}: {text}"
        return text


def kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()

"""The servers of a test, a client for them, and a comparison that does not use the code under test."""

import hashlib
import subprocess
import tempfile
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvtools.harness.node import Node
from kvtools.harness.peer import Peer
from kvtools.harness.processes import kill
from kvtools.harness.resp import Command, Connection, Error, Word

DATABASES = (0, 3)
# The entries of a stream that one reply describes. All of a very long stream would exceed the limit on a reply.
STREAM_PAGE = 10_000


class Client:
    """A connection whose commands must succeed."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._connection = Connection("127.0.0.1", int(address.rpartition(":")[2]), timeout=180, binary=True)

    def pipeline(self, commands: Iterable[Command]) -> list[Any]:
        commands = list(commands)
        return list(map(self._accepted, commands, self._connection.pipeline(*commands)))

    def _accepted(self, command: Command, reply: Any) -> Any:
        # On a busy machine a leader can change. These replies mean that the command was not executed.
        while isinstance(reply, Error) and reply.code in ("TRYAGAIN", "UNAVAILABLE"):
            [reply] = self._connection.pipeline(command)
        assert not isinstance(reply, Error), f"{str(command)[:100]}: {reply.text}"
        return reply

    def __call__(self, *words: Word) -> Any:
        return self.pipeline([words])[0]

    def refusal(self, *words: Word) -> str:
        """Returns the error of a command that must fail."""
        [reply] = self._connection.pipeline(words)
        assert isinstance(reply, Error), f"{words} was accepted: {reply}"
        return reply.text

    def now_ms(self) -> int:
        seconds, micros = self("TIME")
        return int(seconds) * 1000 + int(micros) // 1000


def pairs(items: list[Any]) -> dict[Any, Any]:
    return dict(zip(items[::2], items[1::2]))


def all_pending(client: Client, key: bytes, group: bytes) -> list[Any]:
    """Returns the id, consumer and delivery count of each pending entry of a consumer group."""
    found: list[Any] = []
    start = b"-"
    while page := client("XPENDING", key, group, start, "+", STREAM_PAGE):
        found += [(entry_id, consumer, deliveries) for entry_id, consumer, _, deliveries in page]
        start = b"(" + page[-1][0]
    return found


def normalized(client: Client, key: bytes, kind: bytes, value: Any) -> Any:
    if key.startswith(b"hll"):
        return client("PFCOUNT", key, "no such key")
    if key.startswith(b"timed"):
        fields = sorted(value[::2])
        return sorted(pairs(value).items()), client("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
    if kind == b"stream":
        info = pairs(value)
        groups = [(group[b"name"], group[b"last-delivered-id"], group[b"pending"]) for group in map(pairs, info[b"groups"])]
        described = [info[name] for name in (b"entries", b"last-generated-id", b"entries-added", b"max-deleted-entry-id")]
        if info[b"entries-added"] <= STREAM_PAGE:
            return described, groups
        return described, groups, client("XRANGE", key, "-", "+"), [all_pending(client, key, name) for name, _, _ in groups]
    if kind == b"zset":
        return [(member, float(score)) for member, score in pairs(value).items()]
    return sorted(pairs(value).items()) if kind == b"hash" else sorted(value) if kind == b"set" else value


def read_command(key: bytes, kind: bytes) -> Command:
    commands: dict[bytes, Command] = {
        b"string": ("GET", key),
        b"list": ("LRANGE", key, 0, -1),
        b"set": ("SMEMBERS", key),
        b"hash": ("HGETALL", key),
        b"zset": ("ZRANGE", key, 0, -1, "WITHSCORES"),
        b"stream": ("XINFO", "STREAM", key, "FULL", "COUNT", STREAM_PAGE),
    }
    return commands[kind]


def contents(server: Client, databases: Iterable[int] = DATABASES) -> dict[Any, Any]:
    """Returns the function libraries, and the type, expiry time and a hash of the value of each key."""
    client = Client(server.address)
    found: dict[Any, Any] = {"libraries": sorted(pairs(row)[b"library_code"] for row in client("FUNCTION", "LIST", "WITHCODE"))}
    for database in databases:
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
        peer = Peer(self.peer_program, Path(tempfile.mkdtemp(dir=self.directory)), self.peer)
        peer.flags = ["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"]
        peer.data = self.directory
        self.cleanup.callback(peer.kill)
        return Client(peer.start(*flags, seconds=180).resp)

    def start(self, *words: str) -> subprocess.Popen[bytes]:
        """Starts a subcommand, whose output `log` returns."""
        return self.spawn([self.nodes[0].program, *words, "--resp", self.nodes[0].resp], "background.log")

    def log(self) -> str:
        return "".join(path.read_text() for path in self.directory.glob("background.log"))

    def run(self, *words: str, status: int | None = 0, server: str = "") -> str:
        with tempfile.NamedTemporaryFile("r", dir=self.directory) as output:
            code = self.spawn([self.nodes[0].program, *words, "--resp", server or self.nodes[0].resp], output.name).wait(1800)
            text = output.read()
        assert status in (None, code), f"kvorum {' '.join(words)} exited with {code}: {text}"
        return text

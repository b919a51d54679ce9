"""Keeps Kvorum and Redis in step, marks moments, and compares Kvorum's past with the copies in Redis."""

import itertools
import subprocess
from dataclasses import dataclass
from typing import Any

from kvtools.ci.history.commands import KEYS, Writes, all_reads, comparable
from kvtools.harness.node import Node
from kvtools.harness.resp import Command, Connection, Error, Word, errors_in
from kvtools.harness.wait import until

# The databases of Redis. Each mark has one above these.
SCRATCH, PRESENT = 0, 1
REPLY_SECONDS = 120
COPY = """
local from, to, pattern = ARGV[1], ARGV[2], ARGV[3] .. '*'
redis.call('SELECT', to)
for _, key in ipairs(redis.call('KEYS', pattern)) do redis.call('DEL', key) end
redis.call('SELECT', from)
for _, key in ipairs(redis.call('KEYS', pattern)) do redis.call('COPY', key, key, 'DB', to) end"""
READS = all_reads()


@dataclass
class Mark:
    name: str
    cursor: str
    time_ms: int
    # The database with the copy. Its keys go on expiring, as do those that a rewind restores.
    database: int
    # The replies of Redis to READS at that moment.
    replies: list[Any]


def send(connection: Connection, *commands: Command) -> list[Any]:
    """Sends a transaction, or commands that can be repeated, and repeats them while a group has no leader."""
    def attempt() -> list[Any]:
        replies = connection.pipeline(*commands)
        errors = errors_in(replies)
        assert all(error.code != "UNKNOWN" for error in errors), f"the outcome of {str(commands)[:200]} is unknown"
        return [] if any(error.code in ("TRYAGAIN", "UNAVAILABLE") for error in errors) else replies

    return until("the commands are accepted", REPLY_SECONDS, attempt)


def call(connection: Connection, *words: Word) -> Any:
    reply = send(connection, words)[0]
    assert not isinstance(reply, Error), f"{str(words)[:200]}: {reply.text}"
    return reply


def now_ms(connection: Connection) -> int:
    seconds, micros = call(connection, "TIME")
    return int(seconds) * 1000 + int(micros) // 1000


def read_all(connection: Connection) -> list[Any]:
    """Returns the comparable replies to READS. A scan is followed to its end."""
    replies = send(connection, *READS)
    for index, command in enumerate(READS):
        if str(command[0]).endswith("SCAN") and isinstance(replies[index], list):
            (cursor, items), at = replies[index], list(command).index(0 if command[0] == "SCAN" else "0")
            while cursor != "0":
                cursor, more = call(connection, *command[:at], cursor, *command[at + 1 :])
                items += more
            replies[index] = items
    return list(map(comparable, READS, replies))


def assert_equal(subject: str, found: list[Any], expected: list[Any]) -> None:
    different = [f"{str(read)[:80]} returned {str(ours)[:200]} instead of {str(theirs)[:200]}" for read, ours, theirs in zip(READS, found, expected) if ours != theirs]
    assert not different, "\n  ".join([f"{subject}: {len(different)} of {len(READS)} replies differ from those of Redis", *different[:4]])


class Rig:
    def __init__(self, nodes: list[Node], redis: Connection, seed: int, mutation: str | None) -> None:
        self.nodes, self.redis, self.mutation = nodes, redis, mutation
        self.writes = Writes(seed)
        self.random = self.writes.random
        self.marks: list[Mark] = []
        self.turns = itertools.count()
        self.comparisons = 0
        call(redis, "FLUSHALL")

    def node(self) -> Node:
        """Returns the nodes in turn."""
        return self.nodes[next(self.turns) % len(self.nodes)]

    def connect(self) -> Connection:
        return self.node().connect(REPLY_SECONDS)

    def run(self, *words: str) -> bytes:
        node = self.node()
        result = subprocess.run([node.program, *words, "--resp", node.resp], stdin=subprocess.DEVNULL, capture_output=True, timeout=600)
        assert result.returncode == 0, f"kvorum {' '.join(words)} exited with {result.returncode}: {result.stderr.decode()}{result.stdout[-500:]!r}"
        return result.stdout

    def apply(self, requests: list[list[Command]]) -> None:
        call(self.redis, "SELECT", PRESENT)
        with self.connect() as connection:
            for request in requests:
                ours, theirs = (len(errors_in(send(server, *request))) for server in (connection, self.redis))
                assert ours == theirs, f"{str(request)[:500]} caused {ours} errors instead of {theirs}"

    def flush(self, command: str) -> None:
        with self.connect() as connection:
            call(connection, command)
        # The other databases of Redis hold the marks.
        send(self.redis, ["SELECT", PRESENT], ["FLUSHDB"])

    def write(self, count: int) -> None:
        """Sends random requests, of which the first ones create large collections."""
        self.apply([*self.writes.large(), *(self.writes.request() for _ in range(count))])

    def copy(self, source: int, target: int, prefix: str = "") -> None:
        call(self.redis, "EVAL", COPY, 0, source, target, prefix)

    def read_redis(self, database: int) -> list[Any]:
        def have_fields_expired() -> bool:
            # Redis counts expired fields until it has removed them.
            return all(call(self.redis, "HLEN", key) * 2 == len(call(self.redis, "HGETALL", key)) for key in KEYS if key[0] == "t")

        call(self.redis, "SELECT", database)
        until("Redis has removed expired fields", 10, have_fields_expired, every=0.01)
        return read_all(self.redis)

    def mark(self, name: str) -> Mark:
        database = PRESENT + 1 + len(self.marks)
        self.copy(PRESENT, database)
        replies = self.read_redis(database)
        if self.mutation == "late-mark":
            self.apply([[["APPEND", "s0", "!"]]])
        with self.connect() as connection:
            cursor, time_ms = call(connection, "CHANGES", "$")[0], now_ms(connection)
            until("the millisecond of the mark has passed", 10, lambda: now_ms(connection) > time_ms, every=0.001)
        self.marks.append(Mark(name, cursor, time_ms, database, replies))
        return self.marks[-1]

    def mark_before_expiry(self) -> Mark:
        """Marks a moment shortly before some keys and fields expire, and waits until they have."""
        for lifetime_ms in (400 * 2**attempt for attempt in range(8)):
            deadline = now_ms(self.redis) + lifetime_ms
            self.apply([self.writes.expiring(deadline)])
            mark = self.mark("before expiry")
            until("the keys have expired", 60, lambda: now_ms(self.redis) > deadline)
            if mark.time_ms < deadline:
                return mark
            # The machine was too slow, so the two servers may have seen different sides of the deadline.
            self.marks.pop()
        raise AssertionError("no mark was complete before its keys expired")

    def compare(self, subject: str, found: list[Any], expected: list[Any]) -> None:
        assert_equal(subject, found, expected)
        self.comparisons += 1

    def check_present(self, subject: str) -> None:
        with self.connect() as connection:
            self.compare(subject, read_all(connection), self.read_redis(PRESENT))

    def check_past(self, mark: Mark, by_time: bool) -> None:
        with self.connect() as connection:
            words: Command = ["ASOF", mark.time_ms] if by_time else ["ASOF", "CURSOR", mark.cursor]
            call(connection, *words)
            self.compare(f"{words} ({mark.name})", read_all(connection), mark.replies)
            reads: list[Command] = [[name, key] for key in KEYS for name in ("DUMP", "PEXPIRETIME")]
            replies = send(connection, ["MULTI"], *reads, ["EXEC"])[-1]
        assert isinstance(replies, list) and not errors_in(replies), f"DUMP in a transaction ({mark.name}): {errors_in([replies])}"
        send(self.redis, ["SELECT", SCRATCH], ["FLUSHDB"])
        for key, payload, expiry in zip(KEYS, replies[::2], replies[1::2]):
            if payload is not None:
                call(self.redis, "RESTORE", key, max(expiry, 0), payload, "ABSTTL")
        self.compare_scratch(f"DUMP after {words}", mark)

    def check_export(self, mark: Mark) -> None:
        commands = self.run("export", "-", "--format", "resp", "--from", "0", "--at", self.argument(mark))
        send(self.redis, ["SELECT", SCRATCH], ["FLUSHDB"])
        self.redis.socket.sendall(commands)
        self.redis.send(["ECHO", "the end"])
        errors = errors_in(list(iter(self.redis.read, "the end")))
        assert not errors, f"Redis has refused the export ({mark.name}): {errors[:3]}"
        self.compare_scratch("export --at", mark)

    def compare_scratch(self, subject: str, mark: Mark) -> None:
        self.compare(f"{subject} ({mark.name})", self.read_redis(SCRATCH), self.read_redis(mark.database))

    def argument(self, mark: Mark) -> str:
        return self.random.choice([mark.cursor, str(mark.time_ms)])

    def check_rewind(self, mark: Mark, prefix: str = "") -> None:
        """Rewinds both servers, and checks that a second rewind finds nothing to do."""
        words = ["rewind", "0", "--expire", "--to", self.argument(mark), *(["--prefix", prefix] if prefix else [])]
        self.run(*words, *([] if self.mutation == "dry-rewind" else ["--yes"]))
        if self.mutation == "extra-write":
            with self.connect() as connection:
                call(connection, "HSET", "h0", "extra", 1)
        self.copy(mark.database, PRESENT, prefix)
        self.check_present(f"{' '.join(words)} ({mark.name})")
        again = self.run(*words).decode()
        assert again.startswith("would restore 0 keys and delete 0"), f"after {words} ({mark.name}), a dry run printed: {again}"

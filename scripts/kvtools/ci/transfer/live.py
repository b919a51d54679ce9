"""Tests of live migration."""

import contextlib
import random
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from kvtools.ci.transfer.data import fill
from kvtools.ci.transfer.rig import Client, Rig, assert_contents, contents
from kvtools.harness.processes import kill
from kvtools.harness.wait import until

CLIENTS = 50


@contextlib.contextmanager
def traffic(source: Client, has_field_expiry: bool) -> Iterator[None]:
    """Runs clients that count, renew sessions of two seconds, rename across shards and consume a stream."""
    stop, clients = threading.Event(), [Client(source.address) for _ in range(CLIENTS)]

    def run() -> None:
        while not stop.wait(0.3):
            for number, client in enumerate(clients):
                other = random.randrange(200)
                commands = f"""INCR count:{other};HINCRBY session:{number} visits 1;PEXPIRE session:{number} 2000;MULTI;APPEND new:{number} x;
                    RENAME new:{number} old:{other};EXEC;SADD pool {other} {number};SPOP pool;PFADD hll {other};SET brief:{other} 1 PX 50"""
                if number == 0:
                    commands += ";XADD jobs MAXLEN ~ 500 * n 1;XREADGROUP GROUP g c STREAMS jobs >;COPY pool pool DB 3 REPLACE;SELECT 3;INCR n;SELECT 0"
                    commands += ";HINCRBY timed n 1;HPEXPIRE timed 2000 FIELDS 1 n" * has_field_expiry
                client.pipeline(command.split() for command in commands.split(";"))

    source("XGROUP", "CREATE", "jobs", "g", 0, "MKSTREAM")
    with ThreadPoolExecutor() as pool:
        running = pool.submit(run)
        try:
            yield
        finally:
            stop.set()
            running.result()
    source.pipeline([*(("EXPIRE", f"session:{number}", 9000) for number in range(CLIENTS)), *(("DEL", f"brief:{number}") for number in range(200))])
    if has_field_expiry:
        source("HPERSIST", "timed", "FIELDS", 1, "n")


def await_target(rig: Rig, source: Client, process: subprocess.Popen[bytes]) -> None:
    mark, target = b"%d" % source("INCR", "mark"), rig.target()
    until("the target has caught up", 180, lambda: process.poll() is not None or "following" in rig.log() and target("GET", "mark") == mark)
    assert process.poll() is None, "the migration has stopped"


def migration(rig: Rig) -> None:
    source, target = rig.redis("--repl-backlog-size", "64kb", "--repl-diskless-sync", "no" if rig.peer == "redis-7" else "yes"), rig.target()
    fill(source, rig.peer)
    words = "migrate", f"redis://{source.address}"
    with traffic(source, rig.peer != "redis-7"):
        process = rig.start(*words)
        for _ in range(10 if rig.is_full else 2):
            await_target(rig, source, process)
            source("CLIENT", "KILL", "TYPE", "replica")
        # The backlog overflows, which forces a new copy. That must also remove a deleted key.
        kill(process)
        source.pipeline([("DEL", *source("KEYS", "list:*")), *[("SET", "filler", "x" * 20_000)] * 200])
        process = rig.start(*words)
        await_target(rig, source, process)
        assert "copied again" in rig.log()
        # The renewals of the sessions arrive after their expiry times, so this part fails unless expiry is held.
        source("CONFIG", "SET", "repl-backlog-size", "64mb")
        kill(process)
        expired = source.now_ms() + 2000
        until("the sessions are overdue", 60, lambda: target.now_ms() > expired)
        process = rig.start(*words)
        await_target(rig, source, process)
        assert "copied again" not in rig.log()
    expected = contents(source)
    print(rig.run("migrate", "--switch", "--pause", "120"), end="")
    assert_contents(target, expected)
    assert not any(b"expiry" in row for row in target("NAMESPACE", "LIST"))
    assert source.refusal("SET", "late", "lost").startswith("NOREPLICAS")
    source.pipeline([("CONFIG", "SET", "min-replicas-to-write", 0), ("SET", "late", "lost")])
    until("the late write is reported", 60, lambda: "1 late writes" in rig.log())
    with contextlib.suppress(ConnectionError):
        source("SHUTDOWN", "NOSAVE")
    assert process.wait(60) == 2 and target("GET", "late") is None
    assert b"lost" in (rig.directory / "kvorum-migrate/late-writes.resp").read_bytes()


def divergence(rig: Rig) -> None:
    """A source that has lost its data never empties the target, and a switch under load loses no acknowledged write."""
    source, target = rig.redis(), rig.target()
    words = "migrate", f"redis://{source.address}"
    process = rig.start(*words)
    await_target(rig, source, process)
    source.pipeline([("SET", "a", 1), ("COPY", "a", "a", "DB", 3), ("FLUSHALL",), ("SET", "mark", 10)])
    await_target(rig, source, process)
    source("SWAPDB", 0, 3)
    until("the databases are swapped", 60, lambda: not target("EXISTS", "mark"))
    # A new copy is possible at any time, not only after a failure.
    kill(process)
    assert "unfinished migration" in target.refusal("SET", "extra", 1)
    target.pipeline([("CLIENT", "IMPORT-SOURCE", "ON"), ("SET", "extra", 1)])
    await_target(rig, source, process := rig.start(*words, "--recopy"))
    assert not target("EXISTS", "extra")
    # This looks like a restart without data, which must not empty the target.
    source.pipeline([("DEBUG", "CHANGE-REPL-ID"), ("CLIENT", "KILL", "TYPE", "replica"), ("FLUSHDB",), ("SET", "mark", 20)])
    assert process.wait(60) == 1 and "new replication id" in rig.log() and target("EXISTS", "mark")
    assert "--recopy" in rig.run(*words, status=1) and target("EXISTS", "mark")
    await_target(rig, source, rig.start(*words, "--recopy"))
    rig.spawn(["redis-cli", "-u", words[1], "-r", "-1", "-i", "0.002", "INCR", "busy"], "busy.out")
    until("the client writes", 60, lambda: source("GET", "busy"))
    print(rig.run("migrate", "--switch", "--pause", "120"), end="")
    assert_contents(target, contents(source))


def emptied_target(rig: Rig) -> None:
    """Regression test: a resumed migration did not notice that a namespace without the position key was emptied."""
    source, target = rig.redis(), rig.target()
    source.pipeline([("SET", "a", 1), ("COPY", "a", "a", "DB", 3)])
    words = "migrate", f"redis://{source.address}"
    await_target(rig, source, process := rig.start(*words))
    kill(process)
    target.pipeline([("SELECT", 3), ("FLUSHDB",)])
    assert rig.start(*words).wait(60) == 1 and "namespace 3 of the target has lost keys" in rig.log()
    await_target(rig, source, rig.start(*words, "--recopy"))
    rig.run("migrate", "--switch", "--pause", "120")
    assert_contents(target, contents(source))

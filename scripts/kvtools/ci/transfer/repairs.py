"""Tests of what a migration cannot replay, and of what it must not do to its source."""

import subprocess

from kvtools.ci.transfer.live import await_target
from kvtools.ci.transfer.rig import Client, Rig, assert_contents, contents
from kvtools.ci.transfer.sources import info
from kvtools.harness.processes import kill
from kvtools.harness.wait import until


def repairs(rig: Rig) -> None:
    source, target = rig.redis(), rig.target()
    source.pipeline([("SET", "large", "x" * 300_000), ("SET", "missing", 1)])
    source.pipeline([("RPUSH", "list", 1), ("ZADD", "z", 5, "a"), ("SET", "lasting", 1)])
    await_target(rig, source, process := rig.start("migrate", f"redis://{source.address}"))
    target("CLIENT", "IMPORT-SOURCE", "ON")
    target.pipeline([("SETRANGE", "large", 200_000, "y"), ("DEL", "missing"), ("SET", "extra", 1), ("SET", "list", "text"), ("EXPIRE", "lasting", 9000)])
    commands = "RPUSH list 2;RENAME list renamed;MULTI;SET moved 1 PX 20;MOVE moved 3;SELECT 3;PERSIST moved;SELECT 0;EXEC;XADD s MAXLEN ~ 9 LIMIT 5 * a 1"
    if rig.peer == "redis-8":
        commands += ";ZUNIONSTORE counts 2 z z AGGREGATE COUNT;XADD once IDMP p i * f v"
    source.pipeline(command.split() for command in commands.split(";"))
    source("SADD", "many", *(number % 10 for number in range(1_100_000)))
    until("the keys of the refused commands are copied", 120, lambda: target("TYPE", "renamed") == b"list" and target("SCARD", "many") == 10)
    assert "and corrected 4" in rig.run("migrate", "--switch") and process.poll() is None
    assert_contents(target, contents(source))


def permissions(rig: Rig) -> None:
    source = rig.redis()
    source.pipeline([("SET", "a", 1), ("ACL", "SETUSER", "mover", "on", ">x", "~*", "+@all", "-client|pause")])
    words = "migrate", f"redis://mover:x@{source.address}"
    rule = rig.run(*words, status=1).split("\nrun ")[1].splitlines()[0]
    assert info(source, "sync_full") == 0
    source.pipeline([("ACL", "SETUSER", "mover", "-@all"), rule.split(), ("ACL", "SETUSER", "mover", "-memory")])
    rig.start(*words)
    rig.run("migrate", "--switch")
    assert_contents(rig.target(), contents(source))


def two_servers(rig: Rig) -> None:
    """One database of each of two servers moves into a namespace of its own."""
    target, sources = rig.target(), {"first": rig.redis(), "second": rig.redis("--notify-keyspace-events", "EA")}
    processes: list[subprocess.Popen[bytes]] = []
    for name, source in sources.items():
        target("NAMESPACE", "CREATE", name)
        source.pipeline([("SET", "other", 1), ("SELECT", 3), ("SET", "flushed", 1)])
        flags = ["--scan", "--no-pause"] if name == "second" else []
        processes.append(rig.start("migrate", f"redis://{source.address}/3", "--into", name, "--work-dir", name, *flags))
        target("SELECT", name)
        until("the key is copied", 120, lambda: target("EXISTS", "flushed"))
    for name, source in sources.items():
        source.pipeline([("FLUSHALL",), ("INCR", name), ("SELECT", 0), ("MSET", "other", 2, "moved", 2), ("MOVE", "moved", 3)])
        rig.run("migrate", "--switch", "--work-dir", name, "--close-all")
    for name in sources:
        assert sorted(target.pipeline([("SELECT", name), ("KEYS", "*")])[1]) == sorted([name.encode(), b"moved"])
    assert Client(target.address)("DBSIZE") == 0
    for name, process in zip(sources, processes):
        kill(process)
        rig.target()("NAMESPACE", "DROP", name)

"""Regression tests of sources that acknowledged writes after the switch."""

import json
import re
import subprocess

from kvtools.ci.transfer.live import await_target
from kvtools.ci.transfer.rig import Client, Rig
from kvtools.ci.transfer.sources import info
from kvtools.ci.transfer.topologies import crash, port_of, start_sentinel, with_replica
from kvtools.harness.network import free_ports
from kvtools.harness.processes import kill
from kvtools.harness.wait import until


def assert_closed(server: Client) -> None:
    # Without this, a source that is merely paused would accept the writes only after the pause.
    server("CLIENT", "UNPAUSE")
    assert server.refusal("INCR", "late").startswith("NOREPLICAS")
    assert "NOREPLICAS" in server.refusal("EVAL", "return redis.call('INCR', 'late')", 0)


def undo(server: Client, report: str) -> None:
    [commands] = re.findall(rf"{server.address} .* to undo that: (.*)", report)
    server.pipeline(command.split() for command in commands.split(";"))


def closed_replicas(rig: Rig) -> None:
    """The primary and all replicas refuse writes after the migration has ended, also when they are promoted."""
    source = rig.redis("--min-replicas-max-lag", "0", "--min-replicas-to-write", "2")
    replica = with_replica(rig, "direct.rdb", source)
    indirect = with_replica(rig, "indirect.rdb", replica)
    await_target(rig, source, process := rig.start("migrate", f"redis://{source.address}"))
    report = rig.run("migrate", "--switch")
    kill(process)

    for server in (indirect, replica, source):
        server("REPLICAOF", "NO", "ONE")
        assert_closed(server)
        undo(server, report)
        assert server("INCR", "late") == 1
    assert source("CONFIG", "GET", "min-replicas-to-write")[1] == b"2"


def closed_under_sentinel(rig: Rig) -> None:
    """The replica that the sentinels promote when the old primary stops refuses writes too."""
    primary = rig.redis()
    replica = with_replica(rig, "replica.rdb", primary)
    sentinels = [start_sentinel(rig, primary) for _ in range(2)]
    until("the sentinels know all servers", 60, lambda: all(each("SENTINEL", kind, "shop") for each in sentinels for kind in ("SENTINELS", "REPLICAS")))
    await_target(rig, primary, rig.start("migrate", "redis://shop", "--sentinels", sentinels[0].address))
    rig.run("migrate", "--switch", "--pause", "120")
    assert_closed(primary)

    until("the usual timeout is back", 60, lambda: all(b"3000" in each("SENTINEL", "MASTER", "shop") for each in sentinels))
    crash(primary)
    until("the replica is promoted", 120, lambda: sentinels[0]("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "shop")[1].decode() == port_of(replica))
    assert_closed(Client(replica.address))


def misleading_replica(rig: Rig) -> None:
    """The address that a replica announces leads to an unrelated server, which must stay as it is."""
    source, unrelated = rig.redis(), rig.redis()
    replica = with_replica(rig, "replica.rdb", source, "--replica-announce-port", port_of(unrelated))
    await_target(rig, source, rig.start("migrate", f"redis://{source.address}"))
    assert unrelated.address in rig.run("migrate", "--switch", status=1)
    assert source("INCR", "n") == 1

    replica("REPLICAOF", "NO", "ONE")
    until("the replica has left", 60, lambda: info(source, "connected_slaves") == 1)
    rig.run("migrate", "--switch")
    assert unrelated("INCR", "n") == 1


def closed_after_restart(rig: Rig) -> None:
    [port] = free_ports(1)
    (rig.directory / "source.conf").write_text(f"port {port}\nbind 127.0.0.1\nsave ''\nrepl-diskless-sync-delay 0\n")

    def start() -> tuple[subprocess.Popen[bytes], Client]:
        process = rig.spawn([rig.peer_program, "source.conf"], "source.log")
        until("the source runs", 60, lambda: "Ready to accept" in (rig.directory / "source.log").read_text())
        return process, Client(f"127.0.0.1:{port}")
    process, source = start()
    await_target(rig, source, rig.start("migrate", f"redis://{source.address}"))
    assert "until it restarts" not in rig.run("migrate", "--switch")
    kill(process)
    assert_closed(start()[1])


def without_config(rig: Rig) -> None:
    """The pause of a source that forbids CONFIG outlasts --pause and the migration."""
    source = rig.redis("--rename-command", "CONFIG", "")
    await_target(rig, source, process := rig.start("migrate", f"redis://{source.address}"))
    until("the migration has switched", 120, lambda: "switched after" in rig.run("migrate", "--switch", "--pause", "1", status=None))
    report = rig.run("migrate", "--switch")
    kill(process)

    end_ms = source.now_ms() + 1500
    writer = rig.spawn(["redis-cli", "-p", port_of(source), "INCR", "late"], "writer.out")
    until("the write has outlasted --pause", 60, lambda: source.now_ms() > end_ms and (info(source, "blocked_clients") or writer.poll() == 0))
    assert source("GET", "late") is None
    undo(source, report)
    assert writer.wait(60) == 0 and source("GET", "late") == b"1"


def shared_source(rig: Rig) -> None:
    """A server whose other databases have keys is neither closed nor left open without a flag."""
    source = rig.redis()
    source.pipeline([("SET", "key", 0), ("SELECT", 3), ("SET", "key", 3)])
    for database in ("0", "3"):
        rig.start("migrate", f"redis://{source.address}/{database}", "--work-dir", database)
    refusal = rig.run("migrate", "--switch", "--work-dir", "0", status=1)
    assert "database 3" in refusal and "--close-all" in refusal and "--leave-open" in refusal

    assert "accepts writes again" in rig.run("migrate", "--switch", "--work-dir", "0", "--leave-open")
    source.pipeline([("CLIENT", "UNPAUSE"), ("SET", "key", "later")])
    rig.run("migrate", "--switch", "--work-dir", "3", "--close-all")
    assert_closed(source)
    assert rig.target().pipeline([("SELECT", 3), ("GET", "key")])[1] == b"later"


def declined_after_closing(rig: Rig) -> None:
    """The switch meets a library that the target refuses only after it has closed the source."""
    source = rig.redis()
    for server, name in ((source, "theirs"), (rig.target(), "own")):
        server("FUNCTION", "LOAD", f"#!lua name={name}\nredis.register_function('f', function() return 1 end)")
    await_target(rig, source, rig.start("migrate", f"redis://{source.address}"))
    assert "obsolete library" in rig.run("migrate", "--switch", status=1)
    assert source("INCR", "n") == 1


def killed_after_closing(rig: Rig) -> None:
    """The state is that of a migration which was killed between closing the source and recording the switch."""
    source = rig.redis()
    words = "migrate", f"redis://{source.address}"
    await_target(rig, source, process := rig.start(*words))
    kill(process)
    path = rig.directory / "kvorum-migrate/state.json"
    refusal = {"Refusal": {"replicas_min": "0", "ignores_replicas": False}}
    closed = [{"address": source.address, "closure": refusal, "is_persistent": False}]
    path.write_text(json.dumps(json.loads(path.read_text()) | {"closed": closed}))
    source("CONFIG", "SET", "min-replicas-to-write", 1_000_000)

    rig.start(*words)
    until("the migration follows", 120, lambda: "following" in rig.log())
    assert source("INCR", "n") == 1


TESTS = [closed_replicas, closed_under_sentinel, misleading_replica, closed_after_restart, without_config, shared_source]
TESTS += [declined_after_closing, killed_after_closing]

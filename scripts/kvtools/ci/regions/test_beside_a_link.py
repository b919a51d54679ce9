"""Features that must keep working in a cluster that is linked as a whole."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any

import pytest

from kvtools.ci.regions.rig import bring_back, has_copied_again, kvorum, linked, lose, run_in, start
from kvtools.harness.cluster import Cluster, start_together
from kvtools.harness.network import free_ports
from kvtools.harness.regions import Site
from kvtools.harness.resp import Connection
from kvtools.harness.wait import until


def now(site: Site) -> float:
    seconds, microseconds = site.call("TIME")
    return int(seconds) + int(microseconds) / 1e6


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.slow
def test_restore_to_a_moment(cluster: Cluster, count: int) -> None:
    """Regression test: the short history of the namespace that holds the link limited how far a backup could go back."""
    source, standby = linked(cluster, count, True)
    source.call("SET", "a", "early")
    assert source.call("STANDBY", "WAIT", 120_000) == 1
    moment = int(now(standby)) + 1
    until("the moment has passed", 30, lambda: now(source) > moment + 1)
    source.call("SET", "a", "late")
    assert source.call("STANDBY", "WAIT", 120_000) == 1
    until("the history of the link begins later", 90, lambda: now(source) > moment + 40)

    for name, site in (("source", source), ("standby", standby)):
        kvorum(site, "backup", backup := str(cluster.directory / name))
        node = cluster.add(standalone=True)
        time = datetime.fromtimestamp(moment, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        subprocess.run([cluster.program, "restore", backup, "--data", node.data, "--restore-to", time], check=True, timeout=120)
        restored = Site([node.start()], is_whole=True)
        assert restored.call("GET", "a") == "early"

    # The position of the restored standby is after the change that has been undone.
    source.act("REMOVE")
    source.act("ADD", restored.url)
    until("the restored standby has copied its source", 60, lambda: has_copied_again(restored) and restored.status()["role"] == "standby")
    assert restored.call("GET", "a") == "late"


@pytest.mark.parametrize("count", [1, 3])
def test_held_expiry(cluster: Cluster, count: int) -> None:
    """Regression test: a switch lost the keys whose expiry was held, and a verification did not compare them."""
    source, standby = (Site(start(cluster, count).nodes, is_whole=True) for _ in range(2))
    source.call("NAMESPACE", "SET", 0, "expiry", "held")
    source.call("SET", "a", 1, "PX", 500)
    expired = now(source) + 1
    until("the key would have expired", 30, lambda: now(source) > expired)
    standby.follow(source)
    assert source.call("STANDBY", "WAIT", 120_000) == 1

    assert "expiry is held in namespace 0" in kvorum(source, "standby", "switch", status=1)
    assert standby.call("GET", "a") == "1"
    assert "compared 1 key" in kvorum(standby, "standby", "verify")


@contextmanager
def redis_server(cluster: Cluster, port: int) -> Iterator[Connection]:
    directory = cluster.directory / str(port)
    directory.mkdir(exist_ok=True)
    flags = ["--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory), "--appendonly", "yes", "--notify-keyspace-events", "Ex"]

    def answers() -> bool:
        assert server.poll() is None, "the server has not started"
        with suppress(OSError), Connection("127.0.0.1", port, 20) as connection:
            return bool(connection.pipeline(["PING"]) == ["PONG"])
        return False

    with subprocess.Popen([cluster.program, "redis-server", *flags], stdout=subprocess.DEVNULL) as server:
        try:
            until("the server answers", 60, answers)
            with Connection("127.0.0.1", port, 120) as connection:
                yield connection
        finally:
            server.kill()


def test_redis_server(cluster: Cluster) -> None:
    """Regression test: a standby did not start if its configuration differed from a setting that it had copied."""
    source_port, standby_port = free_ports(2)
    with redis_server(cluster, source_port) as source:
        with redis_server(cluster, standby_port) as standby:
            source.call("STANDBY", "CLUSTER", "ADD", f"redis://127.0.0.1:{standby_port}")
            standby.call("STANDBY", "CLUSTER", "FOLLOW", f"redis://127.0.0.1:{source_port}")
            source.call("CONFIG", "SET", "notify-keyspace-events", "KEA")
            assert source.call("STANDBY", "WAIT", 100_000) == 1
        with redis_server(cluster, standby_port) as standby:
            assert standby.call("CONFIG", "GET", "notify-keyspace-events") == source.call("CONFIG", "GET", "notify-keyspace-events")


@pytest.mark.parametrize("count", [1, 3])
def test_export_of_changed_namespaces(cluster: Cluster, count: int) -> None:
    """Regression test: an export silently left out a namespace that had a local standby, was resharded or had become a cache."""
    source, standby = linked(cluster, count, True)
    source.cut()
    for number in (0, 1, 2):
        run_in(source, number, ["SET", "a", "lost"])
    for number in (0, 1):
        source.call("NAMESPACE", "CREATE", larger := f"larger{number}", "shards", 20)
        for line in (f"add {number} {larger}", f"follow {larger} {number}", f"status {larger} --wait 100"):
            kvorum(source, "standby", *line.split())
    kvorum(source, "standby", "switch", "1", "larger1")
    source.call("NAMESPACE", "SET", 2, "history", 0, "eviction", "allkeys-lru")
    lose(source)

    standby.act("PROMOTE")
    bring_back(source)
    until("the changes are known", 60, lambda: source.status()["unreplicated_after"], explain=source.status)
    report = kvorum(source, "standby", "export", str(directory := cluster.directory / "lost"), status=1)
    assert "before you rejoin: 1 2" in report or "before you rejoin: 2 1" in report, report
    assert "lost" in (directory / "0.jsonl").read_text()


@pytest.mark.parametrize("count", [1, 3])
def test_export_of_a_former_cache(cluster: Cluster, count: int) -> None:
    """Regression test: an export silently left out the keys that a new member had before its history began."""
    source, standby = linked(cluster, count, True)
    source.cut()
    source.call("SET", "a", "lost")
    source.call("NAMESPACE", "CREATE", "late", "eviction", "allkeys-lru")
    until("the new namespace takes the key", 60, lambda: run_in(source, "late", ["SET", "a", "lost"]) == ["OK"])
    source.call("NAMESPACE", "SET", "late", "eviction", "off")
    lose(source)

    standby.act("PROMOTE")
    bring_back(source)
    until("the changes are known", 60, lambda: source.status()["unreplicated_after"], explain=source.status)
    report = kvorum(source, "standby", "export", str(cluster.directory / "lost"), status=1)
    assert "before you rejoin: late" in report, report


def test_export_of_a_namespace_without_a_history(cluster: Cluster) -> None:
    """Regression test: an export left out a former cache whose history had not begun, or saved nothing because of it."""
    source, standby = linked(cluster, 1, True)
    lose(source)
    # A source that has not heard from its standby since its start gives no history to a namespace with volatile-lru.
    start_together(source.nodes)
    source.call("SET", "a", "lost")
    source.call("NAMESPACE", "CREATE", "late", "eviction", "allkeys-lru")
    until("the new namespace takes the key", 60, lambda: run_in(source, "late", ["SET", "a", "lost"]) == ["OK"])
    source.call("NAMESPACE", "SET", "late", "eviction", "volatile-lru")
    lose(source)

    standby.act("PROMOTE")
    bring_back(source)
    until("the changes are known", 60, lambda: source.status()["unreplicated_after"], explain=source.status)
    report = kvorum(source, "standby", "export", str(directory := cluster.directory / "lost"), status=1)
    assert "before you rejoin: late" in report, report
    assert "lost" in (directory / "0.jsonl").read_text()


def test_dropped_while_behind(cluster: Cluster) -> None:
    """Regression test: nothing showed that a namespace which the source had dropped was behind the others."""
    source, standby = linked(cluster, 1, True)
    source.call("NAMESPACE", "CREATE", "old")
    assert source.call("STANDBY", "WAIT", 120_000) == 1
    source.cut()
    source.call("SET", "first", 1)
    for number in range(300):
        source.call("SET", number, os.urandom(100_000))
    source.call("NAMESPACE", "DROP", "old")

    for relay in source.relays:
        relay.bytes_per_second = 1_000_000
    source.cut(False)
    until("the standby advances", 60, lambda: standby.call("GET", "first"))
    lose(source)
    assert "lack their last changes: old" in kvorum(standby, "standby", "promote", "--dry-run")


def test_full_source(cluster: Cluster) -> None:
    """Regression test: a source whose disk was full could not write a barrier, so its standby stopped and a switch hung."""
    if os.geteuid() != 0:
        pytest.skip("mounts need root")
    node = cluster.add("--memory", "256MiB", standalone=True)
    node.data.mkdir(exist_ok=True)
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "tmpfs", node.data], check=False).returncode:
        pytest.skip("this machine allows no mounts")
    cluster.cleanup.callback(lambda: subprocess.run(["umount", "--lazy", node.data], check=False))

    source, standby = Site([node.start()], is_whole=True), Site(start(cluster).nodes, is_whole=True)
    standby.follow(source)
    source.cut()
    source.call("SET", "last", 1)
    with (node.data / "filler").open("wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(node.data).free - (12 << 20))
    until("the disk is full", 30, lambda: node.attempt("SET", "a", 1) != "OK")

    source.cut(False)
    assert source.call("STANDBY", "WAIT", 50_000) == 1
    until("the standby has caught up", 60, lambda: float(standby.status()["lag_seconds"]) < 2)
    source.node.attempt("STANDBY", "CLUSTER", "SWITCH", timeout=1)
    standby.await_role("primary")
    assert standby.call("INCR", "last") == 2

    # The former primary needs space in order to follow.
    (node.data / "filler").unlink()
    source.await_role("standby")


@pytest.mark.parametrize("count", [1, 3])
def test_users_during_switch(cluster: Cluster, count: int) -> None:
    """Regression test: a former primary acknowledged changes of users after its standby had read them for the last time."""
    source, standby = (Site(start(cluster, count).nodes, 0.04, is_whole=True) for _ in range(2))
    standby.follow(source)
    assert source.call("STANDBY", "WAIT", 120_000) == 1
    until("the standby has caught up", 60, lambda: float(standby.status()["lag_seconds"]) < 2)

    with ThreadPoolExecutor() as pool:
        switch = pool.submit(source.act, "SWITCH")
        acknowledged = set()
        for number in range(500):
            reply = source.node.attempt("ACL", "SETUSER", name := f"user{number}")
            # A standby may have users of its own.
            if source.status()["role"] not in ("primary", "handing-over"):
                break
            if reply == "OK":
                acknowledged.add(name)
        switch.result()
    assert acknowledged <= set(standby.call("ACL", "USERS"))


def test_verify_during_drop(cluster: Cluster) -> None:
    """Regression test: a verification ended with an error if a namespace was dropped meanwhile."""
    source, standby = linked(cluster, 1, True)
    source.call("NAMESPACE", "CREATE", "brief")
    assert source.call("STANDBY", "WAIT", 120_000) == 1

    def verify(*cursor: str) -> dict[str, Any]:
        reply = standby.call("STANDBY", "CLUSTER", "VERIFY", *cursor)
        return dict(zip(reply[::2], reply[1::2]))

    cursors = verify()["cursors"]
    source.call("NAMESPACE", "DROP", "brief")
    until("the standby has dropped it", 60, lambda: "brief" not in str(standby.call("NAMESPACE", "LIST")))
    assert [part["namespace"] for part in map(verify, cursors) if part["dropped"]] == ["brief"]

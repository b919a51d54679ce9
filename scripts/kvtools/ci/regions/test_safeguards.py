"""Regression tests for the ways in which a standby could diverge, get stuck, or become a second primary."""

import os
import shutil

import pytest

from kvtools.ci.regions.rig import assert_refuses_write, await_error, kvorum, start
from kvtools.harness.cluster import Cluster
from kvtools.harness.processes import run
from kvtools.harness.regions import Site
from kvtools.harness.wait import until


@pytest.mark.parametrize("promotion", ["before", "after"])
def test_rolled_back_source(cluster: Cluster, promotion: str) -> None:
    """A source that returned from a snapshot of its disk passed for one with all changes."""
    source, standby, snapshot = start(cluster), start(cluster), cluster.directory / "snapshot"
    standby.follow(source)
    (node := source.node).kill()
    shutil.copytree(node.data, snapshot)
    node.start().call("SET", "newer", 1)
    standby.catch_up()
    node.kill()
    shutil.rmtree(node.data)
    snapshot.rename(node.data)
    if promotion == "before":
        standby.call("STANDBY", "PROMOTE")
    node.start()
    if promotion == "after":
        node.call("SET", "other", 1)
        await_error(standby, "may lack data")
        standby.call("STANDBY", "PROMOTE")
    source.await_role("superseded")
    source.call("STANDBY", "REJOIN")
    source.catch_up()
    assert source.call("KEYS", "*") == standby.call("KEYS", "*") == ["newer"]


@pytest.mark.parametrize("role", ["standby", "copying"])
def test_restored_source(cluster: Cluster, role: str) -> None:
    """A standby replaced its data with a backup of a source that had once been a standby, or that it was copying."""
    standby, source = start(cluster, 1, "--memory", "64MiB"), start(cluster)
    source.follow(standby)
    standby.call("STANDBY", "SWITCH")
    kvorum(source, "backup", backup := str(cluster.directory / "backup"))
    source.call("SET", "newer", 1)
    standby.catch_up()
    if role == "copying":
        source.call("SET", "oversized", os.urandom(20 << 20))
        standby.await_role(role)
    source.node.kill()
    standby.node.kill()
    shutil.rmtree(source.nodes[0].data)
    run(cluster.program, "restore", backup, "--data", str(source.nodes[0].data))
    for site in (source, standby):
        site.nodes[0].start()
    await_error(standby, "may lack data")
    assert standby.call("KEYS", "*") == ["newer"]


def test_restored_standby(cluster: Cluster) -> None:
    """A restored backup of a standby followed the source again, and so repeated the mistake that it was to undo."""
    source, standby = start(cluster), start(cluster)
    source.call("SET", "a", 1)
    standby.follow(source)
    kvorum(standby, "backup", backup := str(cluster.directory / "backup"))
    source.call("DEL", "a")
    await_error(restored := start(cluster, 1, "--restore-from", backup), "does not know this standby")
    assert restored.call("GET", "a") == "1"


def test_second_primary(cluster: Cluster) -> None:
    """A third namespace, a restarted source and a restored one all accepted writes beside a promoted standby."""
    source, standby, third = start(cluster), Site(start(cluster).nodes, 0.2), start(cluster)
    standby.follow(source)
    assert "STANDBY ADD" in third.node.attempt("STANDBY", "FOLLOW", source.url).text
    assert "first remove" in source.node.attempt("STANDBY", "ADD", third.url).text
    assert "at a primary" in standby.node.attempt("STANDBY", "ADD", third.url).text
    kvorum(source, "backup", backup := str(cluster.directory / "backup"))
    source.node.kill()
    standby.call("STANDBY", "PROMOTE")
    source.nodes[0].start()
    assert_refuses_write(source, "a")
    start(cluster, 1, "--restore-from", backup).await_role("superseded")


@pytest.mark.parametrize("count", [1, 3])
def test_versions(cluster: Cluster, count: int) -> None:
    """Versions began anew after a switch, so a write with a stale condition could succeed."""
    source, standby, versions = start(cluster, count), start(cluster), []

    def write(site: Site) -> None:
        for number in range(20):
            site.call("SET", "a", number)
            versions.append(int(site.call("GETV", "a")[1]))

    write(source)
    source.call("NAMESPACE", "CREATE", "larger")
    with source.node.connect() as watcher:
        watcher.call("WATCH", "a")
        for line in ("add 0 larger", "follow larger 0", "status larger --wait 100", "promote larger", "switch 0"):
            kvorum(source, "standby", *line.split(), status=int("promote" in line))
        assert watcher.pipeline(["MULTI"], ["SET", "a", 1], ["EXEC"])[2] is None
    versions.append(int(source.call("GETV", "a")[1]))
    standby.follow(source)
    for one, other in ((source, standby), (standby, source)):
        write(one)
        other.catch_up()
        one.call("STANDBY", "SWITCH", other.url)
        versions.append(int(other.call("GETV", "a")[1]))
    assert versions == sorted(set(versions))


@pytest.mark.slow
def test_oversized_value(cluster: Cluster) -> None:
    """A copy fetched a value that it could not store for ever, and reported no error."""
    source, standby = start(cluster), start(cluster, 1, "--memory", "64MiB")
    standby.follow(source)
    source.call("SET", "large", os.urandom(20 << 20))
    await_error(standby, "raise the setting memory")
    source.call("SET", "large", "small")
    standby.catch_up()
    assert standby.call("GET", "large") == "small"


def test_backlog(cluster: Cluster) -> None:
    """The pages of a backlog grow, and are applied in parts that must end between transactions."""
    source, standby = (start(cluster, 1, "--memory", "1GiB") for _ in range(2))
    standby.follow(source)
    source.cut()
    value, transactions, width = os.urandom(16 << 10), 400, 7
    with source.node.connect() as writer:
        for number in range(transactions):
            writer.call("MSET", *(word for part in range(width) for word in (f"{number}:{part}", value)))
    source.cut(False)
    keys = [f"{number}:{part}" for number in range(transactions) for part in range(width)]

    def has_all() -> bool:
        count: int = standby.call("EXISTS", *keys)
        assert count % width == 0
        return count == len(keys)

    until("the standby has the backlog", 120, has_all, explain=standby.status)

"""The link of a whole cluster."""

import json
import os
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from kvtools.ci.regions.rig import await_error, bring_back, has_copied_again, kvorum, linked, lose, run_in, start
from kvtools.harness.cluster import Cluster, start_together
from kvtools.harness.network import free_ports
from kvtools.harness.regions import Site
from kvtools.harness.resp import Error
from kvtools.harness.wait import until

LIBRARY = "#!lua name=shop\nredis.register_function('add', function(keys, args) return redis.call('SADD', keys[1], args[1]) end)"


def namespaces(site: Site) -> dict[str, dict[str, str]]:
    rows = [dict(zip(row[::2], row[1::2])) for row in site.call("NAMESPACE", "LIST")]
    return {row["name"]: row for row in rows}


def logs_in(site: Site, user: str, password: str) -> bool:
    with site.node.connect() as connection:
        return not isinstance(connection.pipeline(["AUTH", user, password])[0], Error)


def settle(source: Site) -> None:
    assert source.call("STANDBY", "WAIT", 120_000) == 1


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_another_source(cluster: Cluster, count: int) -> None:
    """Regression test: the available namespaces of an earlier source were dropped, as if the new one had dropped them."""
    first, standby = linked(cluster, count, True)
    first.call("NAMESPACE", "CREATE", "carts", "mode", "available")
    until("the standby has the namespace", 60, lambda: "carts" in namespaces(standby))
    lose(first)
    standby.act("PROMOTE")
    kvorum(standby, "standby", "remove", first.url)
    assert run_in(standby, "carts", ["SET", "a", "kept"]) == ["OK"]

    second = Site(start(cluster).nodes, is_whole=True)
    kvorum(second, "standby", "add", standby.url)
    kvorum(standby, "standby", "follow", second.url, "--replace")
    kvorum(standby, "standby", "status", "--wait", "120")
    assert "carts" in namespaces(standby)
    assert run_in(standby, "carts", ["GET", "a"]) == ["kept"]


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_definitions(cluster: Cluster, count: int) -> None:
    """Namespaces, settings, users and functions are copied, also when they change later, and in both directions."""
    source, standby = (Site(start(cluster, count).nodes, is_whole=True) for _ in range(2))
    source.call("NAMESPACE", "CREATE", "shop", "shards", 3, "events", "KEA", "max-size", "1GiB")
    source.call("NAMESPACE", "CREATE", "cache", "max-size", "1GiB", "eviction", "allkeys-lru")
    source.call("NAMESPACE", "CREATE", "carts", "mode", "available")
    source.call("ACL", "SETUSER", "app", "on", ">one", "~*", "+@all")
    source.call("FUNCTION", "LOAD", LIBRARY)
    for name in ("1", "shop", "cache", "carts"):
        run_in(source, name, ["SET", "a", name])

    kvorum(source, "standby", "add", standby.url)
    standby.call("NAMESPACE", "CREATE", "shop", "mode", "available")
    for name in ("shop", "5"):
        run_in(standby, name, ["SET", "own", 1])
        assert f"namespace {name} has keys" in kvorum(standby, "standby", "follow", source.url, status=1)
    kvorum(standby, "standby", "follow", source.url, "--replace")
    status = kvorum(standby, "standby", "status", "--wait", "120")
    assert "cluster: standby" in status and "caches are not replicated: cache" in status and "not replicated: entity carts" in status
    assert [run_in(standby, name, ["GET", "a"])[0] for name in ("1", "shop", "cache", "carts")] == ["1", "shop", None, None]
    assert run_in(standby, 5, ["DBSIZE"]) == [0]

    for name in ("0", "shop", "cache", "carts", "_cluster"):
        assert run_in(standby, name, ["SET", "a", 1])[0].code == "READONLY"
    for line in ("NAMESPACE CREATE x", "NAMESPACE DROP shop", "NAMESPACE DROP 1", "NAMESPACE SET shop events E", "FUNCTION FLUSH"):
        assert standby.node.attempt(*line.split()).code == "READONLY"
    assert standby.node.request("PUT", "/v0/entity?id=a", "1")[0] == 409
    assert "as a whole" in standby.node.attempt("STANDBY", "PROMOTE").text
    for line in ("NAMESPACE DROP _cluster", "NAMESPACE SET shop history 0", f"STANDBY ADD {standby.url}/0"):
        assert source.node.attempt(*line.split()).code == "ERR"
    assert "NAMESPACE SET 7 history 0 eviction" in source.node.attempt("NAMESPACE", "SET", 7, "eviction", "allkeys-lru").text
    source.call("NAMESPACE", "SET", 7, "history", 0, "eviction", "allkeys-lru")
    assert "has a standby" in source.node.attempt("NAMESPACE", "CREATE", 8, "shards", 4).text

    for primary, other in ((source, standby), (standby, source)):
        primary.call("NAMESPACE", "DROP", "shop")
        primary.call("NAMESPACE", "CREATE", "shop", "shards", 5)
        primary.call("NAMESPACE", "CREATE", f"new{primary.node.port}", "read", "follower")
        primary.call("NAMESPACE", "DROP", "1")
        primary.call("NAMESPACE", "SET", "cache", "max-size", f"{primary.node.port}MiB")
        primary.call("ACL", "SETUSER", "app", "resetpass", f">{primary.node.port}")
        for name in ("1", "shop"):
            run_in(primary, name, ["FCALL", "add", 1, "set", primary.node.port])
        settle(primary)

        assert {name: row | {"groups": ""} for name, row in namespaces(other).items()} == {name: row | {"groups": ""} for name, row in namespaces(primary).items()}
        assert logs_in(other, "app", str(primary.node.port)) and not logs_in(other, "app", "one")
        assert [run_in(other, name, ["KEYS", "*"], ["SMEMBERS", "set"]) for name in ("1", "shop")] == [[["set"], [str(primary.node.port)]]] * 2
        assert "keys of the cache cache are not replicated" in kvorum(primary, "standby", "switch", "--dry-run")
        assert "cluster: standby" in kvorum(primary, "standby", "switch", "--force")
    assert not has_copied_again(source) and not has_copied_again(standby)

    kvorum(source, "standby", "remove")
    await_error(standby, "does not know this standby")
    source.call("NAMESPACE", "DROP", "shop")
    report = kvorum(standby, "standby", "verify", status=1)
    assert "shop was not compared" in report and "does not follow its source" in report
    kvorum(standby, "standby", "promote")
    kvorum(standby, "standby", "remove")
    standby.call("NAMESPACE", "DROP", "_cluster")
    standby.call("SET", "a", 1)


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.slow
def test_time_of_state(cluster: Cluster, count: int) -> None:
    """Regression test: the time up to which a standby was complete stood still unless clients used STANDBY WAIT."""
    source, standby = linked(cluster, count, True)
    times = set()

    def has_advanced() -> bool:
        source.call("INCR", "a")
        times.add(standby.status()["complete_until"])
        return len(times) > 3

    until("the time advances", 25, has_advanced, explain=standby.status)


def test_users(cluster: Cluster) -> None:
    """Users are copied only with their own permission, and the standby's administrators keep their logins."""
    password = cluster.directory / "password"
    password.touch(0o600)
    password.write_text("link")
    flags = ["--standby-user", "link", "--standby-password-file", str(password)]
    source, standby = (Site(start(cluster, 1, *flags).nodes, is_whole=True) for _ in range(2))
    for site, secret in ((source, "east"), (standby, "west")):
        site.call("ACL", "SETUSER", "link", "on", ">link", "~*", "+@read", "+select")
        site.call("ACL", "SETUSER", "root", "on", f">{secret}", "~*", "+@all")
    source.call("ACL", "SETUSER", "app", "on", ">app", "~*", "+@all")
    source.call("ACL", "SETUSER", "tenant", "on", ">tenant", "~*", "db=0", "+@all")
    standby.call("ACL", "SETUSER", "monitor", "on", ">monitor", "+info")
    source.call("NAMESPACE", "CREATE", "carts", "mode", "available")
    assert source.node.attempt("STANDBY", "USERS").code == "ERR"
    standby.follow(source)

    assert "+standby|users" in kvorum(standby, "standby", "status") and not logs_in(standby, "app", "app")
    until("the source knows", 30, lambda: "users are not copied" in kvorum(source, "standby", "switch", "--dry-run"))
    with source.node.connect() as tenant:
        tenant.call("AUTH", "tenant", "tenant")
        assert "carts" not in str(tenant.call("STANDBY", "STATUS"))
        for words in (["CLUSTER", "SWITCH"], ["USERS"], ["READ", json.dumps({"Cluster": "Forks"})]):
            assert tenant.pipeline(["STANDBY", *words])[0].code == "NOPERM"

    for site in (source, standby):
        site.call("ACL", "SETUSER", "link", "+standby|users")
    settle(source)
    assert all(logs_in(standby, *login) for login in (("app", "app"), ("root", "west"), ("monitor", "monitor")))
    assert "user root is different" in kvorum(source, "standby", "switch", "--dry-run")

    # A copied administrator who repeats a command does not become one that stays.
    source.call("ACL", "SETUSER", "operator", "on", ">operator", "~*", "+@all")
    settle(source)
    with standby.node.connect() as operator:
        operator.call("AUTH", "operator", "operator")
        operator.call("STANDBY", "CLUSTER", "FOLLOW", source.url)
    source.call("ACL", "DELUSER", "operator")
    settle(source)
    assert not logs_in(standby, "operator", "operator")

    # The former primary learns of deletions that have happened before it followed.
    lose(source)
    standby.act("PROMOTE")
    standby.call("ACL", "DELUSER", "app")
    standby.call("NAMESPACE", "DROP", "carts")
    bring_back(source)
    source.await_role("standby")
    settle(standby)
    assert not logs_in(source, "app", "app") and logs_in(source, "root", "east") and "carts" not in namespaces(source)


@pytest.mark.parametrize("count", [1, 3])
def test_one_moment(cluster: Cluster, count: int) -> None:
    """Regression test: after a disaster during MOVE, keys were in both databases or in neither."""
    source, standby = linked(cluster, count, True)
    keys = [f"key{number}" for number in range(40)]
    source.call("MSET", *(word for key in keys for word in (key, 1)))
    settle(source)

    def move(own: list[str]) -> None:
        with suppress(OSError), source.nodes[-1].connect(60) as connection:
            for _ in range(100_000):
                for database in (0, 1):
                    connection.pipeline(("SELECT", database), *(("MOVE", key, 1 - database) for key in own))

    def keys_of_standby() -> list[list[str]]:
        with standby.node.connect(60) as connection:
            lists: list[Any] = connection.pipeline(["MULTI"], ["KEYS", "*"], ["SELECT", 1], ["KEYS", "*"], ["EXEC"])[-1]
        assert sorted(lists[0] + lists[2]) == sorted(keys)
        return lists

    states: set[str] = set()

    def has_passed_many_states() -> bool:
        states.add(str(keys_of_standby()))
        return len(states) > 30

    with ThreadPoolExecutor() as pool:
        try:
            for part in range(4):
                pool.submit(move, keys[part::4])
            until("the standby has passed many states", 120, has_passed_many_states, every=0)
        finally:
            lose(source)
    standby.act("PROMOTE")
    keys_of_standby()


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_rejoin_and_copy(cluster: Cluster, count: int) -> None:
    """A former primary exports and undoes the changes of all namespaces. A change of shards copies the cluster again."""
    source, standby = linked(cluster, count, True)
    run_in(source, 1, ["SET", "a", "kept"])
    settle(source)
    source.cut()
    source.call("NAMESPACE", "CREATE", "late")
    for name in ("1", "late"):
        run_in(source, name, ["SET", "a", "lost"])
    source.call("FUNCTION", "LOAD", LIBRARY)
    lose(source)

    standby.act("PROMOTE")
    run_in(standby, 2, ["SET", "b", "new"])
    bring_back(source)
    until("the changes are known", 60, lambda: source.status()["unreplicated_after"], explain=source.status)
    kvorum(source, "standby", "export", str(directory := cluster.directory / "lost"))
    saved = {file.name: [line["value"] for line in map(json.loads, file.read_text().splitlines()) if "key" in line] for file in directory.iterdir()}
    assert saved == {"1.jsonl": ["lost"], "late.jsonl": ["lost"]}

    kvorum(source, "standby", "rejoin", "--yes")
    settle(standby)
    assert "late" not in namespaces(source) and source.call("FUNCTION", "LIST") == [] and not has_copied_again(source)
    assert run_in(source, 1, ["GET", "a"]) + run_in(source, 2, ["GET", "b"]) == ["kept", "new"]

    kvorum(standby, "namespace", "create", "larger", "shards=32")
    for line in ("add 1 larger", "follow larger 1", "status larger --wait 100", "switch 1"):
        kvorum(standby, "standby", *line.split())
    run_in(standby, 1, ["SET", "c", 1])
    settle(standby)
    assert sorted(run_in(source, 1, ["KEYS", "*"])[0]) == ["a", "c"] and namespaces(source)["1"]["shards"] == "32"
    assert ": 0 differ" in kvorum(source, "standby", "verify")


@pytest.mark.parametrize("count", [1, 3])
def test_caches_after_switching_back(cluster: Cluster, count: int) -> None:
    """Regression test: a former primary kept the entries of its caches, and served them again after a switch back."""
    east, west = linked(cluster, count, True)
    east.call("NAMESPACE", "CREATE", "cache", "shards", 4, "max-size", "1GiB", "eviction", "allkeys-lru")
    east.call("NAMESPACE", "CREATE", "mixed", "shards", 4, "max-size", "1GiB", "eviction", "volatile-lru")
    east.call("NAMESPACE", "CREATE", "carts", "shards", 4, "mode", "available")
    names = ("cache", "mixed", "carts")
    for name in names:
        assert run_in(east, name, ["SET", "a", "old"]) == ["OK"]
    settle(east)
    assert "of its own" not in kvorum(east, "standby", "switch", "--dry-run")

    east.act("SWITCH", "FORCE")
    settle(west)
    until("the status shows the role", 30, lambda: "not the primary" in kvorum(east, "cluster", "status"))
    for findings in (kvorum(west, "standby", "switch", "--dry-run"), kvorum(east, "standby", "promote", "--dry-run")):
        assert [name for name in names if f"namespace {name} has keys of its own" in findings] == ["carts"]

    assert run_in(west, "mixed", ["SET", "a", "new", "GET"]) == ["old"]
    west.act("SWITCH")
    assert [run_in(east, name, ["GET", "a"])[0] for name in names] == [None, "new", "old"]


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_cache_after_finalizing(cluster: Cluster, count: int) -> None:
    """A namespace with volatile-lru is replicated once both sides have version 7, and prevents a switch until then."""
    source, standby = (Site(start(cluster, count, "--initial-version", "6").nodes, is_whole=True) for _ in range(2))
    source.call("NAMESPACE", "CREATE", "mixed", "shards", 2, "eviction", "volatile-lru")
    run_in(source, "mixed", ["SET", "a", 1])
    standby.follow(source)
    assert "needs cluster version 7" in source.node.attempt("NAMESPACE", "SET", "mixed", "history", "1h").text

    kvorum(source, "cluster", "upgrade", "--finalize")
    settle(source)
    assert "not finalized" in kvorum(source, "standby", "switch", status=1)

    kvorum(standby, "cluster", "upgrade", "--finalize")
    until("the standby has the key", 120, lambda: run_in(standby, "mixed", ["GET", "a"]) == ["1"], explain=standby.status)


@pytest.mark.parametrize("lost", ["namespace", "library"])
def test_rolled_back_cluster(cluster: Cluster, lost: str) -> None:
    """A source that returns from a snapshot of its disk has not deleted what it lacks, even if it reuses a namespace's id."""
    source, standby = linked(cluster, 1, True)
    node, snapshot = source.node, cluster.directory / "snapshot"
    node.kill()
    shutil.copytree(node.data, snapshot)
    node.start().call("FUNCTION", "LOAD", LIBRARY)
    if lost == "namespace":
        source.call("NAMESPACE", "CREATE", "newer")
        run_in(source, "newer", ["SET", "a", 1])
    settle(source)

    lose(source)
    shutil.rmtree(node.data)
    snapshot.rename(node.data)
    node.start().call("NAMESPACE", "CREATE", "newer")
    # Regression test: the source trusted the standby's position, and shortened the history that shows the loss.
    await_error(source, "changes that this source has lost")
    source.cut(False)
    await_error(standby, "may lack data")
    assert standby.call("FUNCTION", "LIST") and (lost == "library" or run_in(standby, "newer", ["GET", "a"]) == ["1"])


def test_new_namespaces(cluster: Cluster) -> None:
    """Regression test: STANDBY WAIT did not return while namespaces were created faster than the standby admitted them,
    or while drops kept interrupting its reads."""
    source, standby = (Site(start(cluster).nodes, 0.05, is_whole=True) for _ in range(2))
    standby.follow(source)

    with ThreadPoolExecutor(1) as pool:
        waits = pool.submit(lambda: [source.call("STANDBY", "WAIT", 0) for _ in range(3)])
        deadline = time.monotonic() + 60
        number = 0
        while not waits.done():
            number += 1
            assert time.monotonic() < deadline, "the waits do not end"
            source.call("NAMESPACE", "CREATE", f"tenant{number}", "shards", 1)
            run_in(source, f"tenant{number}", ["SET", "a", number])
            source.node.attempt("NAMESPACE", "DROP", f"tenant{number - 3}")
    assert waits.result() == [1, 1, 1]

    settle(source)
    assert namespaces(standby).keys() == namespaces(source).keys() and not has_copied_again(standby)
    assert run_in(standby, f"tenant{number}", ["GET", "a"]) == [str(number)]


class Program:
    """A client that prints a line for each piece of work that it has finished, and checks them all when its input ends."""

    def __init__(self, cleanup: ExitStack, *words: str) -> None:
        self.process = cleanup.enter_context(subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        cleanup.callback(self.process.kill)
        self.lines: list[str] = []
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        for line in self.process.stdout or ():
            self.lines.append(line)

    def await_progress(self) -> None:
        goal = len(self.lines) + 20
        until("the program makes progress", 120, lambda: len(self.lines) >= goal or self.process.poll() is not None)
        assert self.process.poll() is None

    def finish(self) -> None:
        assert self.process.stdin
        self.process.stdin.close()
        assert self.process.wait(120) == 0
        self._reader.join()
        print(self.lines[-1], end="")


def test_application(cluster: Cluster) -> None:
    """BullMQ and redis-py go through a switch, a disaster and the way back, without a restart or another setting."""
    east, west = (Site(cluster.add_founders(3), 0.02, is_whole=True) for _ in range(2))
    for site in (east, west):
        for node, port in zip(site.nodes, free_ports(3)):
            node.flags += ["--sentinel", f"127.0.0.1:{port}"]
        start_together(site.nodes)
    east.call("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "~bull:*", "&*", "+@all", "-@admin", "-flushall", "-flushdb")
    east.call("FUNCTION", "LOAD", LIBRARY)
    west.follow(east)

    sentinels = [node.listener("sentinel") for site in (east, west) for node in site.nodes]
    (cluster.directory / "node_modules").symlink_to(Path(os.environ["NODE_MODULES"]).resolve())
    jobs = shutil.copy(Path(__file__).with_name("application_jobs.mjs"), cluster.directory)
    orders = Path(__file__).with_name("application_orders.py")
    programs = [Program(cluster.cleanup, "node", str(jobs), *sentinels), Program(cluster.cleanup, sys.executable, str(orders), *sentinels)]

    def await_progress() -> None:
        for program in programs:
            program.await_progress()

    await_progress()
    kvorum(east, "standby", "switch")
    await_progress()

    lose(west)
    kvorum(east, "standby", "promote")
    await_progress()

    bring_back(west)
    until("the former primary knows", 60, lambda: west.status()["role"] in ("superseded", "rewinding", "standby"))
    west.node.attempt("STANDBY", "CLUSTER", "REJOIN")
    kvorum(west, "standby", "status", "--wait", "120")
    kvorum(east, "standby", "switch")
    await_progress()

    for program in programs:
        program.finish()
    assert ": 0 differ" in kvorum(east, "standby", "verify")

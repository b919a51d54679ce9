import json
import os
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kvtools.ci.history.commands import Writes
from kvtools.ci.regions.rig import assert_refuses_write, assert_same, kvorum, start, write
from kvtools.harness.cluster import Cluster, wait_healthy
from kvtools.harness.processes import run
from kvtools.harness.regions import Site
from kvtools.harness.resp import errors_in
from kvtools.harness.wait import until


def pair(cluster: Cluster, count: int = 1, *flags: str) -> tuple[Site, Site]:
    source, standby = start(cluster), start(cluster, count, "--database-shards", "7", *flags)
    standby.follow(source)
    return source, standby


def problems(site: Site) -> list[str]:
    return [problem["code"] for problem in site.node.get_json("/v1/status")["problems"]]


def fill(site: Site, key: str, count: int) -> None:
    for first in range(0, count, 5000):
        site.call("ZADD", key, *(number for number in range(first, first + 5000) for _ in range(2)))


def test_every_type(cluster: Cluster) -> None:
    """Random commands reach the standby exactly, through its first copy, a flush, a lost node and two switches."""
    source, standby, writes = start(cluster), start(cluster, 3, "--database-shards", "7"), Writes(int(os.environ.get("SEED", "1")))
    write(source, writes)
    standby.follow(source)
    for _ in range(3):
        for step in range(4):
            if step == 1:
                source.call("FLUSHDB")
            write(source, writes, 80)
            assert_same(source, standby)
        for site in (source, standby):
            node = next((node for node in site.nodes if node.name == site.node.view()["control"]), site.node)
            node.kill()
            if len(site.nodes) > 1:
                standby.catch_up()
            node.start()
            if len(site.nodes) > 1:
                wait_healthy(site.nodes)
        standby.catch_up()
        source.call("STANDBY", "SWITCH")
        source, standby = standby, source
    assert not any("must copy" in node.log.read_text() for node in cluster.nodes)


@pytest.mark.parametrize("count", [1, 3])
def test_refusals(cluster: Cluster, count: int) -> None:
    """No path writes to a standby, and its own keys stay hidden."""
    source, standby = pair(cluster, count)
    source.call("PFADD", "a", 1)
    standby.catch_up()
    standby.call("EVAL", "redis.call('PFCOUNT', 'a')", 0)
    lines = ["SET a 1", ";".join(["SET a 1"] * 20), "DEL a b", "FLUSHDB", "FLUSHALL", "BLPOP l 0", "MOVE a 1", "MULTI;SET a 1;SET b 1;EXEC", "MULTI;FLUSHDB;EXEC"]
    lines += ["EVAL redis.call('DEL','a') 0", "EVAL redis.call('FLUSHDB') 0", "SELECT 1;SET c 1;MOVE c 0"]
    for node in standby.nodes:
        for line in lines:
            with node.connect() as connection:
                reply = connection.pipeline(*map(str.split, line.split(";")))[-1]
                assert "READONLY" in str(errors_in(reply)), (line, reply)
        assert node.request("PUT", "/v1/ns/0/keys/a", "1")[0] == 409
        assert [node.call("DBSIZE"), node.call("KEYS", "*"), node.call("RANDOMKEY"), node.call("PFCOUNT", "a")] == [1, ["a"], "a", 1]
        assert node.attempt("|patch", "a", "\0\0\0\0").text.startswith("ERR unknown command")
    with standby.node.connect() as connection:
        assert connection.pipeline(["SELECT", 1], ["KEYS", "*"])[1] == ["c"]
    source.call("ACL", "SETUSER", "part", "on", "nopass", "~a*", "+@read")
    with source.node.connect() as connection:
        assert connection.pipeline(["AUTH", "part", ""], ["STANDBY", "READ", "{}"])[1].code == "NOPERM"
    assert "follows this namespace" in source.node.attempt("STANDBY", "FOLLOW", standby.url, "REPLACE").text


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.slow
def test_large_values(cluster: Cluster, count: int) -> None:
    """A large result appears at once, and a small change of it transfers little."""
    source, standby = pair(cluster, count)
    fill(source, "z", 60_000)
    source.call("ZUNIONSTORE", "copy", 1, "z")
    source.call("SET", "text", "x" * (20 << 20))
    assert until("the copy exists", 120, lambda: standby.call("ZCOUNT", "copy", "-inf", "+inf"), every=0) == 60_000
    standby.catch_up()
    before = source.relays[0].bytes
    source.call("ZINCRBY", "copy", 1e6, 5)
    standby.catch_up()
    assert source.relays[0].bytes - before < 50_000
    assert [standby.call("ZRANK", "copy", 5), standby.call("TTL", "copy"), standby.call("STRLEN", "text"), standby.call("DBSIZE")] == [59_999, -1, 20 << 20, 3]
    assert not any("must copy" in node.output() for node in standby.nodes)


def test_large_transaction(cluster: Cluster) -> None:
    """A transaction that the standby has no memory for arrives through a new copy."""
    source, standby = pair(cluster, 1, "--memory", "64MiB")
    source.call("EVAL", "for n = 1, 120 do redis.call('SET', n, string.rep('x', 100000)) end", 0)
    assert until("the keys exist", 120, lambda: standby.node.attempt("DBSIZE") == 120)
    assert "too large" in standby.node.output()


def test_renewed_collection(cluster: Cluster) -> None:
    """A collection that has expired at the standby returns whole if the source had renewed it."""
    source, standby = pair(cluster)
    fill(source, "z", 5000)
    source.call("NAMESPACE", "SET", 0, "expiry", "held")
    source.call("PEXPIRE", "z", 1)
    standby.catch_up()
    assert standby.call("EXISTS", "z") == 0
    source.call("PERSIST", "z")
    standby.catch_up()
    assert standby.call("ZCOUNT", "z", "-inf", "+inf") == 5000


def test_lost_history(cluster: Cluster) -> None:
    """A standby that has left a history of limited size copies again, but never from a source that has come back empty."""
    source, standby = pair(cluster)
    source.call("MSET", "a", 1, "b", 1)
    standby.catch_up()
    source.cut()
    cursor = source.call("CHANGES", "$")[0]
    source.call("DEL", "a")
    source.call("NAMESPACE", "SET", 0, "history-size", "1MiB")
    for _ in range(3):
        source.call("SET", "b", os.urandom(1 << 20))
    with standby.node.connect() as reader:
        until("the cursor is gone", 60, lambda: errors_in(source.node.attempt("CHANGES", cursor)))
        assert reader.call("DBSIZE") == 2 and "kvorum_standby_lag_seconds{" in standby.node.get("/metrics")
        source.cut(False)
        standby.catch_up()
        assert reader.call("KEYS", "*") == ["b"] and "must copy" in standby.node.output()
    source.node.kill()
    shutil.rmtree(source.nodes[0].data)
    source.nodes[0].start().call("STANDBY", "ADD", standby.url)
    until("the standby has stopped", 60, lambda: "has been recreated" in str(standby.status()["error"]))
    assert "--replace" in kvorum(standby, "standby", "follow", "0", source.url, status=1) and standby.call("KEYS", "*") == ["b"]


@pytest.mark.parametrize("ending", ["writes", "flush"])
def test_disaster(cluster: Cluster, ending: str) -> None:
    """The former primary stops its writes, exports what was not replicated, and rejoins."""
    (source, standby), writes = pair(cluster), Writes(2)
    write(source, writes)
    standby.catch_up()
    source.cut()
    write(source, writes)
    source.call(*(["FLUSHDB"] if ending == "flush" else ["DEL", "s0"]))
    source.call("SET", "lost", "value")
    source.node.kill()
    assert "may be missing" in kvorum(standby, "standby", "promote", "0")
    write(standby, writes)
    source.nodes[0].start()
    until("the problem is listed", 60, lambda: "primary_superseded" in problems(source))
    assert_refuses_write(source, "late")
    kvorum(source, "standby", "export", "0", str(file := cluster.directory / "lost.jsonl"))
    saved = {line["key"]: line.get("value") for line in map(json.loads, file.read_text().splitlines()) if "key" in line}
    assert saved["lost"] == "value" and saved[None if ending == "flush" else "s0"] is None
    kvorum(source, "standby", "rejoin", "0", "--yes")
    assert_same(standby, source)


@pytest.mark.parametrize("count", [1, 3])
def test_more_shards(cluster: Cluster, count: int) -> None:
    """Connections, also blocked ones, continue in a namespace with more shards, and no write is lost."""
    site, stop = start(cluster, count), threading.Event()

    def increment() -> int:
        done = refused = 0
        with site.nodes[-1].connect(60) as connection:
            while not stop.is_set():
                errors = errors_in(connection.pipeline(["INCR", "n"]))
                assert all(error.not_executed for error in errors), errors
                done, refused = done + (not errors), refused + len(errors)
        print(f"{refused} of {done} writes were refused")
        return done

    with ThreadPoolExecutor() as pool, site.node.connect(60) as blocked:
        blocked.send(["BLPOP", "jobs", 0])
        writer = pool.submit(increment)
        try:
            kvorum(site, "namespace", "create", "larger", "shards=64")
            for line in ("add 0 larger", "follow larger 0", "status larger --wait 100", "switch 0"):
                begun = time.monotonic()
                kvorum(site, "standby", *line.split())
            print(f"the switch took {time.monotonic() - begun:.2f} s")
        finally:
            stop.set()
        site.call("RPUSH", "jobs", "job")
        assert blocked.read() == ["jobs", "job"]
    kvorum(site, "standby", "status", "larger", "--wait", "100")
    site.nodes[-1].kill()
    node = site.nodes[-1].start()
    assert until("the key is read", 60, lambda: isinstance(reply := node.attempt("GET", "n"), str) and reply) == str(writer.result())
    assert [node.get_json(f"/v1/ns/{name}")["shards"] for name in ("0", "larger")] == [64, 16]


def test_bullmq(cluster: Cluster) -> None:
    """BullMQ finishes waiting, delayed, active and parent jobs on a promoted standby."""
    source, standby = pair(cluster, 3)
    (cluster.directory / "node_modules").symlink_to(Path(os.environ["NODE_MODULES"]).resolve())
    program = shutil.copy(Path(__file__).with_name("bullmq.mjs"), cluster.directory)
    run("node", program, "begin", str(source.node.port), timeout=120)
    standby.catch_up()
    source.node.kill()
    standby.call("STANDBY", "PROMOTE")
    print(run("node", program, "finish", str(standby.node.port), timeout=120))

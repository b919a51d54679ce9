import os
import socket
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kvtools.ci.history.commands import Writes
from kvtools.ci.history.rig import READS, read_all
from kvtools.ci.regions.rig import kvorum, start, write
from kvtools.harness.cluster import Cluster
from kvtools.harness.cross_group import total
from kvtools.harness.regions import Site
from kvtools.harness.resp import Word
from kvtools.harness.usage import peak_mib
from kvtools.harness.wait import until
from kvtools.harness.web import Request

Change = dict[str, Any]


def with_history(cluster: Cluster, count: int = 1, *flags: str) -> Site:
    site = start(cluster, count, *flags)
    site.call("NAMESPACE", "SET", 0, "history", "1h")
    return site


def parse(changes: list[list[Any]]) -> list[Change]:
    return [dict(zip(change[::2], change[1::2])) for change in changes]


def pages(site: Site, cursor: str, *options: Word) -> Iterator[list[Change]]:
    while (reply := site.call("CHANGES", cursor, *options))[0] != cursor:
        cursor = reply[0]
        yield from [parse(reply[1])] if reply[1] else []


def now(site: Site) -> str:
    return str(site.call("CHANGES", "$")[0])


@pytest.mark.parametrize("count", [1, 3])
def test_transactions(cluster: Cluster, count: int) -> None:
    """A page ends with a transaction, unless that is too large. Its last change is marked in any case."""
    site = with_history(cluster, count)
    for number in range(60):
        site.call("MSET", "a", number, "b", number, "c", number)
    for size in (1, 4, 100):
        found = list(pages(site, "0", "COUNT", size, "TRANSACTIONS"))
        assert all(len(page) % 3 == 0 and len(page) < size + 3 for page in found)
        assert [change["ends_transaction"] for page in found for change in page] == [0, 0, 1] * 60
    cursor = now(site)
    site.call("MSET", *(word for number in range(30) for word in (f"{number % 10}:{number}", "x" * 500_000)))
    for prefix, keys, least_pages in (("", 30, 2), ("1", 3, 1)):
        found = list(pages(site, cursor, "PREFIX", prefix, "WITHVALUES", "TRANSACTIONS"))
        assert len(found) >= least_pages and [change["ends_transaction"] for page in found for change in page] == [0] * (keys - 1) + [1]


@pytest.mark.parametrize("count", [1, 3])
def test_elements(cluster: Cluster, count: int) -> None:
    """A consumer that executes the changed elements keeps an exact copy of all collections."""
    site, copy, writes, used = with_history(cluster, count), start(cluster, 1, "--durability", "buffered"), Writes(int(os.environ.get("SEED", "3"))), Counter[str]()
    for _ in range(3):
        cursor = now(site)
        write(site, writes, 100)
        with copy.node.connect() as to, site.node.connect(60) as past:
            for change in (change for page in pages(site, cursor, "WITHELEMENTS") for change in page if change["key"][0] in "lehtzx"):
                edits = change["elements"]
                if edits is None:
                    assert change["type"] in ("none", "list"), change
                    dump = past.pipeline(["ASOF", "CURSOR", change["cursor"]], ["DUMP", change["key"]], ["ASOF", "NOW"])[1]
                    edits = [["RESTORE", 0, dump, "REPLACE"] if dump else ["DEL"]]
                for name, *words in edits:
                    used[name] += 1
                    to.call(name, change["key"], *words)
            for read, ours, theirs in zip(READS, read_all(to), read_all(past)):
                assert read[0] not in ("LRANGE", "SMEMBERS", "HGETALL", "HPEXPIRETIME", "ZRANGE", "XRANGE") or ours == theirs, read
    print(dict(used))
    site.call("ZADD", "large", *(number for number in range(5000) for _ in range(2)))
    site.call("ZINCRBY", "large", 0.5, 7)
    assert parse(site.call("HISTORY", "large", "WITHELEMENTS"))[0]["elements"] == [["ZADD", "7.5", "7"]]


def test_memory(cluster: Cluster) -> None:
    """Regression test: every consumer read a large value before it had reserved memory for it."""
    site = with_history(cluster, 1, "--memory", "256MiB")
    site.call("SET", "large", os.urandom(20 << 20))
    site.call("SAVE")
    with ThreadPoolExecutor(30) as pool:
        assert set(pool.map(lambda _: len(parse(site.call("CHANGES", 0, "WITHVALUES")[1])[0]["value"]), range(30))) == {20 << 20}
    print(f"peak memory: {peak_mib(site.nodes):.0f} MiB")
    assert peak_mib(site.nodes) < 256


def test_cursor_in_new_cluster(cluster: Cluster) -> None:
    """Regression test: a node that founded a cluster refused its earlier cursors. Internal keys stay hidden."""
    site = with_history(cluster)
    cursor, node = now(site), site.node
    assert Request(node.http, "PUT", "/v1/ns/0/keys/a", b"1", headers={"Idempotency-Key": "one"}).send().status < 300
    node.kill()
    node.is_standalone = False
    node.start()
    until("the node is ready", 60, lambda: node.request("GET", "/readyz")[0] == 200)
    assert [change["key"] for page in pages(site, cursor) for change in page] == ["a"]


def test_history_size(cluster: Cluster) -> None:
    """The size of a history is reported and limited, and a shortened list of versions says so."""
    site = with_history(cluster)
    for _ in range(200):
        site.call("SET", "a", os.urandom(100_000))

    def size() -> float:
        return total(site.node.get("/metrics"), "kvorum_history_bytes")

    until("the history is measured", 60, lambda: 18e6 < size() < 22e6, explain=size)
    assert [change.get("shortened") for change in parse(site.call("HISTORY", "a", "COUNT", 50, "WITHVALUES"))] == [None] * 10 + [1]
    site.call("NAMESPACE", "SET", 0, "history-size", "1MiB")
    until("the history is shortened", 60, lambda: size() <= 1 << 20, explain=size)
    assert len(site.call("HISTORY", "a", "COUNT", 1000)) < 200


def test_stream_in_outage(cluster: Cluster) -> None:
    """Regression test: the status 503 made an EventSource stop for good."""
    site = with_history(cluster, 3)
    cursor = now(site)
    site.call("SET", "a", 1)
    for node in site.nodes[1:]:
        node.kill()
    with socket.create_connection((site.node.host, site.node.http_port), 60) as stream, stream.makefile() as lines:
        stream.sendall(f"GET /v1/ns/0/changes HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\nLast-Event-ID: {cursor}\r\n\r\n".encode())
        head = "".join(iter(lines.readline, "\n"))
        assert head.startswith("HTTP/1.1 200") and "x-accel-buffering: no" in head.lower()
        site.nodes[1].start()
        assert '"key":"a"' in next(line for line in lines if line.startswith("data:"))


def test_rewind_after_expiry(cluster: Cluster) -> None:
    """Regression test: the server's removal of an expired key counted as a later write."""
    site = with_history(cluster)
    site.call("CONFIG", "SET", "notify-keyspace-events", "EA")
    with site.node.connect(60) as subscriber:
        subscriber.call("SUBSCRIBE", "__keyevent@0__:expired")
        subscriber.call("SUBSCRIBE", "__keyevent@0__:hexpired")
        site.call("SET", "u", "ada")
        site.call("HSET", "h", "f", 1, "g", 2)
        good = now(site)
        site.call("EVAL", "redis.call('PEXPIRE', 'u', 50) redis.call('HPEXPIRE', 'h', 50, 'FIELDS', 1, 'f')", 0)
        assert {subscriber.read()[2] for _ in range(2)} == {"u", "h"}
    for key in "uh":
        changes = parse(site.call("HISTORY", key, "WITHCAUSE"))
        assert [change["cause"] for change in changes] == ["expiry", "client", "client"]
    kvorum(site, "rewind", "0", "--to", good, "--until", changes[1]["cursor"], "--yes")
    assert [site.call("GET", "u"), site.call("HGET", "h", "f")] == ["ada", "1"]


def test_rewind_of_elements(cluster: Cluster) -> None:
    """Single elements are undone while others keep their later writes, and a renewed session stays."""
    site = with_history(cluster)

    def run(lines: str) -> str:
        for line in lines.split(";"):
            site.call(*line.split())
        return now(site)

    end_ms = int(time.time() * 1000) + 300
    good = run(f"NAMESPACE SET 0 expiry held;HSET h mail a seen 1 name n;ZADD z 0.1 a 2 b;SADD s a;SET session old PXAT {end_ms}")
    bad = run("HSET h mail broken seen 2 name broken;ZADD z 9 a 3 c;SADD s b;SREM s a;SET session new EX 5000;NAMESPACE SET 0 expiry active")
    run("HSET h name later;ZADD z 4 d")
    until("the first time to live has ended", 10, lambda: time.time() * 1000 > end_ms + 1)
    period = ["rewind", "0", "--to", good, "--until", bad]
    assert "would restore 1 key " in kvorum(site, *period, "--field", "mail") and site.call("HGET", "h", "mail") == "broken"
    kvorum(site, *period, "--field", "mail", "--yes")
    assert [site.call("HMGET", "h", "mail", "seen"), site.call("GET", "session")] == [["a", "2"], "new"]
    kvorum(site, *period, "--elements", "--yes", status=2)
    assert [site.call("HMGET", "h", "mail", "seen", "name"), site.call("ZRANGE", "z", 0, -1), site.call("SMEMBERS", "s")] == [["a", "1", "later"], ["a", "b", "d"], ["a"]]
    assert site.call("GET", "session") == "old" and site.call("TTL", "session") > 4000
    kvorum(site, "rewind", "0", "--to", good, "--key", "session", "--expire", "--yes")
    assert site.call("EXISTS", "session") == 0


def test_rewind_of_expiry_times(cluster: Cluster) -> None:
    """Regression test: a rewind of elements compared only their values, and skipped a key that had lost its last one."""
    site = with_history(cluster)
    for key in ("fields", "pending", "expired"):
        site.call("HSET", key, "a", 1, "b", 2)
    site.call("HSET", "only", "mail", "x")
    good = now(site)
    for line in ("HDEL only mail", "EXPIRE pending 500", "HEXPIRE fields 500 FIELDS 1 b", "HPEXPIRE fields 500 FIELDS 1 a", "PEXPIRE expired 500"):
        site.call(*line.split())
    period = ["rewind", "0", "--to", good, "--until", now(site), "--yes"]
    until("the key has expired", 10, lambda: not site.call("EXISTS", "expired"))
    kvorum(site, *period, "--field", "mail")
    assert site.call("HGET", "only", "mail") == "x"
    kvorum(site, *period, "--elements")
    assert [*site.call("HTTL", "fields", "FIELDS", 2, "a", "b"), site.call("TTL", "pending"), site.call("TTL", "expired")] == [-1] * 4

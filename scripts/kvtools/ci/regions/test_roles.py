"""Regression tests for a change of roles, with a link of one namespace and with that of the whole cluster."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kvtools.ci.regions.rig import bring_back, has_copied_again, kvorum, linked, lose, run_in, start
from kvtools.harness.cluster import Cluster
from kvtools.harness.regions import Site
from kvtools.harness.resp import Connection, Error, errors_in
from kvtools.harness.wait import until

# Each size of a site is tested with one kind of link, and the other way round in the next test.
LINKS = pytest.mark.parametrize(("count", "is_whole"), [(1, False), (3, True)])
OTHER_LINKS = pytest.mark.parametrize(("count", "is_whole"), [(1, True), (3, False)])


def link_of(site: Site) -> list[str]:
    return [] if site.is_whole else ["0"]


def sentinel(site: Site) -> Connection:
    host, port = site.node.listener("sentinel").rsplit(":", 1)
    return Connection(host, int(port), 60)


def names_primary(asked: Site, primary: Site) -> bool:
    with sentinel(asked) as connection:
        named = connection.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "0")
    return named in [[node.host, str(node.port)] for node in primary.nodes]


def is_closed(connection: Connection) -> bool:
    try:
        # A blocked command may still be refused before its connection is closed.
        assert connection.read().code == "READONLY"
        connection.read()
    except ConnectionError:
        return True
    return False


@LINKS
def test_clients_follow(cluster: Cluster, count: int, is_whole: bool) -> None:
    """The standby's sentinel named itself, no route showed the role, and subscribers stayed at the former primary."""
    source, standby = linked(cluster, count, is_whole, "--sentinel", "127.0.0.1:0")

    def statuses(path: str) -> list[int]:
        return [site.node.request("GET", path)[0] for site in (source, standby)]

    until("both sentinels name the source", 30, lambda: names_primary(source, source) and names_primary(standby, source))
    assert [statuses("/primaryz"), statuses("/readyz"), statuses("/primaryz?namespace=none")] == [[200, 503], [200, 200], [503, 503]]
    assert statuses("/primaryz?namespace=1") == [200, 503 if is_whole else 200]

    with source.node.connect(30) as subscriber, source.node.connect(30) as worker, sentinel(source) as events:
        subscriber.call("SUBSCRIBE", "news")
        events.call("SUBSCRIBE", "+switch-master")
        worker.send(["BLPOP", "jobs", 0])
        until("the worker waits", 60, lambda: "blocked_clients:1" in source.call("INFO", "clients"))
        source.act("SWITCH")

        assert is_closed(subscriber) and is_closed(worker)
        ports = [str(node.port) for node in standby.nodes]
        until("the switch is announced", 30, lambda: events.read()[2].split()[-1] in ports, every=0)

    # Regression test: clients stayed for ever if a sentinel that had not learned of the switch directed them back.
    with source.node.connect(30) as subscriber, source.node.connect(30) as writer, source.node.connect(30) as reader:
        subscriber.call("SUBSCRIBE", "news")
        writer.send(["SET", "a", 1])
        reader.call("GET", "a")
        assert is_closed(subscriber) and is_closed(writer) and reader.call("GET", "a") is None

    until("both sentinels name the new primary", 30, lambda: names_primary(source, standby) and names_primary(standby, standby))
    assert statuses("/primaryz") == [503, 200]
    lose(standby)
    until("the sentinel names no primary", 30, lambda: not names_primary(source, standby))
    assert not names_primary(source, source)


@OTHER_LINKS
def test_wait(cluster: Cluster, count: int, is_whole: bool) -> None:
    """A write that has waited survives its region. The source shows the lag, and a wait for a lost standby times out."""
    source, standby = linked(cluster, count, is_whole)
    assert "no standby" in standby.node.attempt("STANDBY", "WAIT", 10).text
    for number in range(30):
        source.call("SET", "a", number)
        assert source.nodes[-1].call("STANDBY", "WAIT", 0) == 1
        assert standby.call("GET", "a") == str(number)

    term = source.status()["term"]
    assert source.call("STANDBY", "WAIT", 0, "TERM", term) == 1
    source.cut()
    source.call("SET", "a", "lost")
    assert source.call("STANDBY", "WAIT", 700) == 0
    until("the source shows the lag", 30, lambda: float(source.status()["lag_seconds"]) > 2, explain=source.status)
    assert "kvorum_standby_lag_seconds{" in source.node.get("/metrics")

    lose(source)
    assert "may be missing" in kvorum(standby, "standby", "promote", *link_of(standby), "--dry-run")
    assert standby.status()["role"] == "standby"
    standby.act("PROMOTE")
    assert standby.call("GET", "a") == "29"

    # Regression test: a wait that a client sent again to the new primary confirmed the lost write.
    bring_back(source)
    source.await_role("superseded")
    source.act("REJOIN")
    assert standby.call("STANDBY", "WAIT", 120_000, "TERM", standby.status()["term"]) == 1
    assert standby.call("STANDBY", "WAIT", 120_000, "TERM", term) == 0


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_wait_during_promotion(cluster: Cluster, count: int) -> None:
    """Regression test: a wait that began before the promotion had raised the term confirmed a lost write."""
    source, standby = linked(cluster, count, True)
    term = source.status()["term"]
    source.cut()
    source.call("SET", "a", "lost")
    lose(source)

    def first_accepted_wait() -> object:
        deadline = time.monotonic() + 120
        with standby.node.connect() as connection:
            while True:
                [reply] = connection.pipeline(["STANDBY", "WAIT", 120_000, "TERM", term])
                if not isinstance(reply, Error) or time.monotonic() > deadline:
                    return reply

    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(first_accepted_wait)
        standby.act("PROMOTE")
        bring_back(source)
        source.await_role("superseded")
        source.act("REJOIN")
        assert waiting.result() == 0


@LINKS
def test_verify(cluster: Cluster, count: int, is_whole: bool) -> None:
    """A verification passes during writes, and finds a value and an element that the link has corrupted."""
    source = Site(start(cluster, count).nodes, is_whole=is_whole)
    standby = Site(start(cluster, 1, "--database-shards", "7").nodes, is_whole=is_whole)
    source.call("EVAL", "for n = 1, 3000 do redis.call('SET', 'key:' .. n, n) end", 0)
    for first in range(0, 1200, 100):
        source.call("HSET", "large", *(word for field in range(first, first + 100) for word in (field, os.urandom(8000))))
    standby.follow(source)

    with ThreadPoolExecutor(1) as pool:
        verified = pool.submit(kvorum, standby, "standby", "verify", *link_of(standby))
        while not verified.done():
            source.call("EVAL", "redis.call('HINCRBY', 'large', 'n', 1) redis.call('INCR', 'key:1')", 0)
    assert "compared 3001 keys" in verified.result() and ": 0 differ" in verified.result()

    original, corrupted = os.urandom(20), os.urandom(20)
    for relay in source.relays:
        relay.corruption = (original, corrupted)
    for command in ("SET key:7", "HSET large 999"):
        source.call(*command.split(), original)
        standby.catch_up()
    lines = kvorum(standby, "standby", "verify", *link_of(standby), status=2).splitlines()
    assert sorted(lines[:-1]) == ['namespace 0: "key:7" differs', 'namespace 0: "large" differs']
    assert standby.node.get_json("/v1/ns/0")["history"] == ("1h" if is_whole else "0")


def test_compression(cluster: Cluster) -> None:
    source, standby = linked(cluster, 1, False)
    before = source.traffic
    value = '{"customer": "Ada Lovelace", "status": "paid", "items": []}' * 16
    source.call("EVAL", "for n = 1, 2000 do redis.call('SET', 'order:' .. n, ARGV[1]) end", 0, value)
    standby.catch_up()
    assert standby.call("DBSIZE") == 2000 and source.traffic - before < 2000 * len(value) / 10


@LINKS
def test_renewed_during_outage(cluster: Cluster, count: int, is_whole: bool) -> None:
    """A standby discarded collections by its own clock, and then fetched them whole for every late renewal."""
    source, standby = linked(cluster, count, is_whole)
    keys = [f"hash:{number}" for number in range(10)]
    for key in keys:
        source.call("HSET", key, *(word for field in range(300) for word in (field, os.urandom(1000))))

    def renew(milliseconds: int) -> None:
        source.call("EVAL", "for _, key in ipairs(KEYS) do redis.call('PEXPIRE', key, ARGV[1]) end", len(keys), *keys, milliseconds)

    def has_expired_at_standby() -> bool:
        renew(4000)
        return bool(standby.call("EXISTS", *keys) == 0)

    renew(4000)
    standby.catch_up()
    source.cut()
    until("the keys have expired at the standby", 30, has_expired_at_standby, every=0.2)
    renew(600_000)

    before = source.traffic
    source.cut(False)
    standby.catch_up()
    assert [standby.call("HLEN", key) for key in keys] == [300] * len(keys)
    assert source.traffic - before < 300_000


@OTHER_LINKS
@pytest.mark.slow
def test_history_outlasts_outage(cluster: Cluster, count: int, is_whole: bool) -> None:
    """After a cut that outlasted the history, the standby copied again, and the unreplicated writes could not be exported."""
    source, standby = linked(cluster, count, is_whole)
    source.call("NAMESPACE", "CREATE", "clock", "history", "5s")
    source.call("NAMESPACE", "SET", 0, "history", "5s")
    standby.catch_up()
    for site in (source, standby):
        site.cut()
    source.call("SET", "unreplicated", 1)

    # The history of this namespace is not held for a standby of database 0. The members of a cluster are held for longer.
    cursor = run_in(source, "clock", ["CHANGES", "$"])[0][0]
    begun = time.monotonic()
    until("the history would be gone", 60, lambda: errors_in(run_in(source, "clock", ["CHANGES", cursor])) or time.monotonic() - begun > 9)

    standby.act("PROMOTE")
    for site in (source, standby):
        site.cut(False)
    source.await_role("superseded")
    path = cluster.directory / "unreplicated"
    until("the changes are saved", 30, lambda: source.status()["unreplicated_after"])
    assert "saved 1 written keys" in kvorum(source, "standby", "export", *link_of(source), str(path))
    source.act("REJOIN")
    source.catch_up()
    assert source.call("EXISTS", "unreplicated") == 0 and not has_copied_again(source)


@LINKS
@pytest.mark.slow
def test_successor_lost_during_rejoin(cluster: Cluster, count: int, is_whole: bool) -> None:
    """A former primary that had to copy could not be promoted, although it still had its data."""
    source, standby = linked(cluster, count, is_whole)
    source.call("SET", "large", os.urandom(2 << 20))
    standby.catch_up()
    source.cut()
    source.call("FLUSHDB")
    source.call("SET", "own", 1)
    standby.act("PROMOTE")
    source.await_role("superseded")

    assert "pass --force" in kvorum(source, "standby", "promote", *link_of(source), status=1)
    assert standby.status()["role"] == "primary"
    for relay in standby.relays:
        relay.bytes_per_second = 100_000
    source.cut(False)
    source.act("REJOIN")
    source.await_role("copying")

    lose(standby)
    source.act("PROMOTE")
    assert [source.call("KEYS", "*"), source.call("INCR", "own")] == [["own"], 2]


@OTHER_LINKS
def test_forced_during_first_copy(cluster: Cluster, count: int, is_whole: bool) -> None:
    """A standby that was promoted without a copy did not watch its former source, so both could stay primaries."""
    source, standby = (Site(start(cluster, count).nodes, is_whole=is_whole) for _ in range(2))
    source.call("SET", "large", os.urandom(4 << 20))
    for relay in source.relays:
        relay.bytes_per_second = 100_000
    source.act("ADD", standby.url)
    standby.act("FOLLOW", source.url)
    assert "no complete copy" in kvorum(standby, "standby", "promote", *link_of(standby), "--dry-run")
    assert "begins at the primary" in kvorum(standby, "standby", "switch", *link_of(standby), "--dry-run", status=1)

    standby.act("PROMOTE", "FORCE")
    source.await_role("superseded")
    source.act("PROMOTE", "FORCE")
    standby.await_role("superseded")


def test_hung_source_node(cluster: Cluster) -> None:
    """Each new connection of a standby began with the first node of its source again, and waited for it if it hung."""
    node = start(cluster).node
    source, standby = Site([node, node]), start(cluster)
    source.act("ADD", standby.url)
    hung = source.relays[0]
    hung.bytes_per_second = 0.001
    standby.act("FOLLOW", source.url)
    standby.await_role("standby")

    sent = hung.bytes
    source.call("SET", "a", 1)
    standby.act("FOLLOW", source.url)
    standby.catch_up()
    assert standby.call("GET", "a") == "1" and hung.bytes == sent


@OTHER_LINKS
def test_abandoned_wait(cluster: Cluster, count: int, is_whole: bool) -> None:
    """A wait with a timeout kept its connection after the client had gone."""
    source, _ = linked(cluster, count, is_whole)
    source.cut()
    source.call("SET", "a", 1)

    def is_connected() -> bool:
        return "name=waiter" in source.call("CLIENT", "LIST")

    with source.node.connect(60) as waiter:
        waiter.call("CLIENT", "SETNAME", "waiter")
        waiter.send(["STANDBY", "WAIT", 600_000])
        assert is_connected()
    until("the connection is closed", 30, lambda: not is_connected())


@pytest.mark.parametrize("count", [1, 3])
def test_other_databases_after_restart(cluster: Cluster, count: int) -> None:
    """Commands that named another database did not wait for a restarted node to ask for its role."""
    source = start(cluster, count)
    standby = Site(start(cluster).nodes, round_trip=0.3)
    standby.follow(source)
    run_in(source, 1, ["SET", "a", 1])
    lose(source)
    standby.act("PROMOTE")

    source.cut(False)
    for node in source.nodes:
        node.launch()
    source.node.wait_ready()
    commands: list[list[list[Any]]] = [[["COPY", "a", "b", "DB", 0]], [["MOVE", "a", 0]], [["MULTI"], ["SELECT", 0], ["SET", "c", 1], ["SELECT", 1], ["EXEC"]]]
    with ThreadPoolExecutor() as pool:
        replies = list(pool.map(lambda some: run_in(source, 1, *some)[-1], commands))
    assert all(errors_in(reply) for reply in replies), replies
    source.await_role("standby")


def test_long_script(cluster: Cluster) -> None:
    """The locks of a script across groups stopped all replication until it ended."""
    source, standby = start(cluster, 3), start(cluster)
    standby.follow(source)
    script = "redis.call('MSET', KEYS[1], 1, KEYS[2], 1, KEYS[3], 1) local n = 0 for i = 1, ARGV[1] do n = n + i end"
    begun = time.monotonic()
    source.call("EVAL", script, 3, "a", "b", "c", 20_000_000)
    rounds = int(20_000_000 * 4 / (time.monotonic() - begun))
    source.call("DEL", "a", "b", "c")

    with ThreadPoolExecutor(1) as pool, source.node.connect(120) as runner:
        running = pool.submit(runner.pipeline, ["EVAL", script, 3, "a", "b", "c", rounds])
        # Each of these writes is sent after the previous one has been replicated, so the later ones begin during the script.
        for number in range(3):
            source.call("SET", "other", number)
            until("the write is replicated", 60, lambda: standby.call("GET", "other") == str(number))  # noqa: B023
        assert standby.call("EXISTS", "a", "b", "c") == 0
        has_written = not errors_in(running.result())
    standby.catch_up()
    assert standby.call("EXISTS", "a", "b", "c") == 3 * has_written


@OTHER_LINKS
def test_expiry_across_promotion(cluster: Cluster, count: int, is_whole: bool) -> None:
    """A key that expired before a promotion got no event, and the former primary's own expiry kept it from rejoining."""
    source, standby = (Site(start(cluster, count).nodes, is_whole=is_whole) for _ in range(2))
    for site in (source, standby):
        site.call("CONFIG", "SET", "notify-keyspace-events", "Ex")
    standby.follow(source)

    with source.node.connect(60) as at_source, standby.node.connect(60) as at_standby:
        for subscriber in (at_source, at_standby):
            subscriber.call("SUBSCRIBE", "__keyevent@0__:expired")
        source.call("SET", "session", 1, "PX", 3000)
        standby.catch_up()
        source.cut()
        assert at_source.read()[2] == "session"
        until("the key has expired at the standby", 30, lambda: not standby.call("EXISTS", "session"))

        standby.act("PROMOTE")
        assert at_standby.read()[2] == "session"
    source.cut(False)
    source.await_role("standby")


@pytest.mark.slow
def test_position_stays_hidden(cluster: Cluster) -> None:
    """KEYS in a transaction listed the standby's position if both were in one batch."""
    source, standby = start(cluster), start(cluster, 3)
    standby.follow(source)

    def list_keys() -> set[str]:
        with standby.node.connect(60) as connection:
            return {key for _ in range(200) for key in connection.pipeline(["MULTI"], ["KEYS", "*"], ["EXEC"])[2][0]}

    with ThreadPoolExecutor() as pool:
        readers = [pool.submit(list_keys) for _ in range(2 * len(standby.nodes))]
        while not all(reader.done() for reader in readers):
            source.call("MSET", "a", 1, "b", 2, "c", 3)
    assert set().union(*(reader.result() for reader in readers)) <= {"a", "b", "c"}


@OTHER_LINKS
def test_retry_across_switch(cluster: Cluster, count: int, is_whole: bool) -> None:
    """A retry with a request id was executed again at the new primary, which may have other shards."""
    source = Site(start(cluster, count).nodes, is_whole=is_whole)
    standby = Site(start(cluster, count, "--database-shards", "7").nodes, is_whole=is_whole)
    standby.follow(source)

    def send(site: Site) -> list[Any]:
        with site.node.connect(60) as connection:
            return [connection.pipeline(["CLIENT", "REQUESTID", f"id{number}"], ["INCR", f"n{number}"])[1] for number in range(100)]

    assert send(source) == [1] * 100
    source.act("SWITCH")
    assert send(standby) == [1] * 100


def test_previous_release(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """A namespace is linked with one of the previous release, in both directions. KVORUM_PREVIOUS names its program."""
    if not (previous := os.environ.get("KVORUM_PREVIOUS")):
        pytest.skip("KVORUM_PREVIOUS is not set")
    # A node refuses to start with a variable that resembles one of its settings.
    monkeypatch.delenv("KVORUM_PREVIOUS")
    node = cluster.add(standalone=True)
    node.program = previous
    old, new = Site([node.start()]), start(cluster, 3)
    old.call("SET", "first", 1)
    new.follow(old)

    for source, standby in ((old, new), (new, old)):
        source.call("INCR", "n")
        assert source is old or source.call("STANDBY", "WAIT", 0) == 1
        standby.catch_up()
        source.act("SWITCH")
    assert old.call("MGET", "first", "n") == ["1", "2"]

    lose(old)
    new.act("PROMOTE")
    bring_back(old)
    old.await_role("standby")

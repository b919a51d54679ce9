"""Search indexes beside crashes, users, flushes, standbys, backups and migrations."""

import json
import select
import signal
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any
from urllib.request import Request, urlopen

import pytest

from kvtools.ci.regions.rig import bring_back, kvorum, linked, lose, run_in, start
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.groups import set_groups
from kvtools.harness.regions import Site
from kvtools.harness.resp import Error, Word
from kvtools.harness.usage import peak_mib
from kvtools.harness.wait import until

CREATE = (
    "FT.CREATE items PREFIX 1 item: STOPWORDS 1 very SCHEMA name AS title TEXT WEIGHT 2 NOSTEM colour TAG SEPARATOR ; "
    "price NUMERIC SORTABLE place VECTOR HNSW 8 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 M 4"
).split()
COLOURS = ["red", "green", "blue"]
ITEMS = 300

on_one_and_three = pytest.mark.parametrize("count", [1, 3])


def fill(site: Site) -> None:
    site.call(*CREATE)
    with site.node.connect(60) as connection:
        for number in range(ITEMS):
            name = "very " * (number % 4) + "small " * (number % 7) + COLOURS[number % 3]
            connection.call("HSET", f"item:{number}", "name", name, "colour", COLOURS[number % 3], "price", number, "place", struct.pack("<f", number))


def info(site: Site) -> dict[str, Any]:
    reply = site.call("FT.INFO", "items")
    return dict(zip(reply[::2], reply[1::2], strict=True))


def await_index(site: Site) -> None:
    until("the index is complete", 60, lambda: info(site)["indexing"] == 0)


def results(site: Site) -> list[Any]:
    searches: list[list[Word]] = [
        ["@colour:{red} @price:[100 200]", "SORTBY", "price", "DESC", "LIMIT", 5, 3, "RETURN", 1, "price"],
        ["small red", "WITHSCORES", "NOCONTENT"],
        ["@colour:{blue}=>[KNN 3 @place $at]", "PARAMS", 2, "at", struct.pack("<f", 50.2), "NOCONTENT", "DIALECT", 2],
    ]
    return [site.call("FT.SEARCH", "items", *words) for words in searches]


@on_one_and_three
def test_restart(cluster: Cluster, count: int) -> None:
    """The results are the same before and after indexing, after kill -9, and with another number of groups."""
    site = start(cluster, count)
    fill(site)
    expected = results(site)
    assert expected[0] == [33, "item:183", ["price", "183"], "item:180", ["price", "180"], "item:177", ["price", "177"]]
    assert expected[2] == [3, "item:50", "item:53", "item:47"]

    await_index(site)
    assert results(site) == expected
    lose(site)
    bring_back(site)
    assert results(site) == expected
    await_index(site)
    if count > 1:
        set_groups(site.nodes, [0], 1)
    assert results(site) == expected and info(site)["num_docs"] == ITEMS


@on_one_and_three
def test_definitions(cluster: Cluster, count: int) -> None:
    """Concurrent clients create each index exactly once. DD and a flush delete what they do in Redis."""
    site = start(cluster, count)
    with ThreadPoolExecutor(8) as pool:
        replies = list(pool.map(lambda number: site.nodes[number % count].attempt("FT.CREATE", f"i{number // 2}", "SCHEMA", "a", "TAG"), range(16)))
    assert replies.count("OK") == 8 and all(reply == "OK" or reply.text == "Index already exists" for reply in replies)
    assert site.nodes[-1].call("FT._LIST") == [f"i{number}" for number in range(8)]
    assert run_in(site, 1, ["FT._LIST"], CREATE, ["FT.SEARCH", "items", "*"]) == [[], "OK", [0]]
    assert "strong" in run_in(site, "entity", CREATE)[0].text
    assert "not allowed" in run_in(site, 0, ["MULTI"], ["FT.SEARCH", "i0", "*"])[1].text

    fill(site)
    site.call("SET", "item:text", "stays")
    site.call("FT.DROPINDEX", "items", "DD")
    assert site.call("KEYS", "*") == ["item:text"]
    assert "no such index" in site.nodes[-1].attempt("FT.SEARCH", "items", "*").text

    site.call("FLUSHDB")
    assert site.call("DBSIZE") == 0 and site.nodes[-1].call("FT._LIST") == [] and run_in(site, 1, ["FT._LIST"]) == [["items"]]

    body = json.dumps([["FT.SEARCH", "items", "*"], ["FLUSHALL"]]).encode()
    with urlopen(Request(f"http://{site.node.http}/v1/ns/1/commands", body, {"Content-Type": "application/json"}), timeout=60) as response:
        found, flushed = json.load(response)["replies"]
    assert found == [0] and flushed == "OK" and run_in(site, 1, ["FT._LIST"]) == [[]]


@on_one_and_three
def test_permissions(cluster: Cluster, count: int) -> None:
    """A user learns nothing of an index unless it may read all of its keys, and DD needs the right to delete them."""
    site = start(cluster, count)
    fill(site)
    users = {"reader": ["%R~item:*"], "partial": ["~item:1*"], "writer": ["%W~*"], "elsewhere": ["~*", "db=1"]}
    for name, rules in users.items():
        site.call("ACL", "SETUSER", name, "on", ">secret", "+@all", *rules)

    for name in ["partial", "writer", "elsewhere"]:
        login = ["AUTH", name, "secret"]
        _, *replies = run_in(site, 0, login, ["FT.SEARCH", "items", "*"], ["FT.INFO", "items"], ["FT.DROPINDEX", "items"], ["FT.CREATE", "all", "SCHEMA", "a", "TAG"])
        assert [reply.code for reply in replies] == ["NOPERM"] * 4, name
    assert run_in(site, 0, ["AUTH", "partial", "secret"], ["FT._LIST"])[1] == []

    _, found, dropped = run_in(site, 0, ["AUTH", "reader", "secret"], ["FT.SEARCH", "items", "*", "LIMIT", 0, 0], ["FT.DROPINDEX", "items", "DD"])
    assert found == [ITEMS] and dropped.code == "NOPERM" and info(site)["num_docs"] == ITEMS


@on_one_and_three
def test_standby(cluster: Cluster, count: int) -> None:
    """The standby of a cluster gets the indexes, and answers searches."""
    source, standby = linked(cluster, count, True)
    fill(source)
    assert source.call("STANDBY", "WAIT", 0) == 1
    assert results(standby) == results(source)
    assert standby.node.attempt("FT.DROPINDEX", "items").code == "READONLY"

    source.call("FT.DROPINDEX", "items")
    assert source.call("STANDBY", "WAIT", 0) == 1 and standby.call("FT._LIST") == []


@on_one_and_three
def test_copies(cluster: Cluster, count: int) -> None:
    """A restored backup, a restored namespace and the target of a migration have the same index."""
    source = start(cluster, count)
    source.call("CONFIG", "SET", "notify-keyspace-events", "EA")
    fill(source)
    await_index(source)
    backup = str(cluster.directory / "backup")
    kvorum(source, "backup", backup)

    restored, of_namespace, migrated = (Site([cluster.add(standalone=True)]) for _ in range(3))
    subprocess.run([source.node.program, "restore", backup, "--data", restored.nodes[0].data], check=True, capture_output=True, timeout=120)
    for site in (restored, of_namespace, migrated):
        site.nodes[0].start()
    kvorum(of_namespace, "restore", backup, "--namespace", "0", "--work-dir", str(cluster.directory))

    work = ["--work-dir", str(cluster.directory / "migration")]
    command = [source.node.program, "migrate", f"redis://{source.node.resp}", "--scan", "--server", migrated.node.resp, *work]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as migration:
        try:
            until("the keys are copied", 60, lambda: migrated.call("DBSIZE") >= ITEMS)
            kvorum(migrated, "migrate", "--switch", "--leave-open", *work)
        finally:
            migration.kill()

    for site in (restored, of_namespace, migrated):
        await_index(site)
        assert results(site) == results(source) and info(site) == info(source)


@on_one_and_three
def test_replies_that_clients_rely_on(cluster: Cluster, count: int) -> None:
    """Regression test: Redis OM for Node compares the whole text of errors, and node-redis 4 reads FT.INFO by position."""
    site = start(cluster, count)
    node = site.nodes[-1]
    for command in ("FT.DROPINDEX", "FT.INFO"):
        assert node.attempt(command, "items").text == "Unknown index name"

    fill(site)
    assert node.attempt(*CREATE).text == "Index already exists"
    reply = node.call("FT.INFO", "items")
    assert reply[8:10] == ["num_docs", ITEMS]
    assert reply[38::2] == ["hash_indexing_failures", "indexing", "percent_indexed", "gc_stats", "cursor_stats", "stopwords_list"]


@pytest.mark.parametrize("command", ["search", "drop"])
def test_replaced_index(cluster: Cluster, command: str) -> None:
    """Regression test: a node with an old map used a definition that had been replaced, and DD then deleted other keys."""
    nodes = cluster.start(3)
    nodes[0].call("HSET", "kept:1", "tag", "x")
    leader, follower, _ = leader_first(nodes)
    leader.call("HSET", "temporary:1", "tag", "x")
    leader.call("FT.CREATE", "index", "PREFIX", 1, "kept:", "SCHEMA", "tag", "TAG")

    with follower.connect(60) as connection:
        connection.call("FT.INFO", "index")
        follower.signal(signal.SIGSTOP)
        leader.call("FT.DROPINDEX", "index")
        leader.call("FT.CREATE", "index", "PREFIX", 1, "temporary:", "SCHEMA", "tag", "TAG")
        connection.send(["FT.SEARCH", "index", "*", "NOCONTENT"] if command == "search" else ["FT.DROPINDEX", "index", "DD"])
        follower.signal(signal.SIGCONT)
        reply = connection.read()

    if command == "search":
        assert reply == [1, "temporary:1"]
    else:
        assert reply == "OK" and leader.call("KEYS", "*") == ["kept:1"]


@on_one_and_three
def test_dropped_database(cluster: Cluster, count: int) -> None:
    """Regression test: a numbered database kept its indexes, together with its other settings."""
    site = start(cluster, count)
    fill(site)
    site.call("NAMESPACE", "DROP", 0)
    assert site.nodes[-1].call("FT._LIST") == []


@on_one_and_three
def test_large_document(cluster: Cluster, count: int) -> None:
    """Regression test: a document whose fields exceeded the memory was left out silently, and RETURN had less memory than the index."""
    site = start(cluster, count, "--memory", "128MiB")
    site.call("JSON.SET", "large", "$", json.dumps({"tag": "a", "numbers": [1] * 600_000}, separators=(",", ":")))
    site.call("FT.CREATE", "tags", "ON", "JSON", "SCHEMA", "$.tag", "AS", "tag", "TAG")
    assert site.call("FT.SEARCH", "tags", "@tag:{a}", "RETURN", 1, "tag") == [1, "large", ["tag", "a"]]

    site.call("FT.CREATE", "twice", "ON", "JSON", "SCHEMA", "$.numbers", "AS", "a", "NUMERIC", "$.numbers", "AS", "b", "NUMERIC")
    assert "the fields of the document 'large'" in site.node.attempt("FT.SEARCH", "twice", "*").text


@on_one_and_three
def test_last_page(cluster: Cluster, count: int) -> None:
    """Regression test: each of several groups loaded all documents before the page, and so exceeded the limit on results."""
    site = start(cluster, count, "--memory", "64MiB")
    site.call("FT.CREATE", "all", "SCHEMA", "number", "NUMERIC")
    for number in range(400):
        site.call("HSET", f"key:{number}", "number", number, "padding", "x" * 100_000)
    if count > 1:
        set_groups(site.nodes, [0], 2)

    page = site.call("FT.SEARCH", "all", "*", "SORTBY", "number", "LIMIT", 397, 2)
    assert page == [400, "key:397", ["number", "397", "padding", "x" * 100_000], "key:398", ["number", "398", "padding", "x" * 100_000]]
    assert site.call("FT.SEARCH", "all", "*", "LIMIT", 400, 2) == [400]


def test_results_of_one_node(cluster: Cluster) -> None:
    """Regression test: a standalone node had the limit on the results that one node can send to another."""
    site = start(cluster, 1, "--memory", "1GiB")
    site.call("FT.CREATE", "all", "SCHEMA", "tag", "TAG")
    for number in range(70):
        site.call("HSET", f"key:{number}", "tag", "a", "padding", "x" * 1_000_000)
    assert len(site.call("FT.SEARCH", "all", "*", "LIMIT", 0, 70)) == 141


def prepare_endless_search(site: Site) -> list[Word]:
    """Returns a search that would take minutes."""
    site.call("FT.CREATE", "texts", "SCHEMA", "text", "TEXT")
    site.call("HSET", "long", "text", " ".join(f"{number:0100}" for number in range(50_000)))
    query = " | ".join(f"%{'x' * 96}{number:04}%" for number in range(1000))
    return ["FT.SEARCH", "texts", query, "NOCONTENT", "DIALECT", 2]


@on_one_and_three
def test_timeout(cluster: Cluster, count: int) -> None:
    """Regression test: a forwarded search was never given more than the time of its first attempt."""
    site = start(cluster, count)
    search = prepare_endless_search(site)
    for node in site.nodes:
        assert "Timeout limit" in node.attempt(*search, "TIMEOUT", 1100, timeout=120).text


@on_one_and_three
def test_deletion_of_many(cluster: Cluster, count: int) -> None:
    """Regression test: DD failed if the keys of one search exceeded the memory for its results."""
    site = start(cluster, count, "--memory", "64MiB")
    site.call("FT.CREATE", "wide", "PREFIX", 1, "w[*", "SCHEMA", "n", "NUMERIC")
    with site.node.connect(60) as connection:
        for first in range(0, 12_000, 500):
            writes: list[list[Word]] = [["HSET", f"w[*{number:0700}", "n", number] for number in range(first, first + 500)]
            connection.pipeline(*writes)
    site.call("HSET", "w[*unfit", "n", "text")

    site.call("FT.DROPINDEX", "wide", "DD")
    assert site.call("KEYS", "*") == ["w[*unfit"]


@on_one_and_three
def test_abandoned(cluster: Cluster, count: int) -> None:
    """Regression test: long searches kept their turns after their clients had left, and the wait for a turn had no limit."""
    node = leader_first(cluster.start(3))[0] if count > 1 else start(cluster).node
    search = prepare_endless_search(Site([node]))
    with node.connect() as one, node.connect() as other:
        for connection in (one, other):
            connection.send([*search, "TIMEOUT", 0])
        assert "Timeout limit" in node.attempt(*search, "TIMEOUT", 1500, timeout=120).text

    until("the searches have ended", 60, lambda: "cmd=ft.search" not in node.call("CLIENT", "LIST"))


@on_one_and_three
def test_memory(cluster: Cluster, count: int) -> None:
    """Regression test: unread results, and the words of a large text, were outside the memory budget."""
    site = start(cluster, count, "--memory", "128MiB")
    site.call("FT.CREATE", "texts", "SCHEMA", "text", "TEXT")
    site.call("HSET", "words", "text", "b " * 7_000_000)
    for number in range(100):
        site.call("HSET", f"large:{number}", "text", "large", "padding", "x" * 100_000)
    assert site.call("FT.SEARCH", "texts", "absent", "TIMEOUT", 0) == [0]
    site.call("DEL", "words")

    with ExitStack() as stack:
        unread = [stack.enter_context(site.node.connect()) for _ in range(40)]
        for connection in unread:
            connection.send(["FT.SEARCH", "texts", "large", "LIMIT", 0, 100])
        assert site.call("FT.SEARCH", "texts", "large", "LIMIT", 0, 0) == [100]
        sockets = [connection.socket for connection in unread]
        until("some results have been sent", 60, lambda: len(select.select(sockets, [], [], 0)[0]) >= 4)

    assert peak_mib(site.nodes) < 256


@on_one_and_three
def test_waiting_searches(cluster: Cluster, count: int) -> None:
    """Regression test: searches that waited for their turn filled the memory of clients, and were disconnected."""
    site = start(cluster, count, "--memory", "128MiB")
    search = prepare_endless_search(site)

    with ThreadPoolExecutor(60) as pool:
        replies = [pool.submit(site.node.attempt, *search, "TIMEOUT", 5000, timeout=120) for _ in range(60)]
        assert all("Timeout limit" in reply.result().text for reply in replies)
    assert "closed the connection" not in site.node.output()


@on_one_and_three
def test_large_documents_take_turns(cluster: Cluster, count: int) -> None:
    """Regression test: each of several searches could take a quarter of the memory to parse a document."""
    site = start(cluster, count, "--memory", "256MiB")
    site.call("JSON.SET", "large", "$", json.dumps({"tag": "a", "numbers": [1] * 1_000_000}, separators=(",", ":")))
    site.call("FT.CREATE", "all", "ON", "JSON", "SCHEMA", "$.tag", "AS", "tag", "TAG", "$.numbers[*]", "AS", "number", "NUMERIC")

    def search() -> Any:
        reply = site.node.attempt("FT.SEARCH", "all", "@tag:{other}", "TIMEOUT", 0, timeout=120)
        # In a cluster, a search is refused after waiting five seconds for its turn, which happens on a slow machine.
        is_refused = count > 1 and isinstance(reply, Error) and reply.code == "TRYAGAIN"
        return None if is_refused else reply

    with ThreadPoolExecutor(12) as pool:
        replies = [pool.submit(until, "the search has had its turn", 120, search) for _ in range(12)]
        assert [reply.result() for reply in replies] == [[0]] * 12
    assert peak_mib(site.nodes) < 256


@on_one_and_three
def test_large_hash(cluster: Cluster, count: int) -> None:
    """Regression test: a hash whose fields exceeded the memory failed searches with a storage error that lacked its name."""
    site = start(cluster, count, "--memory", "128MiB")
    site.call("FT.CREATE", "texts", "SCHEMA", "a", "TEXT", "b", "TEXT", "c", "TEXT")
    for field in "abc":
        site.call("HSET", "large", field, "x" * 12_000_000)
    assert "the fields of the document 'large'" in site.node.attempt("FT.SEARCH", "texts", "word").text

    site.call("HDEL", "large", "b", "c")
    assert site.call("FT.SEARCH", "texts", "word") == [0]


@on_one_and_three
def test_slow_log(cluster: Cluster, count: int) -> None:
    """Regression test: searches, and flushes of a namespace with an index, were missing from the slow log."""
    site = start(cluster, count)
    site.call("FT.CREATE", "tags", "SCHEMA", "tag", "TAG")
    site.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
    site.call("FT.SEARCH", "tags", "@tag:{a}")
    site.call("FLUSHDB")

    logged = [entry[3] for entry in site.call("SLOWLOG", "GET", -1)]
    assert logged.count(["FT.SEARCH", "tags", "@tag:{a}"]) == 1
    assert logged.count(["FLUSHDB"]) == 1

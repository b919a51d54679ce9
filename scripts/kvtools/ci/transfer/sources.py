"""Tests of reading a server that is in use: a cache that is nearly full, and clusters."""

import contextlib
import json
import os
import re
import subprocess
from pathlib import Path

from kvtools.ci.transfer.rig import Client, Rig, assert_contents, contents
from kvtools.harness.network import free_ports
from kvtools.harness.processes import kill
from kvtools.harness.wait import until

PASSWORD = "secret"


def info(server: Client, name: str) -> int:
    found = re.search(rf"^{name}:(\d+)", server("INFO").decode(), re.M)
    assert found
    return int(found[1])


def full_cache(rig: Rig) -> None:
    """Regression test: the replies to a pipeline of DUMP, or to one for a large key, made the source evict keys."""
    source = rig.redis("--maxmemory-policy", "allkeys-lru")
    source.pipeline(("SET", f"value:{index}", os.urandom(200_000)) for index in range(100))
    source("SET", "string", os.urandom(6_000_000))
    for first in range(0, 600, 100):
        elements = [os.urandom(10_000) for _ in range(100)]
        source.pipeline([("RPUSH", "list", *elements), ("SADD", "set", *elements)])
        source.pipeline(("HSET", "hash", first + index, element) for index, element in enumerate(elements))
        source.pipeline(("ZADD", "zset", (first + index) / 7, element) for index, element in enumerate(elements))
        source.pipeline(("XADD", "stream", "*", "f", element) for element in elements)
    expected = contents(source)
    source("ACL", "SETUSER", "reader", "on", f">{PASSWORD}", "~*", "+@all", "-memory", "-watch")
    # The buffers of the test's own connections must not count as used memory.
    source = Client(source.address)
    source("CLIENT", "KILL", "SKIPME", "yes", "TYPE", "normal")
    source("CONFIG", "SET", "maxmemory", info(source, "used_memory") + 4_000_000)
    rig.run("import", f"redis://{source.address}", "--verify")
    assert info(source, "evicted_keys") == 0
    assert_contents(rig.target(), expected)
    # Without MEMORY USAGE, the sizes of strings are still known.
    source("DEL", "list", "set", "hash", "zset", "stream")
    source("CONFIG", "SET", "maxmemory", info(source, "used_memory") + 4_000_000)
    assert "101 written" in rig.run("import", f"redis://reader:{PASSWORD}@{source.address}")
    assert info(source, "evicted_keys") == 0
    # Keys that are evicted before the scan lists them cannot be named.
    rig.clear()
    process = rig.start("import", f"redis://{source.address}", "--max-rate", "4MB")
    until("the import writes", 60, lambda: process.poll() is not None or rig.target()("KEYS", "value:*"), every=0.01)
    source("CONFIG", "SET", "maxmemory", 10_000_000)
    assert process.wait(180) == 2 and "keys during the scan" in (rig.directory / "server.rejected").read_text()


def expiring_keys(rig: Rig) -> None:
    """Keys that expire at any point of a scan are not taken for lost ones."""
    source = rig.redis()
    source.pipeline(("SET", f"key:{index}", "x" * 100, "PX", 200 + index // 5) for index in range(10_000))
    assert " 0 rejected" in rig.run("import", f"redis://{source.address}", "--max-rate", "400KB")


def start_cluster(rig: Rig) -> tuple[list[Client], list[str]]:
    """Starts three primaries with a password and TLS. Returns plain clients, and the addresses for TLS."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    for words in (
        f"{request} -subj /CN=ca -keyout ca.key -out ca.crt",
        f"{request} -subj /CN=node -keyout node.key -out node.crt -CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
    ):
        subprocess.run(words.split(), cwd=rig.directory, check=True, capture_output=True)
    nodes: list[Client] = []
    addresses = []
    for index, (first, last) in enumerate([(0, 5000), (5001, 11000), (11001, 16383)]):
        tls_port, bus_port = free_ports(2)
        flags = f"""--cluster-enabled yes --cluster-config-file nodes{index}.conf --cluster-port {bus_port} --requirepass {PASSWORD}
            --tls-port {tls_port} --tls-cert-file node.crt --tls-key-file node.key --tls-ca-cert-file ca.crt --tls-auth-clients no --tls-cluster yes"""
        node = rig.redis(*flags.split())
        node.pipeline([("AUTH", PASSWORD), ("CLUSTER", "ADDSLOTSRANGE", first, last), ("CLUSTER", "SET-CONFIG-EPOCH", index + 1)])
        for other in nodes:
            other("CLUSTER", "MEET", "127.0.0.1", tls_port, bus_port)
        nodes.append(node)
        addresses.append(f"127.0.0.1:{tls_port}")
    until("the cluster is formed", 60, lambda: all(b"cluster_state:ok" in node("CLUSTER", "INFO") for node in nodes))
    return nodes, addresses


def redis_cluster(rig: Rig) -> None:
    """Regression test: only the named node was read. Slots also move to a node that has been read already."""
    nodes, addresses = start_cluster(rig)
    slots = {tag: nodes[0]("CLUSTER", "KEYSLOT", tag) for tag in map(str, range(30))}
    owners = {tag: nodes[(slot > 5000) + (slot > 11000)] for tag, slot in slots.items()}
    for tag, owner in owners.items():
        owner.pipeline(("SET", f"{{{tag}}}{index}", os.urandom(2000)) for index in range(100))
    words = "import", f"rediss://:{PASSWORD}@{addresses[1]}", "--scan", "--source-cacert", "ca.crt"
    for index, node in enumerate(nodes):
        node("FUNCTION", "LOAD", f"#!lua name=l{index}\nredis.register_function('f{index}', function() return {index} end)")
    assert "verified 3000 keys" in rig.run(*words, "--verify")
    # Regression: only the libraries of the named node were read.
    assert rig.target().pipeline(("FCALL", f"f{index}", 0) for index in range(3)) == [0, 1, 2]
    for node in nodes:
        node("FUNCTION", "FLUSH")
    assert f"{nodes[1]('DBSIZE')} written" in rig.run(*words, "--single-node")
    rig.clear()
    for node in nodes:
        node("CONFIG", "RESETSTAT")
    process = rig.start(*words, "--max-rate", "2MB")

    def visited() -> list[Client]:
        return [node for node in nodes if b"cmdstat_dump" in node("INFO", "commandstats")]

    until("the first node is read", 60, visited, every=0.01)
    first = visited()[0]
    until("the second node is read", 60, lambda: len(visited()) > 1, every=0.01)
    for tag, owner in owners.items():
        if owner is not first:
            move_slot(slots[tag], owner, first, addresses[nodes.index(first)], nodes)
    # The position of a scan through a cluster also survives a crash.
    state = rig.directory / "server.kvorum-import"
    until("a position is saved", 60, lambda: process.poll() is not None or saved_records(state) > 0, every=0.01)
    kill(process)
    if state.exists():
        assert "resuming after" in rig.run(*words)
    assert rig.target()("DBSIZE") == 3000
    keys = first("KEYS", "*")
    assert len(keys) == 3000 and rig.target()("MGET", *keys) == first.pipeline(("GET", key) for key in keys)
    assert "3000 written" in rig.run("export", "all.rdb", "--scan", "--requirepass", PASSWORD, server=nodes[2].address)


def saved_records(path: Path) -> int:
    with contextlib.suppress(FileNotFoundError):
        return int(json.loads(path.read_text())["counts"]["read"])
    return 0


def move_slot(slot: int, source: Client, target: Client, tls_address: str, nodes: list[Client]) -> None:
    source_id, target_id = source("CLUSTER", "MYID"), target("CLUSTER", "MYID")
    target("CLUSTER", "SETSLOT", slot, "IMPORTING", source_id)
    source("CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
    while keys := source("CLUSTER", "GETKEYSINSLOT", slot, 30):
        source("MIGRATE", *tls_address.split(":"), "", 0, 60_000, "AUTH", PASSWORD, "KEYS", *keys)
    for node in (target, *(node for node in nodes if node is not target)):
        node("CLUSTER", "SETSLOT", slot, "NODE", target_id)


def cluster_address(rig: Rig) -> None:
    """Regression test: at Kvorum's address for cluster clients, only the groups that one node leads were read."""
    target = rig.target()
    target.pipeline(("SET", f"key:{index}", index) for index in range(1000))
    address = rig.nodes[0].listener("resp-cluster")
    until("several nodes lead", 180, lambda: len({row[2][1] for row in Client(address)("CLUSTER", "SLOTS")}) > 1)
    assert "1000 read: 1000 written" in rig.run("import", f"redis://{address}/0", "--scan", "--into", "3", "--verify")
    target("SELECT", 3)
    assert target("DBSIZE") == 1000
    assert "does not serve namespace 3" in rig.run("export", "all.rdb", "--scan", server=address, status=1)
    assert "1000 read: 1000 written" in rig.run("export", "all.rdb", "--scan", "--from", "0", server=address)
    assert "only some of the keys" in rig.run("rewind", "0", "--to", "-1s", server=address, status=1)

"""Regression tests with sources that hide something, or that are older or newer than the installed ones."""

import contextlib
import os
import re
import select
import socket
import socketserver
import threading
import time
from collections.abc import Callable

from kvtools.ci.transfer.live import await_target
from kvtools.ci.transfer.rig import Client, Rig, assert_contents, contents
from kvtools.ci.transfer.topologies import await_replica, crash, port_of, with_replica
from kvtools.harness.network import free_ports
from kvtools.harness.processes import kill
from kvtools.harness.wait import until

NOTIFYING = "--notify-keyspace-events", "EA"


def disguised(rig: Rig, server: Client, edit: Callable[[bytes], bytes]) -> str:
    """Returns the URL of a proxy that passes the server's output through `edit`, which must keep its length."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", int(port_of(server)))) as upstream:
                while data := (ready := select.select([upstream, self.request], [], [])[0][0]).recv(1 << 20):
                    if ready is upstream:
                        self.request.sendall(edit(data))
                    else:
                        upstream.sendall(data)

    proxy = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay)
    proxy.daemon_threads = True
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    rig.cleanup.callback(proxy.server_close)
    rig.cleanup.callback(proxy.shutdown)
    return f"redis://127.0.0.1:{proxy.server_address[1]}"


def hiding(pattern: bytes) -> Callable[[bytes], bytes]:
    return lambda data: re.sub(pattern, lambda found: b"x" * len(found[0]), data)


def hidden_keyspace(rig: Rig) -> None:
    """An import verified 0 keys, and a migration switched to an empty target."""
    source = rig.redis(*NOTIFYING)
    for database in (0, 3):
        source.pipeline([("SELECT", database), *(("SET", number, database) for number in range(30))])
    url = disguised(rig, source, hiding(rb"# Keyspace|db\d+:keys"))
    assert "verified 60 keys" in rig.run("import", url, "--verify")

    source("ACL", "SETUSER", "reader", "on", ">x", "~*", "+@all", "-select")
    assert "refuses SELECT" in rig.run("import", url.replace("//", "//reader:x@"), status=1)

    rig.clear()
    rig.start("migrate", url, "--scan")
    rig.run("migrate", "--switch")
    assert_contents(rig.target(), contents(source))


def slow_subscription(rig: Rig) -> None:
    """A migration announced that it was following before it had subscribed, so an immediate switch was declined."""

    def delay_subscription(data: bytes) -> bytes:
        if b"psubscribe\r\n$16\r\n__keyevent@" in data:
            time.sleep(1)
        return data

    source = rig.redis(*NOTIFYING)
    source("SET", "key", "value")
    rig.start("migrate", disguised(rig, source, delay_subscription), "--scan")
    rig.run("migrate", "--switch")
    assert_contents(rig.target(), contents(source))


def failover_of_redis_6(rig: Rig) -> None:
    """A promoted replica was taken for a restarted server, because it lacked a counter."""
    primary = rig.redis(*NOTIFYING)
    replica = with_replica(rig, "replica.rdb", primary, *NOTIFYING)
    urls = [disguised(rig, server, hiding(b"total_net_repl_input_bytes")) for server in (primary, replica)]
    await_target(rig, primary, process := rig.start("migrate", urls[0], "--scan"))
    until("the keys are compared", 120, lambda: "compared all" in rig.log())
    kill(process)

    crash(primary)
    replica.pipeline([("REPLICAOF", "NO", "ONE"), ("SET", "later", 1)])
    process = rig.start("migrate", urls[1], "--scan")
    await_target(rig, replica, process)
    rig.run("migrate", "--switch")
    assert_contents(rig.target(), contents(replica))


def with_version(payload: bytes, version: int) -> bytes:
    body = payload[:-10] + version.to_bytes(2, "little")
    checksum = 0
    for byte in body:
        checksum ^= byte
        for _ in range(8):
            checksum = checksum >> 1 ^ (0x95AC9329AC4BC9B5 if checksum & 1 else 0)
    return body + checksum.to_bytes(8, "little")


def later_format(rig: Rig) -> None:
    """A migration refused a new version of the format, without a snapshot only at the switch."""
    source = rig.redis(*NOTIFYING)
    source("RPUSH", "list", "item")
    payloads = [source("DUMP", "list"), source("FUNCTION", "DUMP")]

    def edit(data: bytes) -> bytes:
        for payload in payloads:
            data = data.replace(b"\n" + payload, b"\n" + with_version(payload, 81))
        return data
    rig.start("migrate", disguised(rig, source, edit), "--scan")
    rig.run("migrate", "--switch")
    assert_contents(rig.target(), contents(source))


def without_command(rig: Rig) -> None:
    """A check that only gives advice kept the migration from starting."""
    source = rig.redis("--rename-command", "COMMAND", "")
    source.pipeline([("SET", "key", 1), ("LATENCY", "RESET"), ("PFSELFTEST",)])
    await_target(rig, source, rig.start("migrate", f"redis://{source.address}"))
    assert "warning: it is not known whether" in rig.log()
    rig.run("migrate", "--switch")


def expiring_fields(rig: Rig) -> None:
    """Without a pause, the switch was declined for as long as fields of hashes expired."""
    if rig.peer == "redis-7":
        return
    source = rig.redis(*NOTIFYING, "--hz", "500")
    for number in range(8000):
        source.pipeline(command for key in ("busy", number) for command in [("HSET", key, number, 1), ("HPEXPIRE", key, 1000 + 10 * number, "FIELDS", 1, number)])
    rig.start("migrate", f"redis://{source.address}", "--scan", "--no-pause")
    until("the keys are copied", 120, lambda: "compared all" in rig.log())
    rig.run("migrate", "--switch")


def deletion_by_expiry(rig: Rig) -> None:
    """Valkey reports `EXPIRE key 0` as an expiration, and the switch ignored the last ones before its pause."""
    source = rig.redis(*NOTIFYING)
    source.pipeline(("SET", number, 1) for number in range(20_000))
    rig.start("migrate", f"redis://{source.address}", "--scan")
    until("the keys are copied", 120, lambda: "compared all" in rig.log())

    def delete_keys() -> None:
        # The source refuses the commands after the switch.
        with contextlib.suppress(AssertionError, OSError):
            client = Client(source.address)
            for number in range(20_000):
                client("EXPIRE", number, 0)
                time.sleep(0.0005)
    threading.Thread(target=delete_keys, daemon=True).start()
    rig.run("migrate", "--switch", "--pause", "120")
    assert rig.target()("DBSIZE") == source("DBSIZE")


def cluster_with_replica(rig: Rig) -> list[Client]:
    """Starts three primaries and, last, a replica of the first one."""
    servers: list[Client] = []
    for index, bus_port in enumerate(free_ports(4)):
        flags = f"--cluster-enabled yes --cluster-config-file {index}.conf --cluster-port {bus_port} --cluster-node-timeout 3000 --dbfilename {index}.rdb"
        server = rig.redis(*flags.split(), "--cluster-replica-no-failover", "yes", "--cluster-require-full-coverage", "no")
        if index < 3:
            server.pipeline([("CLUSTER", "ADDSLOTSRANGE", index * 5462, min(16383, index * 5462 + 5461)), ("CLUSTER", "SET-CONFIG-EPOCH", index + 1)])
        for other in servers:
            other("CLUSTER", "MEET", "127.0.0.1", port_of(server), bus_port)
        servers.append(server)
    until("the cluster is formed", 60, lambda: all(b"cluster_size:3" in server("CLUSTER", "INFO") for server in servers))
    servers[3]("CLUSTER", "REPLICATE", servers[0]("CLUSTER", "MYID"))
    await_replica(servers[3])
    return servers


def dead_seed(rig: Rig) -> None:
    """After a restart, a migration called only the node in its URL, and reported no lag while that was dead."""
    servers = cluster_with_replica(rig)
    servers[0]("SET", "{b}early", 1)
    words = "migrate", f"redis://{servers[0].address}"
    process = rig.start(*words)
    until("all primaries are copied", 120, lambda: "following" in rig.log())
    kill(process)
    crash(servers[0])

    rig.start(*words)
    until("the lag is reported", 60, lambda: re.search(r"lag [1-9]\d* s, because", rig.log()))
    servers[3]("CLUSTER", "FAILOVER", "TAKEOVER")
    until("the replica serves", 60, lambda: servers[3]("ROLE")[0] == b"master" and b"cluster_state:ok" in servers[3]("CLUSTER", "INFO"))
    servers[3]("SET", "{b}late", 1)
    until("its write arrives", 120, lambda: rig.target()("EXISTS", "{b}late"))
    until("the migration has switched", 120, lambda: "switched after" in rig.run("migrate", "--switch", "--leave-open", status=None), every=1)


def seed_dies_during_import(rig: Rig) -> None:
    """An import asked only the node in its URL for the next primary, and failed at once if that node had died."""
    servers = cluster_with_replica(rig)
    for server, tag in zip(servers, "bca"):
        server.pipeline(("SET", f"{{{tag}}}{index}", os.urandom(2000)) for index in range(1000))

    process = rig.start("import", f"redis://{servers[3].address}", "--scan", "--max-rate", "2MB")
    until("a primary is read", 60, lambda: any(b"cmdstat_dump" in server("INFO", "commandstats") for server in servers[:3]), every=0.01)
    crash(servers[3])
    assert process.wait(120) == 0, rig.log()
    assert rig.target()("DBSIZE") == 3000


def cut_off_replica(rig: Rig) -> None:
    """Regression test: the import of a replica that had never reached its primary succeeded, without any keys."""
    [port] = free_ports(1)
    source = f"redis://{rig.redis('--replicaof', '127.0.0.1', str(port)).address}"
    assert "without a link to its primary" in rig.run("import", source, status=1)
    rig.run("import", source, "--scan")


TESTS = [cut_off_replica, hidden_keyspace, slow_subscription, failover_of_redis_6, later_format, without_command, expiring_fields, dead_seed, seed_dies_during_import]

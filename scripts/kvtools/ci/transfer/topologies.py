"""Migrates each kind of source under a job queue's load, while the tool, a primary and a Kvorum leader are killed."""

import contextlib
import itertools
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from typing import Any

from kvtools.ci.transfer.live import await_target
from kvtools.ci.transfer.rig import Client, Rig, assert_contents, contents
from kvtools.ci.transfer.sources import info
from kvtools.harness.network import free_ports
from kvtools.harness.processes import kill
from kvtools.harness.wait import until

# One queue for each third of the slots.
QUEUES = ["{b}", "{c}", "{a}"]
# Adds a job, starts one and completes one, with the data structures that BullMQ uses.
STEP = """
local q = KEYS[1]
local id = redis.call('INCR', q)
if id == 1 then redis.call('XGROUP', 'CREATE', q .. 'events', 'g', 0, 'MKSTREAM') end
redis.call('HSET', q .. id, 'data', id)
redis.call('LPUSH', q .. 'wait', id)
if id % 5 == 0 then return end
local job = redis.call('RPOPLPUSH', q .. 'wait', q .. 'active')
redis.call('SET', q .. job .. 'lock', 1, 'EX', 9000)
redis.call('HINCRBY', q .. job, 'attempts', 1)
if redis.call('LLEN', q .. 'active') < 4 then return end
job = redis.call('RPOP', q .. 'active')
redis.call('DEL', q .. job .. 'lock')
redis.call('ZADD', q .. 'completed', id, job)
redis.call('XADD', q .. 'events', 'MAXLEN', '~', 200, '*', 'completed', job)
local event = redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', 1, 'STREAMS', q .. 'events', '>')[1][2][1][1]
if id % 3 > 0 then redis.call('XACK', q .. 'events', 'g', event) end
"""


@contextlib.contextmanager
def job_queue(servers: list[Client]) -> Iterator[None]:
    """Offers steps to every server. Those that are replicas, dead, or without the slot refuse them."""
    stop = threading.Event()

    def run(address: str) -> None:
        for queue in itertools.cycle(QUEUES):
            if stop.wait(0.01):
                return
            with contextlib.suppress(AssertionError, OSError):
                Client(address)("EVAL", STEP, 1, queue)
    for server in servers:
        threading.Thread(target=run, args=[server.address], daemon=True).start()
    try:
        yield
    finally:
        stop.set()


def port_of(server: Client) -> str:
    return server.address.rpartition(":")[2]


def crash(server: Client) -> None:
    os.kill(info(server, "process_id"), signal.SIGKILL)


def await_replica(replica: Client) -> None:
    until("the replica has a copy", 120, lambda: b"master_link_status:up" in replica("INFO"))


def with_replica(rig: Rig, name: str, primary: Client, *flags: str) -> Client:
    replica = rig.redis("--replicaof", "127.0.0.1", port_of(primary), "--dbfilename", name, *flags)
    await_replica(replica)
    return replica


def await_progress(rig: Rig, process: subprocess.Popen[bytes]) -> None:
    def counts() -> list[int]:
        assert process.poll() is None, "the migration has stopped"
        return [int(count or 0) for count in rig.target().pipeline(("GET", queue) for queue in QUEUES)]
    before = counts()
    until("all queues advance at the target", 180, lambda: all(now > then + 20 for now, then in zip(counts(), before)), every=0.2)


def survive(
    rig: Rig, servers: list[Client], words: list[str], fail_over: Callable[[], list[str]], *switch: str, before_switch: Callable[[], None] = lambda: None
) -> subprocess.Popen[bytes]:
    """Migrates, and switches with the flags `switch`. `fail_over` kills the first server, and returns the command from then on."""
    with job_queue(servers):
        await_progress(rig, process := rig.start(*words))
        later_words = fail_over()
        if later_words == words:
            await_progress(rig, process)
        kill(process)
        # The same work directory serves another node of the target.
        rig.nodes.reverse()
        await_progress(rig, process := rig.start(*later_words))
        name = rig.nodes[0].groups()[0]["leader"] if len(rig.nodes) > 1 else rig.nodes[0].name
        [leader] = [node for node in rig.nodes if node.name == name]
        leader.kill()
        leader.start()
        await_progress(rig, process)
        before_switch()
        report = rig.run("migrate", "--switch", "--pause", "120", *switch)
    print(report, end="")
    assert "and corrected 0" in report, "the comparison has hidden a fault of the replay"
    # Sentinels close all connections of a server that they reconfigure.
    servers[1:] = [Client(server.address) for server in servers[1:]]
    expected: dict[Any, Any] = {"libraries": []}
    for server in servers[1:]:
        if server("ROLE")[0] == b"master":
            found = contents(server, [0])
            libraries = sorted(expected["libraries"] + found["libraries"])
            expected |= found | {"libraries": libraries}
    assert_contents(rig.target(), expected)
    return process


def assert_cannot_close(rig: Rig, failed: Client) -> None:
    """Regression test: the switch succeeded, and the failed server took writes when it returned and was promoted."""
    assert f"cannot close {failed.address}" in rig.run("migrate", "--switch", "--pause", "120", status=1)


def promoted(rig: Rig, *flags: str) -> None:
    settings = ["--notify-keyspace-events", "EA", "--user", "mover", "on", ">x", "~*", "&*", "+@all", *(["-psync", "-sync"] if flags else [])]
    primary = rig.redis(*settings)
    replica = with_replica(rig, "replica.rdb", primary, *settings)

    def fail_over() -> list[str]:
        crash(primary)
        replica("REPLICAOF", "NO", "ONE")
        return ["migrate", f"redis://mover:x@{replica.address}", *flags]
    survive(rig, [primary, replica], ["migrate", f"redis://mover:x@{primary.address}", *flags], fail_over)


def without_psync(rig: Rig) -> None:
    promoted(rig, "--scan")


def start_sentinel(rig: Rig, primary: Client) -> Client:
    [port] = free_ports(1)
    lines = [f"port {port}", "bind 127.0.0.1", f"sentinel monitor shop 127.0.0.1 {port_of(primary)} 2", "sentinel down-after-milliseconds shop 3000", "sentinel failover-timeout shop 5000"]
    (rig.directory / f"{port}.conf").write_text("\n".join(lines))
    rig.spawn([rig.peer_program, f"{port}.conf", "--sentinel"], f"{port}.log")
    until("the sentinel runs", 60, lambda: "+monitor" in (rig.directory / f"{port}.log").read_text())
    return Client(f"127.0.0.1:{port}")


def under_sentinel(rig: Rig) -> None:
    primary = rig.redis()
    servers = [primary, *(with_replica(rig, name, primary) for name in ("1.rdb", "2.rdb"))]
    sentinels = [start_sentinel(rig, primary) for _ in range(3)]

    def reported(name: bytes) -> list[bytes]:
        return [row[row.index(name) + 1] for row in (sentinel("SENTINEL", "MASTER", "shop") for sentinel in sentinels)]
    until("the sentinels know each other", 60, lambda: reported(b"num-other-sentinels") == [b"2"] * 3)
    process = rig.start("migrate", f"redis://{primary.address}")
    assert "--sentinels" in rig.run("migrate", "--switch", status=1)
    kill(process)
    words = ["migrate", "redis://shop", "--sentinels", ",".join(sentinel.address for sentinel in sentinels)]

    def fail_over() -> list[str]:
        crash(primary)
        return words
    # Only an open source stays paused for long, and has late writes.
    process = survive(rig, servers, words, fail_over, "--leave-open", before_switch=lambda: assert_cannot_close(rig, primary))
    until("the pause has outlasted the usual timeout", 60, lambda: min(map(int, reported(b"last-ok-ping-reply"))) > 5000 or b"s_down" in reported(b"flags")[0])
    assert reported(b"flags") == [b"master"] * 3
    # A replica that takes over after the switch is watched too.
    first, second = sorted(servers[1:], key=lambda server: server("ROLE")[0])
    await_replica(second)
    crash(first)
    second.pipeline([("REPLICAOF", "NO", "ONE"), ("SET", "late", 1)])
    until("the late write is reported", 60, lambda: " late writes" in rig.log())
    crash(second)
    assert process.wait(60) == 2 and reported(b"down-after-milliseconds") == [b"3000"] * 3


def from_cluster(rig: Rig) -> None:
    servers: list[Client] = []
    for index, bus_port in enumerate(free_ports(4)):
        server = rig.redis(*f"--cluster-enabled yes --cluster-config-file {index}.conf --cluster-port {bus_port} --cluster-node-timeout 3000 --dbfilename {index}.rdb".split())
        if index < 3:
            server.pipeline([("CLUSTER", "ADDSLOTSRANGE", index * 5462, min(16383, index * 5462 + 5461)), ("CLUSTER", "SET-CONFIG-EPOCH", index + 1)])
        for other in servers:
            other("CLUSTER", "MEET", "127.0.0.1", port_of(server), bus_port)
        servers.append(server)
    until("the cluster is formed", 60, lambda: all(b"cluster_state:ok" in server("CLUSTER", "INFO") for server in servers))
    servers[3]("CLUSTER", "REPLICATE", servers[0]("CLUSTER", "MYID"))
    await_replica(servers[3])
    words, target = ["migrate", f"redis://{servers[1].address}"], rig.target()
    for server, queue in zip(servers, QUEUES):
        server("SET", f"{queue}old", 1)
        # Regression: the switch deleted the libraries that the first primary lacked.
        name = queue.strip("{}")
        server("FUNCTION", "LOAD", f"#!lua name={name}\nredis.register_function('{name}', function() return 1 end)")
    process = rig.start(*words)
    until("all primaries are copied", 120, lambda: "following" in rig.log())
    servers[2]("FLUSHALL")
    until("the flush is applied", 60, lambda: not target("EXISTS", "{a}old"))
    assert target("EXISTS", "{b}old", "{c}old") == 2
    servers[1]("CLUSTER", "SETSLOT", 6000, "MIGRATING", servers[2]("CLUSTER", "MYID"))
    assert process.wait(60) == 1 and "slot 6000 is moving" in rig.log()
    servers[1]("CLUSTER", "SETSLOT", 6000, "STABLE")

    failed_id = servers[0]("CLUSTER", "MYID")

    def fail_over() -> list[str]:
        crash(servers[0])
        return words

    def forget_failed() -> None:
        assert_cannot_close(rig, servers[0])
        servers[1]("CLUSTER", "FORGET", failed_id)
        until("all nodes have forgotten it", 60, lambda: not any(failed_id in server("CLUSTER", "NODES") for server in servers[1:]))
    survive(rig, servers, words, fail_over, before_switch=forget_failed)
    for server, queue in zip((servers[3], servers[1], servers[2]), QUEUES):
        assert server.refusal("INCR", queue).startswith("NOREPLICAS")


def old_snapshot(rig: Rig) -> None:
    """Regression test: a restart from an old file at another address was taken for a failover, and replaced the copy."""
    source = rig.redis()
    await_target(rig, source, process := rig.start("migrate", f"redis://{source.address}"))
    source.pipeline([("SAVE",), ("SET", "newer", 1)])
    await_target(rig, source, process)
    kill(process)
    words = "migrate", f"redis://{rig.redis().address}"
    assert rig.start(*words).wait(60) == 1 and rig.target()("EXISTS", "newer")
    rig.start(*words, "--recopy")
    rig.run("migrate", "--switch")


def planned_failover(rig: Rig) -> None:
    """Regression test: FAILOVER chose the migration as the new primary."""
    source = rig.redis()
    await_target(rig, source, process := rig.start("migrate", f"redis://{source.address}"))
    replica = with_replica(rig, "replica.rdb", source)
    assert source.pipeline([("SET", "waited", 1), ("WAIT", 2, 60_000)])[1] == 2
    source("FAILOVER")
    until("the replica is promoted", 60, lambda: replica("ROLE")[0] == b"master")
    await_target(rig, replica, process)
    rig.run("migrate", "--switch")

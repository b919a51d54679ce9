"""The scenarios of scripts/ci/failover. Each has a new cluster of three nodes. Pauses are printed, not checked."""

import contextlib
import itertools
import json
import re
import signal
import sys
from pathlib import Path

from redis import RedisError

from kvtools.ci.failover.client_matrix import HERE, Library
from kvtools.ci.failover.client_processes import (
    DEADLINE,
    Client,
    assert_no_errors,
    check_writers,
    client_names,
    connect,
    wait_working,
)
from kvtools.ci.failover.rig import Rig, assert_connected
from kvtools.ci.failover.sentinel_replies import ask, shape
from kvtools.harness.cluster import leader_first, wait_healthy
from kvtools.harness.network import free_ports
from kvtools.harness.node import Node
from kvtools.harness.paths import ROOT
from kvtools.harness.wait import until

SENTINEL = ("--sentinel", "127.0.0.1:0")
# The number of replica groups in the scenario that needs several leaders.
GROUPS = 16
# The database for Celery, which is also the name of its service.
JOBS = "4"
# A worker of Celery 5.7 can crash when its connection breaks, also with Redis Sentinel. This restarts it.
SUPERVISOR = ("sh", "-c", 'while :; do "$@"; echo "error 0 exited and was restarted"; done', "supervisor")


def is_balanced(observer: Node, nodes: int) -> bool:
    """Returns whether `observer` sees all groups led, and every node with its share of leaders and replicas."""
    view = observer.view()
    if len(view["nodes"]) < nodes or len(view["groups"]) < GROUPS:
        return False
    if any(shard["learners"] or not shard["led"] for shard in view["shards"]):
        return False
    counts = [[node[field] for node in view["nodes"]] for field in ("leads", "members")]
    return all(max(count) - min(count) <= 1 for count in counts)


def start_celery(rig: Rig) -> tuple[Node, Client, Client]:
    """Returns the primary, a producer and a worker."""
    with connect(rig.cluster.nodes[0].resp, JOBS) as store:
        store.set("used", 1)
    wait_healthy(rig.cluster.nodes)
    primary = rig.primary(JOBS)

    def start(role: str, *supervisor: str) -> Client:
        return Client(f"celery-{role}", rig.spawn(role, *supervisor, sys.executable, HERE / "celery_jobs.py", role, JOBS, *rig.sentinels(primary)))

    worker, producer = start("worker", *SUPERVISOR), start("producer")
    wait_working([producer, worker])
    wait_caught_up(worker, producer)
    return primary, producer, worker


def wait_caught_up(worker: Client, producer: Client) -> None:
    last = producer.acknowledged[-1]
    until("the worker runs the latest job", DEADLINE, lambda: worker.has_done(1) and max(worker.acknowledged) >= last)


def check_celery(producer: Client, worker: Client, node: Node) -> set[int]:
    """Like `check_writers`. Returns the acknowledged jobs that the worker has skipped."""
    wait_working([producer])
    producer.stop()
    wait_caught_up(worker, producer)
    worker.stop()
    with connect(node.resp, JOBS) as store:
        producer.check_stored([int(json.loads(job)["headers"]["id"]) for job in store.lrange("unread", 0, -1)])
    skipped = set(producer.acknowledged) - set(worker.acknowledged)
    worker.report(f"{len(skipped)} skipped")
    return skipped


def test_replies(rig: Rig) -> None:
    """The replies have the field names and types of Redis Sentinel."""
    master, replica, *sentinels = free_ports(4)
    rig.spawn("redis", "redis-server", "--bind", "127.0.0.1", "--port", master, "--save", "", "--logfile", "redis.log", "--repl-diskless-sync-delay", 0)
    rig.spawn("replica", "redis-server", "--bind", "127.0.0.1", "--port", replica, "--logfile", "replica.log", "--replicaof", "127.0.0.1", master)
    for port in sentinels:
        settings = rig.cluster.directory / f"sentinel-{port}.conf"
        settings.write_text(f"bind 127.0.0.1\nport {port}\nlogfile sentinel-{port}.log\nsentinel monitor mymaster 127.0.0.1 {master} 2\n")
        rig.spawn(f"sentinel-{port}", "redis-server", settings, "--sentinel")
    rig.start()
    ours, theirs = rig.primary().listener("sentinel"), f"127.0.0.1:{sentinels[0]}"

    def knows_others(address: str, count: int) -> bool:
        with contextlib.suppress(ConnectionRefusedError):
            return len(ask(address, 2, "SENTINEL SENTINELS mymaster").items) == count
        return False

    until("the sentinels know each other", DEADLINE, lambda: knows_others(theirs, 1) and knows_others(ours, 2))
    until("Redis Sentinel knows the replica", DEADLINE, lambda: any(item.text == "ok" for one in ask(theirs, 2, "SENTINEL REPLICAS mymaster").items for item in one.items))
    commands = ["ROLE", "SENTINEL MASTERS", "SENTINEL REPLICAS mymaster"]
    commands += [f"SENTINEL {word} {service}" for word in ("MASTER", "SENTINELS", "GET-MASTER-ADDR-BY-NAME") for service in ("mymaster", "unknown")]
    differences = []
    for protocol, command in itertools.product((2, 3), commands):
        got, expected = shape(ask(ours, protocol, command)), shape(ask(theirs, protocol, command))
        if got != expected:
            differences.append(f"RESP{protocol} {command}: only Redis has {sorted(expected - got)}, only Kvorum has {sorted(got - expected)}")
    assert not differences, "\n".join(differences)


def test_kill(rig: Rig) -> None:
    """The primary is killed."""
    rig.start()
    old, clients = rig.writers(rig.libraries)
    old.kill()
    check_writers(clients, rig.primary(other_than=old).resp)


def check_readers(rig: Rig, libraries: list[Library]) -> None:
    """Starts the readers while one replica is down, so that they all use the other. Then the two change places."""
    primary = rig.primary()
    with connect(primary.resp) as store:
        store.set("greeting", "hello")
    spare, victim = (node for node in rig.cluster.nodes if node is not primary)

    def is_listed_as_down() -> bool:
        with connect(primary.listener("sentinel")) as sentinel:
            return any(replica["is_sdown"] for replica in sentinel.sentinel_slaves("mymaster"))

    spare.kill()
    until("the replica is listed as down", DEADLINE, is_listed_as_down)
    clients = rig.start_clients(libraries, "replica", rig.sentinels(primary))
    assert_connected(clients, victim)
    assert_no_errors(clients)
    spare.start()
    until("the replica is listed as running", DEADLINE, lambda: not is_listed_as_down())
    victim.kill()
    wait_working(clients)
    moved = client_names(spare.resp)
    for client in clients:
        client.report("on the other replica" if client.name in moved else "not seen on the other replica")


def test_replica(rig: Rig) -> None:
    """The node of the clients that read from a replica is killed."""
    rig.start("--resp-replica", "127.0.0.1:0")
    check_readers(rig, [library for library in rig.libraries if library.reads_replicas])


def test_replica_at_resp(rig: Rig) -> None:
    """Like `replica`, but without --resp-replica, and so without the clients that check the role."""
    rig.start()
    check_readers(rig, [library for library in rig.libraries if library.reads_replicas and not library.checks_role])


def test_cut_off(rig: Rig) -> None:
    """The first sentinel has no majority, so clients must ask the next one."""
    rig.start()
    alone, *others = rig.cluster.nodes
    for node in others:
        node.kill()
    standalone = rig.cluster.add(*SENTINEL).start()
    until("the sentinel has no majority", DEADLINE, lambda: ask(alone.listener("sentinel"), 2, "SENTINEL CKQUORUM mymaster").kind == "-")
    check_next_sentinel(rig, alone, standalone)


def test_loading(rig: Rig) -> None:
    """The first sentinel's node has never reached its cluster, so it has not loaded the users."""
    alone, standalone = rig.cluster.add(*SENTINEL), rig.cluster.add(*SENTINEL)
    absent = [f"n{number}=127.0.0.1:{port}" for number, port in enumerate(free_ports(2), 2)]
    alone.start("--peers", ",".join([f"n1={alone.peer}", *absent]))
    standalone.start()
    check_next_sentinel(rig, alone, standalone)


def check_next_sentinel(rig: Rig, first: Node, working: Node) -> None:
    clients = rig.start_clients(rig.libraries, "primary", [first.listener("sentinel"), working.listener("sentinel")])
    check_writers(clients, working.resp)
    assert_no_errors(clients)


def test_drain(rig: Rig) -> None:
    """The primary is drained. Clients that listen to events move, and the others stay on the drained node."""
    rig.start()
    old, clients = rig.writers(rig.libraries)
    rig.drain(old)
    new = rig.primary(other_than=old)
    for name in (library.name for library in rig.libraries if library.follows_events):
        until(f"{name} moves", DEADLINE, lambda: name in client_names(new.resp))
    print(f"  still on the drained node: {', '.join(sorted(client_names(old.resp) - {''}))}")
    check_writers(clients, new.resp)
    assert_no_errors(clients)


def test_freeze(rig: Rig) -> None:
    """The primary is frozen, so its connections stay open."""
    rig.start()
    old, clients = rig.writers([library for library in rig.libraries if library.leaves_frozen])
    old.signal(signal.SIGSTOP)
    check_writers(clients, rig.primary(other_than=old).resp)


def test_join(rig: Rig) -> None:
    """A fourth node joins and takes its share of 16 replica groups. The primary stays."""
    rig.start()
    rig.cluster.nodes[0].call("NAMESPACE", "SET", 0, "groups", GROUPS)
    until(f"there are {GROUPS} groups, spread over the nodes", DEADLINE, lambda: all(is_balanced(node, 3) for node in rig.cluster.nodes), every=0.2)
    primary, clients = rig.writers(rig.libraries)
    events = rig.switch_events(primary)
    fourth = rig.cluster.add(*SENTINEL).start("--join", primary.peer)
    until("the fourth node has its share", DEADLINE, lambda: is_balanced(primary, 4), every=0.2)
    assert rig.primary() is primary, "the primary has changed"
    # The reply to PING follows all events that were published before.
    events.ping()
    while (event := events.get_message(timeout=DEADLINE))["type"] != "pong":
        assert event["data"].split()[0] != "mymaster", f"the primary has changed: {event['data']}"
    check_writers(clients, fourth.resp)
    assert_no_errors(clients)


def test_celery_kill(rig: Rig) -> None:
    """The primary of Celery's database is killed."""
    rig.start()
    old, producer, worker = start_celery(rig)
    old.kill()
    check_celery(producer, worker, rig.primary(JOBS, other_than=old))


def test_celery_drain(rig: Rig) -> None:
    """The primary of Celery's database is drained."""
    rig.start()
    old, producer, worker = start_celery(rig)
    rig.drain(old)
    skipped = check_celery(producer, worker, rig.primary(JOBS, other_than=old))
    assert not skipped, f"jobs were not run: {sorted(skipped)}"
    assert_no_errors([producer, worker])


def test_haproxy(rig: Rig) -> None:
    """A node behind HAProxy is killed. It has a client, and leads the group that all clients write to."""
    rig.cluster.start(3)
    (port,) = free_ports(1)
    (settings,) = re.findall(r"^```haproxy\n(.*?)^```", Path(ROOT, "docs/operations/failover.md").read_text(), re.MULTILINE | re.DOTALL)
    settings = settings.replace("10.0.0.10:6379", f"127.0.0.1:{port}")
    for number, node in enumerate(rig.cluster.nodes, 1):
        settings = settings.replace(f"10.0.0.{number}:6379 check port 8379", f"{node.resp} check port {node.http_port}")
    assert set(re.findall(r"(\S*):\d+", settings)) == {"127.0.0.1"}, f"an address of the page was not replaced:\n{settings}"
    (rig.cluster.directory / "haproxy.cfg").write_text(settings)
    rig.spawn("haproxy", "haproxy", "-db", "-f", "haproxy.cfg")

    def answers() -> bool:
        with contextlib.suppress(RedisError), connect(f"127.0.0.1:{port}") as store:
            return bool(store.ping())
        return False

    until("HAProxy answers", DEADLINE, answers)
    victim = leader_first(rig.cluster.nodes)[0]
    clients: list[Client] = []
    while len(clients) < 3 or not client_names(victim.resp) & {client.name for client in clients}:
        assert len(clients) < 20, f"HAProxy sends no client to {victim.name}"
        name = f"redis-py-{len(clients) + 1}"
        clients.append(Client(name, rig.spawn(name, sys.executable, HERE / "writer.py", name, "direct", f"127.0.0.1:{port}")))
        wait_working(clients)
    victim.kill()
    check_writers(clients, next(node.resp for node in rig.cluster.nodes if node is not victim))

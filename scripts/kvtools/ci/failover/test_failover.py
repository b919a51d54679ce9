"""The scenarios of scripts/ci/failover. Each has a new cluster of three nodes. Pauses are printed, not checked.

Usage: python failover.py DIRECTORY_WITH_CLIENTS [--all-clients] [SCENARIO…]
"""

import contextlib
import itertools
import json
import re
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable
from pathlib import Path

from redis import RedisError

from kvtools.ci.failover import client_matrix
from kvtools.ci.failover.client_matrix import HERE, Library
from kvtools.ci.failover.client_processes import (
    DEADLINE,
    Client,
    Processes,
    assert_no_errors,
    check_writers,
    client_names,
    connect,
    wait_working,
)
from kvtools.ci.failover.partitions import Network, isolate, stand_in
from kvtools.ci.failover.sentinel_replies import ask, shape
from kvtools.harness.cluster_net import until
from kvtools.harness.local_nodes import ROOT, Machine, Node, free_ports, shards_of, wait_healthy

SENTINEL = ("--sentinel", "127.0.0.1:0")
# The number of replica groups in the scenario that needs several leaders.
GROUPS = 16
# The database for Celery, which is also the name of its service.
JOBS = "4"
# A worker of Celery 5.7 can crash when its connection breaks, also with Redis Sentinel. This restarts it.
SUPERVISOR = ("sh", "-c", 'while :; do "$@"; echo "error 0 exited and was restarted"; done', "supervisor")


def sentinel_port(node: Node) -> int:
    found = re.search(r"^sentinel \S*:(\d+)", Path(node.log).read_text(), re.MULTILINE)
    assert found, f"{node.name} printed no sentinel address"
    return int(found[1])


def sentinel_address(node: Node) -> str:
    return f"127.0.0.1:{sentinel_port(node)}"


class Cluster(Processes):
    """Three nodes on the loopback address, and the processes that use them."""

    def __init__(self, stack: contextlib.ExitStack, libraries: list[Library]) -> None:
        self.machine: Machine = stack.enter_context(Machine())
        super().__init__(stack, self.machine.dir, libraries)
        self.nodes: list[Node] = []

    def start(self, *flags: str) -> None:
        self.nodes = self.machine.three(*flags)

    def split(self) -> None:
        """Gives each shard of database 0 its own replica group, and waits until the leaders are spread."""
        with connect(self.nodes[0].resp) as store:
            store.execute_command("NAMESPACE", "SET", 0, "groups", GROUPS)
        until(f"there are {GROUPS} groups, spread over the nodes", DEADLINE, lambda: all(self.is_balanced(node) for node in self.nodes), every=0.2)

    def is_balanced(self, observer: Node) -> bool:
        """Returns whether `observer` sees all groups led, and every node with its share of leaders and replicas."""
        status = observer.status()
        if not status or len(status["nodes"]) < len(self.nodes) or len(status["groups"]) < GROUPS:
            return False
        if any(shard["learners"] or not shard["led"] for shard in status["shards"]):
            return False
        counts = [[node[field] for node in status["nodes"]] for field in ("leads", "members")]
        return all(max(count) - min(count) <= 1 for count in counts)

    def primary(self, service: str = "mymaster", other_than: Node | None = None) -> Node:
        """Waits until the sentinels of all nodes, except `other_than`, name the same one of these nodes."""
        nodes = [node for node in self.nodes if node is not other_than]

        def agreed() -> Node | None:
            replies = [ask(sentinel_port(node), 2, f"SENTINEL GET-MASTER-ADDR-BY-NAME {service}") for node in nodes]
            named = {":".join(item.text for item in reply.items) for reply in replies}
            return next((node for node in nodes if named == {node.resp}), None)

        return until(f"the sentinels agree on a primary of {service}", DEADLINE, agreed)

    def sentinels(self, first: Node) -> list[str]:
        """Clients ask the sentinels in this order. It is hardest for them if the first one fails with the primary."""
        return [sentinel_address(node) for node in sorted(self.nodes, key=lambda node: node is not first)]

    def writers(self, libraries: list[Library]) -> tuple[Node, list[Client]]:
        """Starts clients, and returns the primary once they all write to it."""
        primary = self.primary()
        clients = self.start_clients(libraries, "primary", self.sentinels(primary))
        assert_connected(clients, primary)
        for client in clients:
            client.errors.clear()
        return primary, clients

    def celery(self) -> tuple[Node, Client, Client]:
        """Returns the primary, a producer and a worker."""
        with connect(self.nodes[0].resp, JOBS) as store:
            store.set("used", 1)
        wait_healthy(self.nodes)
        primary = self.primary(JOBS)

        def start(role: str, *supervisor: str) -> Client:
            return Client(f"celery-{role}", self.spawn(role, *supervisor, sys.executable, HERE / "celery_jobs.py", role, JOBS, *self.sentinels(primary)))

        worker, producer = start("worker", *SUPERVISOR), start("producer")
        wait_working([producer, worker])
        wait_caught_up(worker, producer)
        return primary, producer, worker

    def drain(self, node: Node) -> None:
        subprocess.run([self.machine.program, "cluster", "drain", node.name, "--http", node.http], check=True, timeout=DEADLINE, stdout=subprocess.DEVNULL)


def assert_connected(clients: list[Client], node: Node) -> None:
    missing = {client.name for client in clients} - client_names(node.resp)
    assert not missing, f"not connected to {node.name}: {sorted(missing)}"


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


def replies(cluster: Cluster) -> None:
    """The replies have the field names and types of Redis Sentinel."""
    master, replica, *sentinels = free_ports(4)
    cluster.spawn("redis", "redis-server", "--bind", "127.0.0.1", "--port", master, "--save", "", "--logfile", "redis.log", "--repl-diskless-sync-delay", 0)
    cluster.spawn("replica", "redis-server", "--bind", "127.0.0.1", "--port", replica, "--logfile", "replica.log", "--replicaof", "127.0.0.1", master)
    for port in sentinels:
        settings = cluster.dir / f"sentinel-{port}.conf"
        settings.write_text(f"bind 127.0.0.1\nport {port}\nlogfile sentinel-{port}.log\nsentinel monitor mymaster 127.0.0.1 {master} 2\n")
        cluster.spawn(f"sentinel-{port}", "redis-server", settings, "--sentinel")
    cluster.start(*SENTINEL)
    ours, theirs = sentinel_port(cluster.primary()), sentinels[0]

    def knows_others(port: int, count: int) -> bool:
        with contextlib.suppress(ConnectionRefusedError):
            return len(ask(port, 2, "SENTINEL SENTINELS mymaster").items) == count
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


def kill(cluster: Cluster) -> None:
    """The primary is killed."""
    cluster.start(*SENTINEL)
    old, clients = cluster.writers(cluster.libraries)
    old.kill()
    check_writers(clients, cluster.primary(other_than=old).resp)


def check_readers(cluster: Cluster, libraries: list[Library]) -> None:
    """Starts the readers while one replica is down, so that they all use the other. Then the two change places."""
    primary = cluster.primary()
    with connect(primary.resp) as store:
        store.set("greeting", "hello")
    spare, victim = (node for node in cluster.nodes if node is not primary)

    def is_listed_as_down() -> bool:
        with connect(sentinel_address(primary)) as sentinel:
            return any(replica["is_sdown"] for replica in sentinel.sentinel_slaves("mymaster"))

    spare.kill()
    until("the replica is listed as down", DEADLINE, is_listed_as_down)
    clients = cluster.start_clients(libraries, "replica", cluster.sentinels(primary))
    assert_connected(clients, victim)
    assert_no_errors(clients)
    spare.start()
    until("the replica is listed as running", DEADLINE, lambda: not is_listed_as_down())
    victim.kill()
    wait_working(clients)
    moved = client_names(spare.resp)
    for client in clients:
        client.report("on the other replica" if client.name in moved else "not seen on the other replica")


def replica(cluster: Cluster) -> None:
    """The node of the clients that read from a replica is killed."""
    cluster.start(*SENTINEL, "--resp-replica", "127.0.0.1:0")
    check_readers(cluster, [library for library in cluster.libraries if library.reads_replicas])


def replica_at_resp(cluster: Cluster) -> None:
    """Like `replica`, but without --resp-replica, and so without the clients that check the role."""
    cluster.start(*SENTINEL)
    check_readers(cluster, [library for library in cluster.libraries if library.reads_replicas and not library.checks_role])


def cut_off(cluster: Cluster) -> None:
    """The first sentinel has no majority, so clients must ask the next one."""
    cluster.start(*SENTINEL)
    alone, *others = cluster.nodes
    for node in others:
        node.kill()
    standalone = cluster.machine.node("standalone", *SENTINEL)
    standalone.start()
    until("the sentinel has no majority", DEADLINE, lambda: ask(sentinel_port(alone), 2, "SENTINEL CKQUORUM mymaster").kind == "-")
    check_next_sentinel(cluster, alone, standalone)


def loading(cluster: Cluster) -> None:
    """The first sentinel's node has never reached its cluster, so it has not loaded the users."""
    alone, standalone = (cluster.machine.node(name, *SENTINEL) for name in ("n1", "standalone"))
    absent = [f"n{number}=127.0.0.1:{port}" for number, port in enumerate(free_ports(2), 2)]
    alone.start("--peers", ",".join([f"n1={alone.peer}", *absent]))
    standalone.start()
    check_next_sentinel(cluster, alone, standalone)


def check_next_sentinel(cluster: Cluster, first: Node, working: Node) -> None:
    clients = cluster.start_clients(cluster.libraries, "primary", [sentinel_address(first), sentinel_address(working)])
    check_writers(clients, working.resp)
    assert_no_errors(clients)


def drain(cluster: Cluster) -> None:
    """The primary is drained. Clients that listen to events move, and the others stay on the drained node."""
    cluster.start(*SENTINEL)
    old, clients = cluster.writers(cluster.libraries)
    cluster.drain(old)
    new = cluster.primary(other_than=old)
    for name in (library.name for library in cluster.libraries if library.follows_events):
        until(f"{name} moves", DEADLINE, lambda: name in client_names(new.resp))
    print(f"  still on the drained node: {', '.join(sorted(client_names(old.resp) - {''}))}")
    check_writers(clients, new.resp)
    assert_no_errors(clients)


def freeze(cluster: Cluster) -> None:
    """The primary is frozen, so its connections stay open."""
    cluster.start(*SENTINEL)
    old, clients = cluster.writers([library for library in cluster.libraries if library.leaves_frozen])
    old.process.send_signal(signal.SIGSTOP)
    check_writers(clients, cluster.primary(other_than=old).resp)


def join(cluster: Cluster) -> None:
    """A fourth node joins and takes its share of 16 replica groups. The primary stays."""
    cluster.start(*SENTINEL)
    cluster.split()
    primary, clients = cluster.writers(cluster.libraries)
    events = cluster.stack.enter_context(connect(sentinel_address(primary)).pubsub())
    events.subscribe("+switch-master")
    assert events.get_message(timeout=DEADLINE)["type"] == "subscribe"
    fourth = cluster.machine.node("n4", *SENTINEL)
    fourth.start("--join", primary.peer)
    cluster.nodes.append(fourth)
    until("the fourth node has its share", DEADLINE, lambda: cluster.is_balanced(primary), every=0.2)
    assert cluster.primary() is primary, "the primary has changed"
    # The reply to PING follows all events that were published before.
    events.ping()
    while (event := events.get_message(timeout=DEADLINE))["type"] != "pong":
        assert event["data"].split()[0] != "mymaster", f"the primary has changed: {event['data']}"
    check_writers(clients, fourth.resp)
    assert_no_errors(clients)


def celery_kill(cluster: Cluster) -> None:
    """The primary of Celery's database is killed."""
    cluster.start(*SENTINEL)
    old, producer, worker = cluster.celery()
    old.kill()
    check_celery(producer, worker, cluster.primary(JOBS, other_than=old))


def celery_drain(cluster: Cluster) -> None:
    """The primary of Celery's database is drained."""
    cluster.start(*SENTINEL)
    old, producer, worker = cluster.celery()
    cluster.drain(old)
    skipped = check_celery(producer, worker, cluster.primary(JOBS, other_than=old))
    assert not skipped, f"jobs were not run: {sorted(skipped)}"
    assert_no_errors([producer, worker])


def haproxy(cluster: Cluster) -> None:
    """A node behind HAProxy is killed. It has a client, and leads the group that all clients write to."""
    cluster.start()
    (port,) = free_ports(1)
    (settings,) = re.findall(r"^```haproxy\n(.*?)^```", Path(ROOT, "docs", "failover.md").read_text(), re.MULTILINE | re.DOTALL)
    settings = settings.replace("10.0.0.10:6379", f"127.0.0.1:{port}")
    for number, node in enumerate(cluster.nodes, 1):
        settings = settings.replace(f"10.0.0.{number}:6379 check port 8379", f"{node.resp} check port {node.http_port}")
    assert set(re.findall(r"(\S*):\d+", settings)) == {"127.0.0.1"}, f"an address of the page was not replaced:\n{settings}"
    (cluster.dir / "haproxy.cfg").write_text(settings)
    cluster.spawn("haproxy", "haproxy", "-db", "-f", "haproxy.cfg")

    def answers() -> bool:
        with contextlib.suppress(RedisError), connect(f"127.0.0.1:{port}") as store:
            return store.ping()
        return False

    until("HAProxy answers", DEADLINE, answers)
    victim = next(node for node in cluster.nodes if node.name == shards_of(cluster.nodes[0])["0", 0]["leader"])
    clients: list[Client] = []
    while len(clients) < 3 or not client_names(victim.resp) & {client.name for client in clients}:
        assert len(clients) < 20, f"HAProxy sends no client to {victim.name}"
        name = f"redis-py-{len(clients) + 1}"
        clients.append(Client(name, cluster.spawn(name, sys.executable, HERE / "writer.py", name, "direct", f"127.0.0.1:{port}")))
        wait_working(clients)
    victim.kill()
    check_writers(clients, next(node.resp for node in cluster.nodes if node is not victim))


Scenario = Callable[[Cluster], None] | Callable[[Network], None]
DEFAULT: list[Scenario] = [replies, kill, replica, cut_off, drain, freeze, join, celery_kill, celery_drain, haproxy]
WITH_ALL_CLIENTS: list[Scenario] = [kill, replica, replica_at_resp, cut_off, loading, drain, freeze, isolate, stand_in]
SCENARIOS: dict[str, Callable[..., None]] = {scenario.__name__: scenario for scenario in DEFAULT + WITH_ALL_CLIENTS}


def passes(name: str, libraries: list[Library]) -> bool:
    scenario = SCENARIOS[name]
    print(f"{name}: {scenario.__doc__}", flush=True)
    with contextlib.ExitStack() as stack:
        cluster = (Network if scenario in (isolate, stand_in) else Cluster)(stack, libraries)
        try:
            scenario(cluster)
            return True
        except Exception:
            cluster.print_logs()
            print(f"{traceback.format_exc()}FAILED: {name}")
            return False


def main() -> None:
    # Unwinds the stack, which ends the child processes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    installed, names = Path(sys.argv[1]), sys.argv[2:]
    libraries, scenarios = client_matrix.latest(installed), DEFAULT
    if names[:1] == ["--all-clients"]:
        libraries, scenarios, names = libraries + client_matrix.others(installed), WITH_ALL_CLIENTS, names[1:]
    names = names or [scenario.__name__ for scenario in scenarios]
    if unknown := set(names) - set(SCENARIOS):
        sys.exit(f"unknown scenarios: {', '.join(sorted(unknown))}")
    results = [passes(name, libraries) for name in names]
    print(f"checks: {results.count(True)} passed, {results.count(False)} failed")
    sys.exit(not all(results))


if __name__ == "__main__":
    main()

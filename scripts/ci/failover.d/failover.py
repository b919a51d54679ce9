"""The scenarios of scripts/ci/failover. Each has a new cluster of three nodes. Pauses are printed, not checked.

Usage: python failover.py DIRECTORY_WITH_NODE_MODULES [SCENARIO…]
"""

import collections
import contextlib
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cluster_net import until
from local_nodes import ROOT, Machine, Node, free_ports, shards_of, wait_healthy
from redis import Redis, RedisError
from sentinel_replies import ask, shape
from writer import key_of

HERE = Path(__file__).parent
MODULES = Path(sys.argv[1])
# Only guards against hangs.
DEADLINE = 120
# A client counts as working after this many further acknowledgements.
PROGRESS = 30
SENTINEL = ("--sentinel", "127.0.0.1:0")
CLIENTS = ("redis-py", "ioredis", "ioredis-detector", "node-redis")
# The number of replica groups in the scenario that needs several leaders.
GROUPS = 16
# The database for Celery, which is also the name of its service.
JOBS = "4"
# A worker of Celery 5.7 can crash when its connection breaks, also with Redis Sentinel. This restarts it.
SUPERVISOR = ("sh", "-c", 'while :; do "$@"; echo "error 0 exited and was restarted"; done', "supervisor")


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


def sentinel_port(node: Node) -> int:
    found = re.search(r"^sentinel \S*:(\d+)", Path(node.log).read_text(), re.MULTILINE)
    assert found, f"{node.name} printed no sentinel address"
    return int(found[1])


def connect(port: int, database: str = "0") -> Any:
    return Redis("127.0.0.1", port, db=int(database), decode_responses=True, socket_timeout=DEADLINE)


class Client:
    """A process that prints `ok N` or `error N MESSAGE` for each of its numbered operations."""

    def __init__(self, name: str, process: subprocess.Popen[str]) -> None:
        self.name, self.process = name, process
        self.acknowledged: list[int] = []
        self.times: list[float] = []
        self.errors: list[str] = []
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        assert self.process.stdout
        for line in self.process.stdout:
            if found := re.fullmatch(r"ok (\d+)\n", line):
                self.times.append(time.monotonic())
                self.acknowledged.append(int(found[1]))
            elif found := re.fullmatch(r"error \d+ (.*)\n", line):
                self.errors.append(found[1])

    def has_done(self, count: int) -> bool:
        assert self.process.poll() is None, f"{self.name} exited"
        return len(self.acknowledged) >= count

    def stop(self) -> None:
        kill_group(self.process)
        self.reader.join()

    def report(self, remark: str) -> None:
        pause = max(later - earlier for earlier, later in itertools.pairwise(self.times))
        kinds = dict(collections.Counter(error[:60] for error in self.errors))
        print(f"  {self.name:16} longest pause {pause:5.2f} s, {len(self.acknowledged)} acknowledged, {remark}, errors: {kinds or 'none'}")

    def check_stored(self, stored: list[int]) -> None:
        counts = collections.Counter(stored)
        self.report(f"{len(stored) - len(counts)} stored twice")
        lost = [number for number in self.acknowledged if number not in counts]
        assert not lost, f"acknowledged writes of {self.name} are lost: {lost}"


def kill_group(process: subprocess.Popen[str]) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def wait_working(clients: list[Client]) -> None:
    goals = [len(client.acknowledged) + PROGRESS for client in clients]
    for client, goal in zip(clients, goals):
        try:
            until(f"{client.name} goes on", DEADLINE, lambda: client.has_done(goal))
        except TimeoutError as error:
            error.add_note(f"its last errors: {client.errors[-3:]}")
            raise


def assert_no_errors(clients: list[Client]) -> None:
    for client in clients:
        assert not client.errors, f"{client.name} got errors: {client.errors[:5]}"


class Cluster:
    """Three nodes, and the processes that use them. `stack` ends them all."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.stack = stack
        self.machine: Machine = stack.enter_context(Machine())
        self.dir = Path(self.machine.dir)
        self.nodes: list[Node] = []

    def start(self, *flags: str) -> None:
        self.nodes = self.machine.three(*flags)

    def split(self) -> None:
        """Gives each shard of database 0 its own replica group, and waits until the leaders are spread."""
        with connect(port_of(self.nodes[0].resp)) as store:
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

    def spawn(self, name: str, *words: object) -> subprocess.Popen[str]:
        with open(self.dir / f"{name}.log", "w") as log:
            process = subprocess.Popen([str(word) for word in words], stdout=subprocess.PIPE, stderr=log, text=True, cwd=self.dir, start_new_session=True)
        self.stack.callback(kill_group, process)
        return process

    def print_logs(self) -> None:
        for log in sorted(self.dir.glob("*.log")):
            print(f"--- {log.name}\n{log.read_text(errors='replace')[-1500:]}")

    def primary(self, service: str = "mymaster", other_than: Node | None = None) -> Node:
        """Waits until the sentinels of all nodes, except `other_than`, name the same one of these nodes."""
        nodes = [node for node in self.nodes if node is not other_than]

        def agreed() -> Node | None:
            replies = [ask(sentinel_port(node), 2, f"SENTINEL GET-MASTER-ADDR-BY-NAME {service}") for node in nodes]
            named = {":".join(item.text for item in reply.items) for reply in replies}
            return next((node for node in nodes if named == {node.resp}), None)

        return until(f"the sentinels agree on a primary of {service}", DEADLINE, agreed)

    def sentinel_ports(self, first: Node) -> list[int]:
        """Clients ask the sentinels in this order. It is hardest for them if the first one fails with the primary."""
        return [sentinel_port(node) for node in sorted(self.nodes, key=lambda node: node is not first)]

    def start_writers(self, names: tuple[str, ...], sentinels: list[int]) -> list[Client]:
        clients = []
        for name in names:
            program = (sys.executable, HERE / "writer.py") if name == "redis-py" else ("node", MODULES / "writer.mjs")
            clients.append(Client(name, self.spawn(name, *program, name, "mymaster", *sentinels)))
        wait_working(clients)
        return clients

    def writers(self, names: tuple[str, ...]) -> tuple[Node, list[Client]]:
        """Starts clients, and returns the primary once they all write to it."""
        primary = self.primary()
        clients = self.start_writers(names, self.sentinel_ports(primary))
        assert set(names) <= client_names(primary), "not all clients are connected to the primary"
        for client in clients:
            client.errors.clear()
        return primary, clients

    def celery(self) -> tuple[Node, Client, Client]:
        """Returns the primary, a producer and a worker."""
        with connect(port_of(self.nodes[0].resp), JOBS) as store:
            store.set("used", 1)
        wait_healthy(self.nodes)
        primary = self.primary(JOBS)

        def start(role: str, *supervisor: str) -> Client:
            return Client(f"celery-{role}", self.spawn(role, *supervisor, sys.executable, HERE / "celery_jobs.py", role, JOBS, *self.sentinel_ports(primary)))

        worker, producer = start("worker", *SUPERVISOR), start("producer")
        wait_working([producer, worker])
        wait_caught_up(worker, producer)
        return primary, producer, worker

    def drain(self, node: Node) -> None:
        subprocess.run([self.machine.program, "cluster", "drain", node.name, "--http", node.http], check=True, timeout=DEADLINE, stdout=subprocess.DEVNULL)


def client_names(node: Node) -> set[str]:
    with connect(port_of(node.resp)) as store:
        return {client["name"] for client in store.client_list()}


def check_writers(clients: list[Client], node: Node) -> None:
    """Checks that the clients go on, stops them, and reads what they wrote through `node`."""
    wait_working(clients)
    for client in clients:
        client.stop()
    with connect(port_of(node.resp)) as store:
        for client in clients:
            client.check_stored([int(value) for value in store.lrange(key_of(client.name), 0, -1)])


def wait_caught_up(worker: Client, producer: Client) -> None:
    last = producer.acknowledged[-1]
    until("the worker runs the latest job", DEADLINE, lambda: worker.has_done(1) and max(worker.acknowledged) >= last)


def check_celery(producer: Client, worker: Client, node: Node) -> set[int]:
    """Like `check_writers`. Returns the acknowledged jobs that the worker has skipped."""
    wait_working([producer])
    producer.stop()
    wait_caught_up(worker, producer)
    worker.stop()
    with connect(port_of(node.resp), JOBS) as store:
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
    old, clients = cluster.writers(CLIENTS)
    old.kill()
    check_writers(clients, cluster.primary(other_than=old))


def replica(cluster: Cluster) -> None:
    """The node of a client that has asked for a replica is killed."""
    cluster.start(*SENTINEL, "--resp-replica", "127.0.0.1:0")
    primary, name = cluster.primary(), "ioredis-replica"
    (client,) = cluster.start_writers((name,), cluster.sentinel_ports(primary))
    (victim,) = (node for node in cluster.nodes if name in client_names(node))
    victim.kill()
    check_writers([client], cluster.primary(other_than=victim))


def cut_off(cluster: Cluster) -> None:
    """The first sentinel has no majority, so clients must ask the next one."""
    cluster.start(*SENTINEL)
    alone, *others = cluster.nodes
    for node in others:
        node.kill()
    until("the sentinel has no majority", DEADLINE, lambda: ask(sentinel_port(alone), 2, "SENTINEL CKQUORUM mymaster").kind == "-")
    standalone = cluster.machine.node("standalone", *SENTINEL)
    standalone.start()
    clients = cluster.start_writers(CLIENTS, [sentinel_port(alone), sentinel_port(standalone)])
    check_writers(clients, standalone)
    assert_no_errors(clients)


def drain(cluster: Cluster) -> None:
    """The primary is drained. Clients that listen to events move, and the others stay on the drained node."""
    cluster.start(*SENTINEL)
    old, clients = cluster.writers(CLIENTS)
    cluster.drain(old)
    new = cluster.primary(other_than=old)
    until("the listening clients move", DEADLINE, lambda: {"ioredis-detector", "node-redis"} <= client_names(new))
    print(f"  still on the drained node: {', '.join(sorted(client_names(old) & set(CLIENTS)))}")
    check_writers(clients, new)
    assert_no_errors(clients)


def freeze(cluster: Cluster) -> None:
    """The primary is frozen, so its connections stay open."""
    cluster.start(*SENTINEL)
    old, clients = cluster.writers(("redis-py", "ioredis-detector"))
    old.process.send_signal(signal.SIGSTOP)
    check_writers(clients, cluster.primary(other_than=old))


def join(cluster: Cluster) -> None:
    """A fourth node joins and takes its share of 16 replica groups. The primary stays."""
    cluster.start(*SENTINEL)
    cluster.split()
    primary, clients = cluster.writers(CLIENTS)
    events = cluster.stack.enter_context(connect(sentinel_port(primary)).pubsub())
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
    check_writers(clients, fourth)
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
        with contextlib.suppress(RedisError), connect(port) as store:
            return store.ping()
        return False

    until("HAProxy answers", DEADLINE, answers)
    victim = next(node for node in cluster.nodes if node.name == shards_of(cluster.nodes[0])["0", 0]["leader"])
    clients: list[Client] = []
    while len(clients) < 3 or not client_names(victim) & {client.name for client in clients}:
        assert len(clients) < 20, f"HAProxy sends no client to {victim.name}"
        name = f"redis-py-{len(clients) + 1}"
        clients.append(Client(name, cluster.spawn(name, sys.executable, HERE / "writer.py", name, "--direct", port)))
        wait_working(clients)
    victim.kill()
    check_writers(clients, next(node for node in cluster.nodes if node is not victim))


SCENARIOS: dict[str, Callable[[Cluster], None]] = {
    scenario.__name__: scenario for scenario in (replies, kill, replica, cut_off, drain, freeze, join, celery_kill, celery_drain, haproxy)
}


def passes(name: str) -> bool:
    print(f"{name}: {SCENARIOS[name].__doc__}", flush=True)
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack)
        try:
            SCENARIOS[name](cluster)
            return True
        except Exception:
            cluster.print_logs()
            print(f"{traceback.format_exc()}FAILED: {name}")
            return False


def main() -> None:
    # Unwinds the stack, which ends the child processes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    names = sys.argv[2:] or list(SCENARIOS)
    if unknown := set(names) - set(SCENARIOS):
        sys.exit(f"unknown scenarios: {', '.join(sorted(unknown))}")
    results = [passes(name) for name in names]
    print(f"checks: {results.count(True)} passed, {results.count(False)} failed")
    sys.exit(not all(results))


if __name__ == "__main__":
    main()

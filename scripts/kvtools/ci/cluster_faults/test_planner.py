"""The scenario in which the planner spreads a namespace over a growing cluster."""

import collections
import random
import threading
import time

import pytest

from kvtools.ci.cluster_faults.rig import any_view
from kvtools.harness.cluster import Cluster
from kvtools.harness.node import Node
from kvtools.harness.resp import Connection
from kvtools.harness.wait import until

# With --eager-planner, a node that leads 140 commands a second is overloaded. At this rate for each node, the
# others are therefore overloaded as long as one node leads nothing.
RATE_PER_NODE = 300
CLIENTS_PER_NODE = 6
KEYS_PER_CLIENT = 100
# Reads are pipelined, so that nine nodes reach this rate on a small machine.
READS_PER_PIPELINE = 6


class Client(threading.Thread):
    """Increments and reads its own counters at a steady rate, and stops at the first unexpected reply."""

    def __init__(self, node: Node, number: int, stopped: threading.Event):
        super().__init__(daemon=True)
        self.node, self.prefix, self.stopped = node, f"{node.name}:{number}", stopped
        self.counts: collections.Counter[str] = collections.Counter()
        self.commands, self.longest = 0, 0.0
        # The first client continues during the merges, so its load must be light.
        self.reads = READS_PER_PIPELINE if number else 1
        self.error: str | None = None

    def run(self) -> None:
        try:
            with self.node.connect(timeout=60) as connection:
                self.send_commands(connection)
        except (OSError, AssertionError) as error:
            self.error = f"{self.prefix}: {error!r}"

    def send_commands(self, connection: Connection) -> None:
        choices, due = random.Random(self.prefix), time.monotonic()
        while not self.stopped.wait(max(0.0, due - time.monotonic())):
            due = max(due + READS_PER_PIPELINE * CLIENTS_PER_NODE / RATE_PER_NODE, time.monotonic() - 1)
            # A pipeline of unrelated keys would cross groups, and so keep the namespace from being split.
            keys = [f"{self.prefix}:{choices.randrange(KEYS_PER_CLIENT)}"] * self.reads
            if choices.random() < 0.15:
                self.counts[keys[0]] += 1
                self.check(connection, "INCR", keys[:1])
            else:
                self.check(connection, "GET", keys)
        self.check(connection, "GET", list(self.counts))

    def check(self, connection: Connection, command: str, keys: list[str]) -> None:
        begun = time.monotonic()
        for key, reply in zip(keys, connection.pipeline(*([command, key] for key in keys))):
            assert str(0 if reply is None else reply) == str(self.counts[key]), f"{command} {key}"
        self.commands, self.longest = self.commands + len(keys), max(self.longest, time.monotonic() - begun)


def check_clients(clients: list[Client]) -> None:
    if errors := [client.error for client in clients if client.error]:
        raise AssertionError(f"{len(errors)} clients failed: {errors[:3]}")


def wait_for_leaders(cluster: Cluster, clients: list[Client], count: int) -> None:
    """Waits until exactly `count` nodes lead the namespace and no decision is running."""
    def reached() -> bool:
        check_clients(clients)
        status = any_view(cluster)
        is_busy = any(decision["state"] == "running" for decision in status["planner"]["decisions"])
        is_led = all(group["led"] for group in status["groups"])
        return is_led and not is_busy and len({group["leader"] for group in status["groups"]}) == count

    begun, before = time.monotonic(), sum(client.commands for client in clients)
    try:
        until(f"{count} nodes lead the namespace", 240, reached, every=0.5)
    finally:
        seconds = time.monotonic() - begun
        rate = (sum(client.commands for client in clients) - before) / seconds
        if status := cluster.nodes[0].get_json("/v1/cluster"):
            leaders = " ".join(f"{group['name']}:{group['leader']}" for group in status["groups"])
            completed = ", ".join(f"{kind['count']} {kind['action']} ({kind['reason']})" for kind in status["planner"]["completed"])
            print(f"  after {seconds:.0f} s at {rate:.0f} commands/s: {leaders}; so far {completed}", flush=True)


@pytest.mark.namespaces(9)
def test_spread(cluster: Cluster) -> None:
    """The load grows while the cluster grows from 3 to 5 and 9 nodes. The namespace spreads over all of them, and
    returns to one leader when the load ends, without an operator's command or an error for a client.
    """
    cluster.start(3, "--eager-planner")
    clients: list[Client] = []
    load_ended, ended = threading.Event(), threading.Event()
    try:
        for size in (3, 5, 9):
            while len(cluster.nodes) < size:
                cluster.add("--eager-planner").start("--join", cluster.nodes[0].peer)
            for number in range(len(clients), size * CLIENTS_PER_NODE):
                clients.append(Client(cluster.nodes[number // CLIENTS_PER_NODE], number, load_ended if number else ended))
                clients[-1].start()
            wait_for_leaders(cluster, clients, size)
        load_ended.set()
        wait_for_leaders(cluster, clients, 1)
    finally:
        load_ended.set()
        ended.set()
        for client in clients:
            client.join()
    check_clients(clients)
    longest = max(client.longest for client in clients)
    print(f"  {sum(client.commands for client in clients)} correct replies; the slowest took {longest * 1000:.0f} ms")

"""The nodes of a scenario of scripts/ci/failover, and the client programs that use them."""

import subprocess
from typing import Any

from kvtools.ci.failover.client_matrix import Library
from kvtools.ci.failover.client_processes import DEADLINE, Client, client_names, connect, wait_working
from kvtools.ci.failover.sentinel_replies import ask
from kvtools.harness.cluster import Cluster, start_together
from kvtools.harness.node import Node
from kvtools.harness.processes import kill_group, run
from kvtools.harness.wait import until


class Rig:
    def __init__(self, cluster: Cluster, libraries: list[Library]) -> None:
        self.cluster, self.libraries = cluster, libraries

    def start(self, *flags: str) -> None:
        """Starts three nodes, each with a sentinel."""
        for node in self.cluster.add_founders(3, *flags):
            node.flags += ["--sentinel", f"{node.host}:0"]
        start_together(self.cluster.nodes)

    def spawn(self, name: str, *words: object) -> subprocess.Popen[str]:
        directory = self.cluster.directory
        with (directory / f"{name}.log").open("w") as log:
            process = subprocess.Popen([str(word) for word in words], stdout=subprocess.PIPE, stderr=log, text=True, cwd=directory, start_new_session=True)
        self.cluster.cleanup.callback(kill_group, process)
        return process

    def start_clients(self, libraries: list[Library], role: str, sentinels: list[str]) -> list[Client]:
        clients = [Client(library.name, self.spawn(library.name, *library.program, library.name, role, *sentinels)) for library in libraries]
        wait_working(clients)
        return clients

    def switch_events(self, node: Node) -> Any:
        """Subscribes to `+switch-master` at the node's sentinel."""
        events = self.cluster.cleanup.enter_context(connect(node.listener("sentinel")).pubsub())
        events.subscribe("+switch-master")
        assert events.get_message(timeout=DEADLINE)["type"] == "subscribe"
        return events

    def primary(self, service: str = "mymaster", other_than: Node | None = None) -> Node:
        """Waits until the sentinels of all nodes, except `other_than`, name the same one of these nodes."""
        nodes = [node for node in self.cluster.nodes if node is not other_than]

        def agreed() -> Node | None:
            replies = [ask(node.listener("sentinel"), 2, f"SENTINEL GET-MASTER-ADDR-BY-NAME {service}") for node in nodes]
            named = {":".join(item.text for item in reply.items) for reply in replies}
            return next((node for node in nodes if named == {node.resp}), None)

        return until(f"the sentinels agree on a primary of {service}", DEADLINE, agreed)

    def sentinels(self, first: Node) -> list[str]:
        """Clients ask the sentinels in this order. It is hardest for them if the first one fails with the primary."""
        return [node.listener("sentinel") for node in sorted(self.cluster.nodes, key=lambda node: node is not first)]

    def writers(self, libraries: list[Library]) -> tuple[Node, list[Client]]:
        """Starts clients, and returns the primary once they all write to it."""
        primary = self.primary()
        clients = self.start_clients(libraries, "primary", self.sentinels(primary))
        assert_connected(clients, primary)
        for client in clients:
            client.errors.clear()
        return primary, clients

    def drain(self, node: Node) -> None:
        run(node.program, "cluster", "drain", node.name, "--http", node.http, timeout=DEADLINE)


def assert_connected(clients: list[Client], node: Node) -> None:
    missing = {client.name for client in clients} - client_names(node.resp)
    assert not missing, f"not connected to {node.name}: {sorted(missing)}"

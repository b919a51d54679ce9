"""The scenarios of scripts/ci/failover that cut links between nodes. Each node has its own network namespace."""

import contextlib

from redis import RedisError

from kvtools.ci.failover.client_matrix import Library
from kvtools.ci.failover.client_processes import DEADLINE, Processes, check_writers, connect
from kvtools.harness.cluster_net import Cluster, Node, until
from kvtools.harness.local_nodes import program

ATTEMPTS_MAX = 5


def sentinel_address(node: Node) -> str:
    return f"{node.address}:26379"


def named_by(node: Node) -> str | None:
    """Returns the address of the primary according to the node's sentinel, or `None` if that does not answer."""
    with contextlib.suppress(RedisError), connect(sentinel_address(node)) as sentinel:
        host, port = sentinel.sentinel_get_master_addr_by_name("mymaster")
        return f"{host}:{port}"
    return None


class Network(Processes):
    """Three nodes in network namespaces, and the processes that use them."""

    def __init__(self, stack: contextlib.ExitStack, libraries: list[Library]) -> None:
        self.cluster = Cluster(program(), None, 3)
        stack.callback(self.cluster.close, keep=False)
        super().__init__(stack, self.cluster.dir, libraries)
        self.nodes: list[Node] = self.cluster.nodes

    def start(self) -> None:
        for node in self.nodes:
            node.flags = ["--sentinel", sentinel_address(node)]
        self.cluster.start()

    def primary(self, other_than: Node | None = None) -> Node:
        """Waits until the sentinels of all nodes, except `other_than`, name the same one of these nodes."""
        nodes = [node for node in self.nodes if node is not other_than]

        def agreed() -> Node | None:
            named = {named_by(node) for node in nodes}
            return next((node for node in nodes if named == {node.resp}), None)

        return until("the sentinels agree on a primary", DEADLINE, agreed)

    def sentinels(self, first: Node) -> list[str]:
        return [sentinel_address(node) for node in sorted(self.nodes, key=lambda node: node is not first)]


def isolate(network: Network) -> None:
    """The primary, which is also the first sentinel, is cut off from the other nodes. Clients still reach it."""
    network.start()
    old = network.primary()
    clients = network.start_clients(network.libraries, "primary", network.sentinels(old))
    network.cluster.net.part([old.number], [node.number for node in network.nodes if node is not old])
    check_writers(clients, network.primary(other_than=old).resp)


def provoke_stand_in(network: Network, primary: Node, follower: Node) -> bool:
    """Cuts the link between the two until the follower names another node. Returns whether it has named itself."""
    network.cluster.net.part([follower.number], [primary.number])
    named = until("the follower names another node", DEADLINE, lambda: {named_by(follower)} - {primary.resp, None})
    network.cluster.net.heal()
    return named == {follower.resp}


def stand_in(network: Network) -> None:
    """A follower loses its link to the primary and names itself. An event revokes that when the link is back."""
    network.start()
    # On a busy machine, the cluster can move the primary to the third node before the follower stands in.
    for _ in range(ATTEMPTS_MAX):
        primary = network.primary()
        follower = next(node for node in network.nodes if node is not primary)
        events = network.stack.enter_context(connect(sentinel_address(follower)).pubsub())
        events.subscribe("+switch-master")
        assert events.get_message(timeout=DEADLINE)["type"] == "subscribe"
        if provoke_stand_in(network, primary, follower):
            break
        network.cluster.wait_healthy()
    else:
        raise AssertionError("no follower has named itself")

    def is_revoked() -> bool:
        event = events.get_message()
        return bool(event) and event["data"].startswith(f"mymaster {follower.address} ")

    until("+switch-master revokes the follower's address", DEADLINE, is_revoked)

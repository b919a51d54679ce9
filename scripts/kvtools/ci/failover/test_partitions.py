"""The scenarios of scripts/ci/failover that cut links between nodes. Each node has its own network namespace."""

import contextlib

import pytest
from redis import RedisError

from kvtools.ci.failover.client_processes import DEADLINE, check_writers, connect
from kvtools.ci.failover.rig import Rig
from kvtools.harness.cluster import wait_healthy
from kvtools.harness.node import Node
from kvtools.harness.wait import until

ATTEMPTS_MAX = 5
pytestmark = pytest.mark.namespaces(3)


def named_by(node: Node) -> str | None:
    """Returns the address of the primary according to the node's sentinel, or `None` if that does not answer."""
    with contextlib.suppress(RedisError), connect(node.listener("sentinel")) as sentinel:
        host, port = sentinel.sentinel_get_master_addr_by_name("mymaster")
        return f"{host}:{port}"
    return None


def test_isolate(rig: Rig) -> None:
    """The primary, which is also the first sentinel, is cut off from the other nodes. Clients still reach it."""
    rig.start()
    old = rig.primary()
    clients = rig.start_clients(rig.libraries, "primary", rig.sentinels(old))
    rig.cluster.isolate(old)
    check_writers(clients, rig.primary(other_than=old).resp)


def provoke_stand_in(rig: Rig, primary: Node, follower: Node) -> bool:
    """Cuts the link between the two until the follower names another node. Returns whether it has named itself."""
    rig.cluster.net.part([follower.number], [primary.number])
    named = until("the follower names another node", DEADLINE, lambda: {named_by(follower)} - {primary.resp, None})
    rig.cluster.net.heal()
    return named == {follower.resp}


def test_stand_in(rig: Rig) -> None:
    """A follower loses its link to the primary and names itself. An event revokes that when the link is back."""
    rig.start()
    # On a busy machine, the cluster can move the primary to the third node before the follower stands in.
    for _ in range(ATTEMPTS_MAX):
        primary = rig.primary()
        follower = next(node for node in rig.cluster.nodes if node is not primary)
        events = rig.switch_events(follower)
        if provoke_stand_in(rig, primary, follower):
            break
        wait_healthy(rig.cluster.nodes)
    else:
        raise AssertionError("no follower has named itself")

    def is_revoked() -> bool:
        event = events.get_message()
        return bool(event) and event["data"].startswith(f"mymaster {follower.host} ")

    until("+switch-master revokes the follower's address", DEADLINE, is_revoked)

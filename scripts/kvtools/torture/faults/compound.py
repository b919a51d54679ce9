"""Sequences of faults that random combination would rarely produce. Each runs without other faults."""

import time
from functools import partial
from random import Random

from kvtools.harness.wait import until
from kvtools.torture.client import Client
from kvtools.torture.cluster import TortureCluster
from kvtools.torture.faults.damage import erase, wipe
from kvtools.torture.faults.membership import ensure_spare, ensure_surplus, remove, start_removal
from kvtools.torture.faults.transient import killed, names, paused, stopped, syncs_delayed
from kvtools.torture.health import await_whole
from kvtools.torture.logs import LogReader
from kvtools.torture.node import TortureNode

SLOW_SYNC_MS = 50
ELECTIONS_MAX = 15
VOTERS_MAX = 5


def slow_growth(cluster: TortureCluster, rng: Random) -> None:
    """Starts with one node that has data. The others join while all syncs are slow."""
    _fill(cluster, rng)
    founder = cluster.nodes[0]
    for _ in range(cluster.size - 1):
        cluster.join(founder)
    with syncs_delayed(cluster.nodes, SLOW_SYNC_MS):
        cluster.report.note(f"slow-growth: syncs take {SLOW_SYNC_MS} ms until the cluster is whole")
        await_whole(cluster)


def slow_wipe(cluster: TortureCluster, rng: Random) -> None:
    """Wipes a node, which must be rebuilt while all syncs are slow."""
    _fill(cluster, rng)
    with syncs_delayed(cluster.nodes, SLOW_SYNC_MS):
        cluster.report.note(f"slow-wipe: syncs take {SLOW_SYNC_MS} ms until the cluster is whole")
        wipe(cluster, rng)
        await_whole(cluster)


def rolling_wipe(cluster: TortureCluster, rng: Random) -> None:
    """Gives each node an empty disk in turn, and waits only for its readiness, as an orchestrator does."""
    for node in rng.sample(cluster.nodes, len(cluster.nodes)):
        with killed(cluster, [node]):
            cluster.report.note(f"rolling-wipe: wipe {node.name}")
            erase(node)
            node.bootstrap = cluster.peers_flag()
        cluster.report.wait_until(f"{node.name} is ready", cluster.bound, partial(_unreadiness, node), every=0.1)
    await_whole(cluster)


def _unreadiness(node: TortureNode) -> str | None:
    status, body = node.request("GET", "/readyz")
    return None if status == 200 else f"HTTP {status}: {body}"


def _fill(cluster: TortureCluster, rng: Random) -> None:
    """Writes a megabyte, so that every shard has something to transfer."""
    client = Client(cluster, "fill", Random(rng.random()))
    for number in range(256):
        client.retry(["SET", f"fill:{number}", rng.randbytes(2048).hex()])
    client.close()


def unknown_leader(cluster: TortureCluster, rng: Random) -> None:
    """Restarts a node after another one has joined in its absence and come to lead the control plane."""
    ensure_spare(cluster, rng)
    # In a larger cluster an older node could take the absent node's vote.
    while len(cluster.nodes) > VOTERS_MAX:
        remove(cluster, rng)
        await_whole(cluster)
    absent, *others = rng.sample(cluster.nodes, len(cluster.nodes))
    with stopped(cluster, absent):
        cluster.report.note(f"unknown-leader: stop {absent.name}")
        newcomer = cluster.join(others[0])
        cluster.report.wait_until(
            f"{newcomer.name} becomes a voter",
            cluster.bound,
            lambda: None if newcomer in _voters(cluster, newcomer) else "it does not vote",
        )
        for _ in range(ELECTIONS_MAX):
            # A paused voter must catch up before the next election.
            cluster.report.sleep(2)
            leader = _control_leader(cluster, newcomer)
            if leader is newcomer:
                break
            with paused(cluster, [leader]):
                cluster.report.sleep(2.5)
        cluster.report.note(f"unknown-leader: start {absent.name} while {leader.name} leads the control plane")
    # Another election would hide a node that cannot follow this leader.
    await_whole(cluster)


def interrupted_removal(cluster: TortureCluster, rng: Random) -> None:
    """Kills all nodes, the control plane's leader first, while a removal changes the voters."""
    ensure_surplus(cluster, rng)
    leader = _control_leader(cluster, cluster.nodes[0])
    others = [node for node in cluster.nodes if node is not leader]
    leaver = rng.choice([node for node in _voters(cluster, leader) if node is not leader] or others)
    # Slow syncs prolong the joint configuration, which lasts for about two of them.
    delay = rng.uniform(0.5, 1.5) * SLOW_SYNC_MS / 1000
    with syncs_delayed(cluster.nodes, SLOW_SYNC_MS):
        logs = {node: LogReader(node.log) for node in cluster.nodes}
        for log in logs.values():
            log.new_entries()
        # The voters may change before the request returns.
        request = cluster.report.spawn("removal", lambda: start_removal(cluster, Random(delay), leaver))
        leader = _await_voter_change(cluster, logs) or leader
        cluster.report.sleep(delay)
        order = sorted(cluster.nodes, key=lambda node: node is not leader)
        with killed(cluster, order):
            cluster.report.note(f"interrupted-removal: kill {names(order)}")
    request.join()
    await_whole(cluster)


def _await_voter_change(cluster: TortureCluster, logs: dict[TortureNode, LogReader]) -> TortureNode | None:
    """Returns the node that logs a change of the voters, or None if there is none in time."""
    deadline = time.monotonic() + cluster.bound
    while time.monotonic() < deadline:
        for node, log in logs.items():
            if any(entry.get("event") == "voters_changing" for entry in log.new_entries()):
                return node
        cluster.report.sleep(0.005)
    return None


def _voters(cluster: TortureCluster, witness: TortureNode) -> list[TortureNode]:
    voters = {row["name"] for row in witness.view()["nodes"] if row["votes"]}
    return [node for node in cluster.nodes if node.name in voters]


def _control_leader(cluster: TortureCluster, witness: TortureNode) -> TortureNode:
    def leader() -> TortureNode | None:
        name = witness.view()["control"]
        return next((node for node in cluster.nodes if node.name == name), None)

    return until(f"{witness.name} knows the control plane's leader", cluster.bound, leader, every=0.5, sleep=cluster.report.sleep)

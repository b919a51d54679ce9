"""Faults that destroy no durable data and end by themselves, so that any of them can be combined."""

import math
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from random import Random

from kvtools.torture.cluster import TortureCluster
from kvtools.torture.node import TortureNode

# The time that the nodes get to notice that a clock is right again.
CLOCK_RECOVERY_SECONDS = 5
# Longer than a request waits for a leader, so that every request in flight at the kill has been answered.
SINGLE_KILL_SECONDS = 7


def names(nodes: list[TortureNode]) -> str:
    return ",".join(node.name for node in nodes)


def hold(cluster: TortureCluster, rng: Random, description: str) -> None:
    """Announces a fault and waits for its duration, which sometimes exceeds the cluster's longer timeouts."""
    seconds = rng.uniform(12, 25) if rng.random() < 0.1 else rng.uniform(0.5, 7)
    cluster.report.note(f"{description} for {seconds:.1f} s")
    cluster.report.sleep(seconds)


def victims(cluster: TortureCluster, rng: Random) -> list[TortureNode]:
    """Chooses one node, or sometimes a majority, or all nodes."""
    nodes = cluster.targets(rng)
    return nodes[: rng.choices([1, len(nodes) // 2 + 1, len(nodes)], [6, 3, 1])[0]]


@contextmanager
def reserved(cluster: TortureCluster, nodes: list[TortureNode]) -> Iterator[None]:
    """Keeps other faults away from the processes of `nodes`."""
    with ExitStack() as stack:
        # A fixed order prevents deadlocks between faults.
        for node in sorted(nodes, key=lambda node: node.number):
            stack.enter_context(node.lock)
            cluster.check_exit(node)
        for node in nodes:
            stack.enter_context(node.outage())
        yield


@contextmanager
def killed(cluster: TortureCluster, nodes: list[TortureNode]) -> Iterator[None]:
    """Kills `nodes` in the given order, and restarts them afterwards."""
    with reserved(cluster, nodes):
        for node in nodes:
            node.signal(signal.SIGKILL)
        for node in nodes:
            node.kill()
        yield
        for node in nodes:
            node.launch()


@contextmanager
def stopped(cluster: TortureCluster, node: TortureNode) -> Iterator[None]:
    """Shuts `node` down in an orderly way, and restarts it afterwards."""
    with reserved(cluster, [node]):
        node.signal(signal.SIGTERM)
        cluster.report.wait_until(
            f"{node.name} ends after SIGTERM",
            cluster.bound,
            lambda: "it still runs" if node.exit_status() is None and not node.retired else None,
            every=0.05,
        )
        # A process that has just started has not installed its signal handler yet.
        if node.exit_status() not in (0, -signal.SIGTERM):
            cluster.check_exit(node)
        node.kill()
        yield
        node.launch()


@contextmanager
def paused(cluster: TortureCluster, nodes: list[TortureNode]) -> Iterator[None]:
    with reserved(cluster, nodes):
        for node in nodes:
            node.paused = True
            node.signal(signal.SIGSTOP)
        yield
        for node in nodes:
            node.signal(signal.SIGCONT)
            node.paused = False


@contextmanager
def syncs_delayed(nodes: list[TortureNode], milliseconds: int) -> Iterator[None]:
    for node in nodes:
        node.control.sync_delay_ms = milliseconds
    yield
    for node in nodes:
        node.control.sync_delay_ms = 0


def kill(cluster: TortureCluster, rng: Random) -> None:
    """Kills one, most or all nodes."""
    nodes = victims(cluster, rng)
    with killed(cluster, nodes):
        hold(cluster, rng, f"kill {names(nodes)}")


def single_kill(cluster: TortureCluster, rng: Random) -> None:
    """Kills one leader of a whole cluster. The other nodes must know the outcome of every write."""
    leaders = {group["leader"] for group in cluster.nodes[0].groups(timeout=1)}
    node = rng.choice([node for node in cluster.nodes if node.name in leaders] or cluster.nodes)
    cluster.single_failure = object()
    # Only the requests that begin from now on are judged, and they must be in flight at the kill.
    cluster.report.sleep(0.5)
    with killed(cluster, [node]):
        cluster.report.note(f"single-kill: {node.name} is down")
        cluster.report.sleep(SINGLE_KILL_SECONDS)
        cluster.single_failure = None


def stop(cluster: TortureCluster, rng: Random) -> None:
    """Stops a node with SIGTERM."""
    node = cluster.targets(rng)[0]
    with stopped(cluster, node):
        hold(cluster, rng, f"stop {node.name}")


def pause(cluster: TortureCluster, rng: Random) -> None:
    """Suspends one, most or all nodes."""
    nodes = victims(cluster, rng)
    with paused(cluster, nodes):
        hold(cluster, rng, f"pause {names(nodes)}")


def power_loss(cluster: TortureCluster, rng: Random) -> None:
    """Kills one or all nodes and discards unsynced writes to their logs."""
    nodes = rng.choice([cluster.targets(rng)[:1], cluster.nodes])
    # On a fast disk there is rarely anything unsynced.
    with syncs_delayed(nodes, 30):
        cluster.report.sleep(0.3)
        with killed(cluster, nodes):
            lost = sum(_discard_unsynced(node, Random(rng.random())) for node in nodes)
            hold(cluster, rng, f"power-loss {names(nodes)} ({lost} bytes lost)")


def _discard_unsynced(node: TortureNode, rng: Random) -> int:
    # A disk may have stored any subset of the unsynced writes.
    survival, lost = rng.choice([0, 0, 0.5]), 0
    for unsynced in node.control.take_unsynced():
        path = node.data / "wal" / f"{unsynced.segment:012}.wal"
        if path.exists() and path.stat().st_ino == unsynced.inode and rng.random() >= survival:
            with path.open("r+b") as segment:
                segment.seek(unsynced.offset)
                lost += segment.write(bytes(unsynced.length))
    return lost


def partition(cluster: TortureCluster, rng: Random) -> None:
    """Separates a minority from the other nodes."""
    nodes = cluster.targets(rng)
    minority = nodes[: rng.randint(1, len(nodes) // 2)]
    others = [node for node in nodes if node not in minority]
    with cluster.links_cut([*product(minority, others), *product(others, minority)]):
        hold(cluster, rng, f"partition {names(minority)} from {names(others)}")


def partial_partition(cluster: TortureCluster, rng: Random) -> None:
    """Cuts the link between two nodes that both still reach the others."""
    first, second = cluster.targets(rng)[:2]
    with cluster.links_cut([(first, second), (second, first)]):
        hold(cluster, rng, f"partial-partition {first.name} from {second.name}")


def one_way_partition(cluster: TortureCluster, rng: Random) -> None:
    """Drops the packets from or to one node, in that direction only."""
    nodes = cluster.targets(rng)
    node, *others = nodes[: rng.randint(2, len(nodes))]
    senders, receivers = rng.choice([([node], others), (others, [node])])
    with cluster.links_cut(list(product(senders, receivers))):
        hold(cluster, rng, f"one-way-partition {names(senders)} to {names(receivers)}")


def slow_sync(cluster: TortureCluster, rng: Random) -> None:
    """Delays every sync of one, most or all nodes."""
    nodes, milliseconds = victims(cluster, rng), rng.choice([20, 50, 50, 200])
    with syncs_delayed(nodes, milliseconds):
        hold(cluster, rng, f"slow-sync {names(nodes)} by {milliseconds} ms")


def hung_sync(cluster: TortureCluster, rng: Random) -> None:
    """Blocks every sync of a node."""
    node = cluster.targets(rng)[0]
    with node.outage():
        node.control.sync_hangs = 1
        hold(cluster, rng, f"hung-sync {node.name}")
        node.control.sync_hangs = 0


def clock(cluster: TortureCluster, rng: Random) -> None:
    """Sets the wall clock of a node ahead or back."""
    # Request ids expire after ten minutes by the wall clock, so a larger step could legally repeat a write.
    node, seconds = cluster.targets(rng)[0], rng.choice([-1, 1]) * rng.choice([1, 5, 60, 240])
    cluster.clocks_right_from = math.inf
    node.control.clock_offset_s = seconds
    hold(cluster, rng, f"clock {node.name} off by {seconds:+} s")
    node.control.clock_offset_s = 0
    cluster.clocks_right_from = time.monotonic() + CLOCK_RECOVERY_SECONDS


def drain(cluster: TortureCluster, rng: Random) -> None:
    """Drains a node and ends the drain."""
    node = next(node for node in cluster.targets(rng) if not node.leaving)
    path = f"/v1/cluster/nodes/{node.name}/drain"
    status, _ = rng.choice(cluster.nodes).request("POST", path)
    hold(cluster, rng, f"drain {node.name} (HTTP {status})")
    rng.choice(cluster.nodes).request("DELETE", path)

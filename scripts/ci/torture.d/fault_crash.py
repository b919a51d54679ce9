"""Faults that end a node at a chosen step of a transaction across replica groups."""

import time
from random import Random

from cluster import Cluster
from cross_group import COORDINATOR_STEPS, CRASH_STATUS, LEADER_STEPS
from fault_transient import hold, reserved
from node import Node

STEPS = [*COORDINATOR_STEPS, *LEADER_STEPS]
# Other faults may keep a node from ever reaching its step.
PATIENCE_SECONDS = 12
# The time after which a step that has not been reached is tried on another node.
ROTATION_SECONDS = 4


def _restart(node: Node, rng: Random, step: str | None) -> None:
    node.kill()
    node.start(crash_at=step and f"{step}:{rng.randint(1, 30)}")


def _has_crashed(cluster: Cluster, node: Node) -> bool:
    status = node.exit_status()
    if status not in (None, CRASH_STATUS):
        cluster.check_exit(node)
    return status == CRASH_STATUS


def crash_at_step(cluster: Cluster, rng: Random) -> None:
    """Restarts a node so that it exits at a random step of a transaction across groups."""
    node, step = cluster.targets(rng)[0], rng.choice(STEPS)
    with reserved(cluster, [node]):
        cluster.report.note(f"crash-at-step: restart {node.name}, which is to exit at {step}")
        _restart(node, rng, step)
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not (has_crashed := _has_crashed(cluster, node)) and time.monotonic() < deadline:
            cluster.report.sleep(0.05)
        node.kill()
        hold(cluster, rng, f"crash-at-step: {node.name} {'has reached' if has_crashed else 'did not reach'} {step}, and is down")
        node.start()


def crash_every_step(cluster: Cluster, rng: Random) -> None:
    """Restarts nodes until one has exited at each step of a transaction across groups."""
    if not cluster.expects_crossing:
        cluster.report.note("crash-every-step is skipped, because the workloads need not cross groups")
        return
    with reserved(cluster, cluster.nodes):
        sweep = _Sweep(cluster, rng)
        cluster.report.wait_until("a node exits at every step", cluster.bound, sweep.advance, every=0.05)
        for node in sweep.armed:
            _restart(node, rng, None)


class _Sweep:
    """Arms several nodes at once, because a restarted node usually leads nothing until another one fails."""

    def __init__(self, cluster: Cluster, rng: Random) -> None:
        self._cluster, self._rng = cluster, rng
        self._remaining = rng.sample(STEPS, len(STEPS))
        # The node that has been running longest comes first.
        self._nodes = cluster.targets(rng)
        self._rotation_at = 0.0
        self.armed: dict[Node, str] = {}

    def advance(self) -> str | None:
        """Restarts the nodes that have exited. Returns None once every step has been reached."""
        for node in list(self._nodes):
            if _has_crashed(self._cluster, node):
                step = self.armed[node]
                self._remaining = [other for other in self._remaining if other != step]
                # After the longer time the survivors have to finish the transaction without the node.
                seconds = self._rng.choice([0, 2])
                self._cluster.report.note(f"crash-every-step: {node.name} has reached {step}, and is down for {seconds} s")
                self._cluster.report.sleep(seconds)
                self._arm(node)
        if time.monotonic() > self._rotation_at:
            self._cluster.report.note(f"crash-every-step: restart {self._nodes[0].name}")
            self._arm(self._nodes[0])
        return f"no node has reached {', '.join(self._remaining)}" if self._remaining else None

    def _arm(self, node: Node) -> None:
        self.armed.pop(node, None)
        if self._remaining:
            self.armed[node] = min(self._remaining, key=list(self.armed.values()).count)
        _restart(node, self._rng, self.armed.get(node))
        self._nodes.sort(key=lambda other: other is node)
        self._rotation_at = time.monotonic() + ROTATION_SECONDS

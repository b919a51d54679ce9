"""The nodes of one seed, and the network between them."""

import shutil
import threading
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random

from kvtools.harness.cluster import Cluster, peers_flag
from kvtools.torture.node import PREVIOUS_RELEASE, Program, TortureNode
from kvtools.torture.report import Report

SPARE_NODES = 2
# Most workloads use database 0. Some combine it with a second one, one needs a database that it can flush,
# and two share a database with history.
SECOND_DATABASE, FLUSHED_DATABASE, HISTORY_DATABASE = 1, 2, 3
DATABASES = [0, SECOND_DATABASE, FLUSHED_DATABASE, HISTORY_DATABASE]
RESTING_KEYS = 20_000


@dataclass(frozen=True)
class Backup:
    path: Path
    start: float
    end: float


class TortureCluster(Cluster):
    nodes: list[TortureNode]

    def __init__(self, build: Program, directory: Path, report: Report, size: int, bound: float) -> None:
        # One more address is needed to restore backups when all spare nodes have joined.
        super().__init__(build.path, size + SPARE_NODES + 1, directory)
        self.build, self.report, self.size = build, report, size
        # Seconds within which the cluster must recover.
        self.bound = bound
        # The contents of files with a flipped bit, to recognize when they have been replaced.
        self.flipped: dict[Path, bytes] = {}
        # Whether the workloads and the layout are certain to cause transactions across groups.
        self.expects_crossing = False
        # The number of keys that the workload `available` writes before the faults.
        self.resting_keys = RESTING_KEYS
        # The time from which no group is affected by a wrong clock.
        self.clocks_right_from = 0.0
        # The seconds that each workload thread adds to its pause between two steps.
        self.slowdown = 0.0
        self.backups: list[Backup] = []
        # The time at which a thread began to wait for a whole cluster, while it waits.
        self.awaited_since: float | None = None
        # An object for the period in which a single node fails in a whole cluster, and None at other times.
        self.single_failure: object | None = None
        self._cuts: Counter[tuple[int, int]] = Counter()
        self._lock = threading.Lock()

    def found(self, count: int, previous: Collection[int]) -> None:
        """Starts the first nodes. Those whose numbers are in `previous` run PREVIOUS_RELEASE."""
        for node in [self._add() for _ in range(count)]:
            node.bootstrap = self.peers_flag() if count > 1 else []
            node.runs_previous = node.number in previous
            if node.runs_previous:
                self.report.note(f"{node.name} begins with release {PREVIOUS_RELEASE}")
            node.launch()

    def join(self, through: TortureNode) -> TortureNode:
        node = self._add()
        node.bootstrap = ["--join", through.peer]
        self.report.note(f"{node.name} joins through {through.name}")
        node.launch()
        return node

    @contextmanager
    def outsider(self) -> Iterator[TortureNode]:
        """Provides a node that is not started and not a member. No node may join meanwhile."""
        node = self._spare()
        try:
            yield node
        finally:
            node.kill()

    def _spare(self) -> TortureNode:
        number = min(set(self.net.numbers) - {node.number for node in self.nodes})
        node = TortureNode(self.build, self.net, self.directory, number)
        # An earlier node may have left its directory here.
        shutil.rmtree(node.data, ignore_errors=True)
        return node

    def _add(self) -> TortureNode:
        with self._lock:
            node = self._spare()
            self.nodes = sorted([*self.nodes, node], key=lambda node: node.number)
        return node

    def has_spare(self) -> bool:
        return len(self.nodes) < self.size + SPARE_NODES

    def staying(self) -> list[TortureNode]:
        return [node for node in self.nodes if not node.leaving]

    def peers_flag(self) -> list[str]:
        return peers_flag(self.staying())

    def any_node(self, rng: Random) -> TortureNode:
        """Chooses a node for a client. Paused nodes are rarely chosen, or all clients would soon wait for them."""
        nodes = self.nodes
        return rng.choices(nodes, [0.02 if node.paused else 1 for node in nodes])[0]

    def targets(self, rng: Random) -> list[TortureNode]:
        """Returns the nodes in the order in which a fault should choose them.

        With few groups most nodes lead nothing, and some store nothing. So the leader of a random group usually
        comes first, or else one of its other members.
        """
        nodes = list(self.nodes)
        rng.shuffle(nodes)
        position, role = rng.random(), rng.choices(["leader", "follower", "any"], [6, 3, 1])[0]
        groups = next(filter(None, (node.groups(timeout=1) for node in nodes if not node.paused)), None)
        if not groups or role == "any":
            return nodes
        group = groups[int(position * len(groups))]
        preferred = {group["leader"]} if role == "leader" else set(group["members"]) - {group["leader"]}
        first = next((node for node in nodes if node.name in preferred), nodes[0])
        return sorted(nodes, key=lambda node: node is not first)

    @contextmanager
    def links_cut(self, links: list[tuple[TortureNode, TortureNode]]) -> Iterator[None]:
        """Drops packets for each (sender, receiver). Cuts are counted, because partitions may overlap."""
        pairs = [(sender.number, receiver.number) for sender, receiver in links]
        with self._lock:
            self._cuts.update(pairs)
            for pair in pairs:
                self.net.cut(*pair)
        yield
        with self._lock:
            self._cuts.subtract(pairs)
            for pair in pairs:
                if not self._cuts[pair]:
                    self.net.mend(*pair)

    def supervise(self) -> None:
        """Watches for processes that end by themselves, until the seed is over."""
        while True:
            for node in self.nodes:
                if node.lock.acquire(blocking=False):
                    try:
                        self.check_exit(node)
                    finally:
                        node.lock.release()
            self.report.sleep(0.1)

    def check_exit(self, node: TortureNode) -> None:
        """Retires a removed node that has ended, and fails the seed for any other. Requires the node's lock."""
        status = node.exit_status()
        if status is None or node.retired or self.report.halted.is_set():
            return
        # Status 1 is the refusal to start of a node that was restarted after its removal.
        if node.leaving and status in (0, 1):
            self.report.note(f"{node.name} has left")
            node.retired = True
            with self._lock:
                self.nodes = [other for other in self.nodes if other is not node]
            for other in self.nodes:
                if any(node.peer in flag for flag in other.bootstrap):
                    other.bootstrap = self.peers_flag()
            return
        last_line = node.log.read_text(errors="replace").strip().rpartition("\n")[2]
        self.report.fail("exit", f"{node.name} ended with status {status}: {last_line}")

    def close(self) -> None:
        self.report.halted.set()
        # Killing the nodes wakes blocked clients. Until it has ended, a fault's thread may start another node.
        for node in self.nodes:
            node.kill()
        self.report.join_all()
        for node in self.nodes:
            node.kill()
        self.cleanup.close()

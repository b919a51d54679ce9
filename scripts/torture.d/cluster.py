"""The nodes of one seed, and the network between them."""

import os
import shutil
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

from cluster_net import Net
from node import Node, Program
from report import Report

SPARE_NODES = 2


class Cluster:
    def __init__(self, program: Program, directory: Path, report: Report, size: int, bound: float) -> None:
        self.program, self.directory, self.report, self.size = program, directory, report, size
        # Seconds within which the cluster must recover.
        self.bound = bound
        # Replaced, never modified, so that other threads can iterate over it.
        self.nodes: list[Node] = []
        # The contents of files with a flipped bit, to recognize when they have been replaced.
        self.flipped: dict[Path, bytes] = {}
        self._cuts: Counter[tuple[int, int]] = Counter()
        self._lock = threading.Lock()
        secret = directory / "secret"
        secret.touch(mode=0o600)
        secret.write_text(os.urandom(24).hex())
        self._net = Net(size + SPARE_NODES)

    def found(self, count: int) -> None:
        for node in [self._add() for _ in range(count)]:
            node.bootstrap = self.peers_flag() if count > 1 else []
            node.start()

    def join(self, through: Node) -> Node:
        node = self._add()
        node.bootstrap = ["--join", through.peer]
        self.report.note(f"{node.name} joins through {through.name}")
        node.start()
        return node

    def _add(self) -> Node:
        with self._lock:
            number = min(set(self._net.numbers) - {node.number for node in self.nodes})
            node = Node(self.program, self._net, self.directory, number)
            # A removed node may have left its directory here.
            shutil.rmtree(node.data, ignore_errors=True)
            self.nodes = sorted([*self.nodes, node], key=lambda node: node.number)
        return node

    def has_spare(self) -> bool:
        return len(self.nodes) < self.size + SPARE_NODES

    def staying(self) -> list[Node]:
        return [node for node in self.nodes if not node.leaving]

    def peers_flag(self) -> list[str]:
        return ["--peers", ",".join(f"{node.name}={node.peer}" for node in self.staying())]

    def any_node(self, rng: Random) -> Node:
        """Chooses a node for a client. Paused nodes are rarely chosen, or all clients would soon wait for them."""
        nodes = self.nodes
        return rng.choices(nodes, [0.02 if node.paused else 1 for node in nodes])[0]

    def view(self, node: Node) -> dict[str, Any]:
        """Returns the cluster's status according to `node`, without removed nodes. Empty if it does not respond."""
        view: dict[str, Any] = node.get_json("/v1/cluster") or {"control": None, "nodes": [], "shards": []}
        view["nodes"] = [row for row in view["nodes"] if row["state"] != "left"]
        return view

    @contextmanager
    def links_cut(self, links: list[tuple[Node, Node]]) -> Iterator[None]:
        """Drops packets for each (sender, receiver). Cuts are counted, because partitions may overlap."""
        pairs = [(sender.number, receiver.number) for sender, receiver in links]
        with self._lock:
            self._cuts.update(pairs)
            for pair in pairs:
                self._net.cut(*pair)
        yield
        with self._lock:
            self._cuts.subtract(pairs)
            for pair in pairs:
                if not self._cuts[pair]:
                    self._net.mend(*pair)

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

    def check_exit(self, node: Node) -> None:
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
        self._net.close()

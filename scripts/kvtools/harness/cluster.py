"""Starts nodes, waits for them to form a cluster, and removes them afterwards."""

import os
import shutil
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Self

from kvtools.harness.network import Net
from kvtools.harness.node import Node
from kvtools.harness.paths import kvorum_program
from kvtools.harness.peer import Peer
from kvtools.harness.wait import until


class Cluster:
    """Nodes in a temporary directory. They use loopback, or as many network namespaces as `namespaces` says."""

    def __init__(self, program: str | None = None, namespaces: int = 0, directory: Path | None = None) -> None:
        self.program = program or kvorum_program()
        self.directory = directory or Path(tempfile.mkdtemp(prefix="kvorum-"))
        # Replaced, never modified, so that other threads can iterate over it.
        self.nodes: Sequence[Node] = []
        # Ends the nodes, and anything else that must end with them.
        self.cleanup = ExitStack()
        self.keeps_directory = False
        self._net = self.cleanup.enter_context(closing(Net(namespaces))) if namespaces else None
        secret = self.directory / "secret"
        secret.touch(mode=0o600)
        secret.write_text(os.urandom(24).hex())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.cleanup.close()
        if not self.keeps_directory:
            shutil.rmtree(self.directory)

    @property
    def net(self) -> Net:
        assert self._net, "the cluster has no network namespaces"
        return self._net

    def add(self, *flags: str, standalone: bool = False) -> Node:
        """Adds a node without starting it."""
        node = Node(self.program, self.directory, len(self.nodes) + 1, self._net)
        node.flags, node.is_standalone = list(flags), standalone
        self.nodes = [*self.nodes, node]
        self.cleanup.callback(node.kill)
        return node

    def add_founders(self, count: int, *flags: str) -> list[Node]:
        """Adds nodes that form a cluster when they are started."""
        nodes = [self.add(*flags) for _ in range(count)]
        for node in nodes:
            node.bootstrap = peers_flag(nodes) if count > 1 else []
        return nodes

    def start(self, count: int, *flags: str) -> list[Node]:
        nodes = self.add_founders(count, *flags)
        start_together(nodes)
        return nodes

    def start_peer(self, program: str, *flags: str, name: str = "redis") -> Peer:
        peer = Peer(program, Path(tempfile.mkdtemp(dir=self.directory)), name)
        self.cleanup.callback(peer.kill)
        return peer.start(*flags, seconds=180)

    def isolate(self, *nodes: Node) -> None:
        """Partitions `nodes` from the others. Clients still reach both sides."""
        self.net.part([node.number for node in nodes], [node.number for node in self.nodes if node not in nodes])

    def logs(self) -> str:
        """Returns the end of each log in the directory."""
        return "\n".join(f"--- {log.name}\n{log.read_text(errors='replace')[-1500:]}" for log in sorted(self.directory.glob("*.log")))


def peers_flag(nodes: Sequence[Node]) -> list[str]:
    return ["--peers", ",".join(f"{node.name}={node.peer}" for node in nodes)]


def start_together(nodes: Sequence[Node]) -> None:
    """Starts the nodes. If there are several, also waits until their cluster is healthy."""
    for node in nodes:
        node.launch()
    for node in nodes:
        node.wait_ready(120)
    if len(nodes) > 1:
        wait_healthy(nodes)


def shard_problem(view: dict[str, Any], members: int) -> str | None:
    """Describes a shard that lacks a leader or a member, or has a learner."""
    # A store that has left is listed by its id instead of a name, and does not count as a member.
    names = {row["name"] for row in view["nodes"]}
    for shard in view["shards"]:
        complete = len(shard["members"]) == members and names.issuperset(shard["members"])
        if not (complete and shard["leader"] and shard["led"]) or shard["learners"]:
            details = {field: shard[field] for field in ("leader", "led", "members", "learners")}
            return f"shard {shard['namespace']}/{shard['place']} is incomplete: {details}"
    return None if view["shards"] else "there are no shards"


def wait_healthy(nodes: Sequence[Node], seconds: float = 120, members: int = 3) -> None:
    """Waits until each node reaches the others and sees every shard complete."""

    def problem(node: Node) -> str | None:
        view = node.view()
        if unreachable := [row["name"] for row in view["nodes"] if not row["reachable"]]:
            return f"{node.name} cannot reach {unreachable}"
        return shard_problem(view, min(members, len(nodes)))

    until("the cluster is healthy", seconds, lambda: not any(map(problem, nodes)), explain=lambda: list(map(problem, nodes)))


def leader_first(nodes: Sequence[Node]) -> list[Node]:
    """Returns the nodes, beginning with the leader of the first shard. By default, that node leads all shards."""
    leader = nodes[0].shards()["0", 0]["leader"]
    return sorted(nodes, key=lambda node: node.name != leader)

"""The first part of scripts/ci/upgrade: a cluster that release 0.5.0 runs at cluster version 5.

A node that is upgraded alone must stop and leave its store to that release. Once all nodes are stopped, two of the
three suffice to migrate, and the third can return with either release.
"""

import sys
import tempfile
from pathlib import Path

from kvtools.harness.node import Node
from kvtools.harness.wait import until

BOUND_SECONDS = 120
KEYS = [f"key:{number}" for number in range(64)]


def restart(node: Node, program: str) -> None:
    node.kill()
    node.program = program
    node.launch()


def await_serving(node: Node, version: int) -> None:
    """Waits until the node is ready at this cluster version, and compares its data."""

    def is_serving() -> bool:
        upgrade = node.get_json("/v1/cluster/upgrade") or {}
        return upgrade.get("version") == version and node.request("GET", "/readyz")[0] == 200

    until(f"{node.name} serves at version {version}", BOUND_SECONDS, is_serving, explain=node.output)
    until(f"{node.name} has all keys", BOUND_SECONDS, lambda: node.attempt("MGET", *KEYS) == KEYS)


def found(nodes: list[Node]) -> None:
    peers = ",".join(f"{node.name}={node.peer}" for node in nodes)
    for node in nodes:
        node.bootstrap = ["--peers", peers]
        # The flag stays in place for all later starts, as it would in a settings file.
        node.flags = ["--initial-version", "5"]
        node.launch()

    pairs = [word for key in KEYS for word in (key, key)]
    until("the keys are written", BOUND_SECONDS, lambda: nodes[0].attempt("MSET", *pairs) == "OK")
    for node in nodes:
        await_serving(node, 5)


def check_refusal(node: Node, current: str, previous: str) -> None:
    stored_format = (node.data / "FORMAT").read_bytes()
    restart(node, current)
    until(f"{node.name} stops", BOUND_SECONDS, lambda: not node.is_running(), explain=node.output)
    assert node.exit_status() == 1, node.output()
    assert "--finalize` first, or stop all nodes" in node.output(), node.output()

    restart(node, previous)
    await_serving(node, 5)
    # Release 0.5.0 would have raised the format of a store at version 6.
    assert (node.data / "FORMAT").read_bytes() == stored_format
    print("ok: a node that is upgraded alone stops, and can go back")


def check_no_admission(new: Node, member: Node) -> None:
    new.bootstrap = ["--join", member.peer]
    new.launch()
    until(f"{new.name} stops", BOUND_SECONDS, lambda: not new.is_running(), explain=new.output)
    assert new.exit_status() == 1 and "--finalize` first" in new.output(), new.output()

    names = [row["name"] for row in member.get_json("/v1/cluster")["nodes"]]
    assert new.name not in names, names
    print("ok: a new node stops before it is admitted")


def check_migration(nodes: list[Node], current: str, previous: str) -> None:
    for node in nodes:
        node.kill()

    *present, absent = nodes
    for node in present:
        restart(node, current)
    for node in present:
        await_serving(node, 6)
    print("ok: two of three nodes migrate a cluster that was killed")

    restart(absent, previous)
    await_serving(absent, 6)
    for node in present:
        restart(node, previous)
        await_serving(node, 6)
    print("ok: release 0.5.0 runs the migrated cluster")


def check_only_voter(nodes: list[Node], current: str, previous: str) -> None:
    """The only voter of two nodes leads before it has a heartbeat of the other."""
    found(nodes)

    def only_voter() -> str | None:
        voters = [row["name"] for row in nodes[0].get_json("/v1/cluster")["nodes"] if row["votes"]]
        return voters[0] if len(voters) == 1 else None

    name = until("one node votes", BOUND_SECONDS, only_voter)
    check_refusal(next(node for node in nodes if node.name == name), current, previous)


def main() -> None:
    current, previous = sys.argv[1:]
    with tempfile.TemporaryDirectory(prefix="kvorum-older-") as directory:
        nodes = [Node(previous, Path(directory), number) for number in (1, 2, 3)]
        pair = [Node(previous, Path(directory), number) for number in (5, 6)]
        new = Node(current, Path(directory), 4)
        try:
            found(nodes)
            check_refusal(nodes[0], current, previous)
            check_no_admission(new, nodes[1])
            check_migration(nodes, current, previous)
            check_only_voter(pair, current, previous)
        finally:
            for node in [*nodes, *pair, new]:
                node.kill()


if __name__ == "__main__":
    main()

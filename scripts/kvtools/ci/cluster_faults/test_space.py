"""Scenarios with full disks. Reads and deletes keep working, and writes resume when space is freed."""

import os
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

import pytest

from kvtools.ci.cluster_faults.rig import HEALTHY_SECONDS, RETRYABLE, insist
from kvtools.harness.cluster import Cluster, start_together, wait_healthy
from kvtools.harness.cross_group import total
from kvtools.harness.node import Node
from kvtools.harness.processes import run
from kvtools.harness.resp import Command, Word, errors_in
from kvtools.harness.wait import until

# The time allowed for reclaiming the space of deleted values while there are no writes.
FREED_SECONDS = 60
# This many consecutive keys very likely cover all shards.
REFUSED_IN_A_ROW = 64
# The flags that restore the default settings, which the harness changes for nodes in network namespaces.
DEFAULTS = ("--memory", "auto")
VALUE_BYTES = 3000
PIPELINE = 200
pytestmark = pytest.mark.namespaces(3)


def call(node: Node, *words: Word) -> Any:
    return insist(node, *words, seconds=60, timeout=20, retryable=[*RETRYABLE, "BUSY"])


def mount(cluster: Cluster, node: Node, megabytes: int) -> None:
    """Mounts a small tmpfs as the node's data directory."""
    node.data.mkdir()
    run("mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", node.data)
    # The callbacks run in reverse order.
    cluster.cleanup.callback(run, "umount", node.data, check=False)
    cluster.cleanup.callback(node.kill)


def expect_full(node: Node) -> None:
    """Asserts that the node refuses writes that add data, and reports this, but stays ready for deletes."""
    # A node checks its free space twice a second, and only then notices what other programs have written.
    until("SET is refused", 5, lambda: "disk full" in str(call(node, "SET", "more", "x" * 9000)))
    until("the node reports the problem", 5, lambda: "rejects writes" in node.get("/v1/status"))
    until("the node is ready", 5, lambda: node.request("GET", "/readyz")[0] == 200)


def fill(nodes: Sequence[Node]) -> int:
    """Writes until every shard refuses. Returns the number of attempted writes."""
    count = refused = 0
    # Random bytes in hexadecimal compress poorly.
    value = os.urandom(128 << 10).hex()
    while refused < REFUSED_IN_A_ROW:
        answer = call(nodes[count % len(nodes)], "SET", f"large:{count}", value)
        assert answer == "OK" or "disk full" in str(answer)
        refused = 0 if answer == "OK" else refused + 1
        count += 1
    return count


def fill_by_others(node: Node) -> None:
    """Fills the rest of the node's disk, as another program might."""
    run("dd", "if=/dev/zero", f"of={os.path.join(node.data, 'others')}", "bs=4K", "oflag=append", "conv=notrunc", check=False)


def takes_writes(node: Node) -> bool:
    return call(node, "SET", "more", "x" * 9000) == "OK" and node.request("GET", "/readyz")[0] == 200


def used(node: Node) -> int:
    """Returns the used bytes of the node's disk."""
    disk = os.statvfs(node.data)
    return (disk.f_blocks - disk.f_bfree) * disk.f_frsize


def test_full_alone(cluster: Cluster) -> None:
    """A single node's disk is filled completely, by the node and then by another program. The node deletes a
    key, restarts several times, and accepts writes again after FLUSHALL.
    """
    node = cluster.add()
    mount(cluster, node, 256)
    node.start()
    assert call(node, "SET", "small", "value") == "OK"
    count = fill([node])
    fill_by_others(node)
    print(f"  {count} values were written; the disk is full")
    expect_full(node)
    assert call(node, "DEL", "large:0") == 1
    assert node.stop() == 0
    for _ in range(3):
        node.start()
        assert call(node, "GET", "small") == "value"
        assert call(node, "GET", "large:0") is None
        expect_full(node)
        node.stop()
        fill_by_others(node)
    node.start()
    assert call(node, "FLUSHALL") == "OK"
    until("writes are accepted again", FREED_SECONDS, lambda: takes_writes(node), every=0.5)
    assert node.stop() == 0


def test_full_together(cluster: Cluster) -> None:
    """All disks fill up together, because they hold the same data. Reads and deletes work through every node,
    and writes resume after the deletes.
    """
    for node in cluster.add_founders(3):
        mount(cluster, node, 192)
    start_together(cluster.nodes)
    count = fill(cluster.nodes)
    print(f"  {count} values were written")
    for number, node in enumerate(cluster.nodes):
        expect_full(node)
        assert call(node, "DEL", f"large:{number}") in (0, 1)
        assert call(node, "GET", f"large:{number}") is None
    full = used(cluster.nodes[0])
    for number in range(count):
        call(cluster.nodes[number % 3], "DEL", f"large:{number}")
    for node in cluster.nodes:
        until(f"{node.name} accepts writes again", FREED_SECONDS, lambda: takes_writes(node), every=0.5)
    print(f"  {(full - used(cluster.nodes[0])) >> 20} MiB of a disk are free again")
    wait_healthy(cluster.nodes, HEALTHY_SECONDS)


def start_on_volumes(cluster: Cluster, count: int, megabytes: int) -> Sequence[Node]:
    """Starts nodes with the default settings, each on its own volume."""
    for node in cluster.add_founders(count, *DEFAULTS):
        mount(cluster, node, megabytes)
    start_together(cluster.nodes)
    return cluster.nodes


def send(node: Node, commands: Sequence[Command]) -> bool:
    """Returns whether the commands were accepted. Those that a change of leaders interrupts are repeated."""
    with node.connect(timeout=60) as connection:
        replies = connection.pipeline(*commands)

    failed = [command for command, reply in zip(commands, replies, strict=True) if errors_in(reply)]
    if any("disk full" in error.text for error in errors_in(replies)):
        return False
    return not any(errors_in(call(node, *command)) for command in failed)


def add_until_full(node: Node, add: Callable[[int, bytes], Command]) -> int:
    """Returns the number of values that were accepted before the disk stayed full."""
    count = 0
    while True:
        if send(node, [add(number, os.urandom(VALUE_BYTES)) for number in range(count, count + PIPELINE)]):
            count += PIPELINE
        elif not takes_writes(node):
            return count


def in_pipelines(node: Node, commands: Sequence[Command]) -> None:
    for first in range(0, len(commands), PIPELINE):
        assert send(node, commands[first : first + PIPELINE]), f"{commands[first][0]!r} was refused"


def as_key(number: int, value: bytes) -> Command:
    return ["SET", number, value]


# How the disk is filled, and the commands that then remove much of that number of values.
WAYS: dict[str, tuple[Callable[[int, bytes], Command], Callable[[int], list[Command]]]] = {
    "deletes": (as_key, lambda count: [["DEL", number] for number in range(0, count, 2)]),
    "pops": (lambda _, value: ["RPUSH", "queue", value], lambda count: [["LPOP", "queue"]] * (count // 2)),
    "trims": (lambda _, value: ["XADD", "stream", "*", "f", value], lambda count: [["XTRIM", "stream", "MAXLEN", count // 2]]),
    "expiry": (as_key, lambda count: [["PEXPIRE", number, 100] for number in range(0, count, 2)]),
    "history": (lambda number, value: as_key(number % 10_000, value), lambda _: [["NAMESPACE", "SET", 0, "history", "off"]]),
}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("count", [1, 3])
def test_full_recovers(cluster: Cluster, count: int, way: str) -> None:
    """Volumes with tables of full size accept writes again by themselves, once half of the data is removed."""
    nodes = start_on_volumes(cluster, count, 700)
    add, remove = WAYS[way]
    if way == "history":
        call(nodes[0], "NAMESPACE", "SET", 0, "history", "24h")
    values = add_until_full(nodes[0], add)
    print(f"  {values * VALUE_BYTES >> 20} MiB were written")
    assert values * VALUE_BYTES > 500 << 20

    commands = remove(values)
    if way == "expiry":
        # PEXPIRE stores each value again, so it is refused until the values before it have expired and were freed.
        for first in range(0, len(commands), PIPELINE):
            until("PEXPIRE is accepted", 4 * FREED_SECONDS, lambda: send(nodes[-1], commands[first : first + PIPELINE]), every=0.5)
    else:
        in_pipelines(nodes[-1], commands)
    for node in nodes:
        until(f"{node.name} has freed its disk", 4 * FREED_SECONDS, lambda: used(node) < 500 << 20 and takes_writes(node), every=0.5)
    in_pipelines(nodes[0], [["SET", f"later:{number}", os.urandom(VALUE_BYTES)] for number in range(30_000)])


@pytest.mark.parametrize(("count", "value_bytes"), [(1, 100_000), (1, VALUE_BYTES), (3, 100_000)])
def test_rewritten_volume(cluster: Cluster, count: int, value_bytes: int) -> None:
    """A volume of 1 GiB holds 60 % of live data while clients overwrite it as fast as they can."""
    nodes = start_on_volumes(cluster, count, 1024)
    keys = (1 << 30) * 3 // 5 // value_bytes
    rng = Random(1)
    numbers = [*range(keys), *(rng.randrange(keys) for _ in range(2 * keys))]

    depth = (1 << 20) // value_bytes
    for first in range(0, len(numbers), depth):
        assert send(nodes[0], [as_key(number, os.urandom(value_bytes)) for number in numbers[first : first + depth]]), f"write {first} of {keys} keys"


@pytest.mark.namespaces(5)
def test_full_nodes_are_relieved(cluster: Cluster) -> None:
    """Replicas move from full disks to nodes that join with more space."""
    full = start_on_volumes(cluster, 3, 400)
    values = add_until_full(full[0], as_key)
    for _ in range(2):
        node = cluster.add(*DEFAULTS)
        node.bootstrap = ["--join", full[0].peer]
        node.start()

    until("writes are accepted again", 3 * FREED_SECONDS, lambda: takes_writes(node), every=0.5)
    until("both new nodes have replicas", 3 * FREED_SECONDS, lambda: {"n4", "n5"} <= set(node.groups()[0]["members"]), every=0.5)
    in_pipelines(node, [["SET", f"later:{number}", os.urandom(VALUE_BYTES)] for number in range(30_000)])
    assert call(node, "DBSIZE") >= values + 30_000


def test_small_follower_returns(cluster: Cluster) -> None:
    """A follower that has fallen behind on a full disk gets a new replica once the data fits again."""
    for node, megabytes in zip(cluster.add_founders(3, *DEFAULTS), (700, 700, 200), strict=True):
        mount(cluster, node, megabytes)
    start_together(cluster.nodes)
    large, _, small = cluster.nodes

    keys = range((320 << 20) // VALUE_BYTES)
    for first in keys[::PIPELINE]:
        in_pipelines(large, [as_key(number, os.urandom(VALUE_BYTES)) for number in keys[first : first + PIPELINE]])
    assert used(small) > 150 << 20

    in_pipelines(large, [["DEL", number] for number in keys[len(keys) // 4 :]])
    until("the small node has freed its disk", 4 * FREED_SECONDS, lambda: used(small) < 140 << 20, every=0.5)
    until("it is a member again", 4 * FREED_SECONDS, lambda: len(large.groups()[0]["members"]) == 3 and small.is_ready(), every=0.5)
    assert call(small, "DBSIZE") == len(keys) // 4


def test_absent_follower_returns(cluster: Cluster) -> None:
    """A follower that needs all files again gets them, although its disk cannot hold them beside its outdated replica."""
    nodes = start_on_volumes(cluster, 3, 700)
    *present, absent = nodes
    keys = range((400 << 20) // VALUE_BYTES)
    for first in keys[::PIPELINE]:
        in_pipelines(nodes[0], [as_key(number, os.urandom(VALUE_BYTES)) for number in keys[first : first + PIPELINE]])
    assert absent.stop() == 0

    # Nodes keep their tombstones for an absent member for ten minutes, unless they are short of space.
    for node in present:
        run("fallocate", "--length", str((640 << 20) - used(node)), os.path.join(node.data, "others"))
    for node in present:
        expect_full(node)
    deleted = keys[: len(keys) // 8]
    in_pipelines(nodes[0], [["DEL", number] for number in deleted])
    for node in present:
        until(f"{node.name} has freed the deleted keys", 4 * FREED_SECONDS, lambda: used(node) < 605 << 20, every=0.5)
        os.remove(os.path.join(node.data, "others"))

    absent.start()
    until("the follower has deleted its replica", 2 * FREED_SECONDS, lambda: used(absent) < 300 << 20, every=0.05)
    until("it is a member again", 2 * FREED_SECONDS, lambda: len(nodes[0].groups()[0]["members"]) == 3 and absent.is_ready(), every=0.5)
    wait_healthy(nodes, HEALTHY_SECONDS)
    assert call(absent, "EXISTS", deleted[-1], keys[-1]) == 1


def test_followers_free_a_discarded_history(cluster: Cluster) -> None:
    """Followers do not wait ten minutes for absent members if most of their data is a history that has ended."""
    nodes = start_on_volumes(cluster, 3, 700)
    call(nodes[0], "NAMESPACE", "SET", 0, "history", "24h")
    for _ in range(60):
        in_pipelines(nodes[0], [as_key(number, os.urandom(VALUE_BYTES)) for number in range(1000)])

    def past_bytes(node: Node) -> float:
        call(node, "SAVE")
        return total(node.get("/metrics"), "kvorum_past_bytes")

    until("all nodes have stored the past", FREED_SECONDS, lambda: min(map(past_bytes, nodes)) > 100 << 20, every=1)
    call(nodes[0], "NAMESPACE", "SET", 0, "history", "off")
    until("all nodes have freed it", FREED_SECONDS, lambda: max(map(past_bytes, nodes)) < 16 << 20, every=1)


def test_one_key(cluster: Cluster) -> None:
    """A node with one key needs little space, also on a small volume, and reads little when it restarts."""
    [node] = start_on_volumes(cluster, 1, 64)
    for _ in range(3):
        assert call(node, "SET", "key", "value") == "OK"
        assert used(node) < 16 << 20
        node.kill()
        node.start()
        with open(f"/proc/{node.process.pid}/io") as counters:
            assert int(counters.readline().split()[1]) < 16 << 20

"""Faults that destroy durable data on one node. The cluster must be whole before each of them."""

import shutil
import subprocess
from pathlib import Path
from random import Random

from kvtools.torture.cluster import TortureCluster
from kvtools.torture.faults.transient import killed, paused, stopped
from kvtools.torture.health import await_whole
from kvtools.torture.node import TortureNode

SEGMENT_HEADER_BYTES = 4096


def wipe(cluster: TortureCluster, rng: Random) -> None:
    """Restarts a node with an empty disk, as an orchestrator does."""
    node = cluster.targets(rng)[0]
    with killed(cluster, [node]):
        cluster.report.note(f"wipe {node.name}")
        erase(node)
        node.bootstrap = cluster.peers_flag()
        cluster.report.sleep(rng.uniform(0, 3))


def rollback(cluster: TortureCluster, rng: Random) -> None:
    """Restarts a node from a snapshot of its disk that is a few seconds old."""
    node, seconds = cluster.targets(rng)[0], rng.uniform(2, 6)
    snapshot = cluster.directory / "snapshot"
    with paused(cluster, [node]):
        # System calls that are in progress still complete after SIGSTOP.
        cluster.report.sleep(0.3)
        subprocess.run(["cp", "-a", "--sparse=always", node.data, snapshot], check=True)
    cluster.report.sleep(seconds)
    with killed(cluster, [node]):
        cluster.report.note(f"rollback {node.name} by {seconds:.1f} s")
        erase(node)
        for path in list(snapshot.iterdir()):
            path.rename(node.data / path.name)
        snapshot.rmdir()
    # Only the other nodes can expose the rollback, so no fault may disturb them until they have.
    await_whole(cluster)


def flip(cluster: TortureCluster, rng: Random) -> None:
    """Flips one bit in a table file."""
    node = cluster.targets(rng)[0]
    if not any(node.data.glob("tables/*.sst")):
        # A checkpoint flushes the memtables.
        node.attempt("SAVE")
    with stopped(cluster, node):
        tables = sorted(path for path in node.data.glob("tables/*.sst") if path.stat().st_size)
        if not tables:
            cluster.report.note(f"flip {node.name}: skipped, because it has no tables")
            return
        table = rng.choice(tables)
        contents = bytearray(table.read_bytes())
        offset = rng.randrange(len(contents))
        contents[offset] ^= 1 << rng.randrange(8)
        table.write_bytes(contents)
        cluster.flipped[table] = bytes(contents)
        cluster.report.note(f"flip {node.name}: {table.name} at {offset} of {len(contents)}")


def truncate(cluster: TortureCluster, rng: Random) -> None:
    """Kills a node and truncates the newest segment of its log."""
    node = cluster.targets(rng)[0]
    with killed(cluster, [node]):
        segment = max(filter(_has_header, node.data.glob("wal/*.wal")), default=None)
        if segment is None:
            cluster.report.note(f"truncate {node.name}: skipped, because its log is empty")
            return
        used = len(segment.read_bytes().rstrip(b"\0"))
        # Earlier releases cannot tell a segment without its header from an unused one.
        length = SEGMENT_HEADER_BYTES + int(rng.random() * max(0, used - SEGMENT_HEADER_BYTES))
        with segment.open("r+b") as file:
            file.truncate(length)
        node.control.take_unsynced()
        cluster.report.note(f"truncate {node.name}: {segment.name} from {used} used bytes to {length}")


def _has_header(segment: Path) -> bool:
    with segment.open("rb") as file:
        return any(file.read(8))


def erase(node: TortureNode) -> None:
    # The directory itself stays, because a node recognizes a copied directory by its inode.
    for path in list(node.data.iterdir()):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
    node.control.take_unsynced()

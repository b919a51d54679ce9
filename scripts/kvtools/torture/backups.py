"""Takes backups under load, and later restores them for the workloads to check."""

import subprocess
import time
from collections.abc import Sequence
from contextlib import closing
from random import Random

from kvtools.torture.client import Client
from kvtools.torture.cluster import Backup, TortureCluster
from kvtools.torture.node import TortureNode
from kvtools.torture.workloads.base import Workload


def backup(cluster: TortureCluster, rng: Random) -> None:
    """Takes two backups, which are restored and checked after the faults."""
    for _ in range(2):
        # Other faults may legally defeat a backup.
        take_backup(cluster, cluster.any_node(rng))
        cluster.report.sleep(rng.uniform(0, 1))


def take_backup(cluster: TortureCluster, node: TortureNode) -> str | None:
    """Returns the reason if the backup failed."""
    start = time.monotonic()
    path = cluster.directory / f"backup-{start:.3f}"
    failure = _run(cluster, "backup", str(path), "--http", node.http)
    if failure is None:
        cluster.backups.append(Backup(path, start, time.monotonic()))
    cluster.report.note(f"{path.name} through {node.name}: {failure or 'complete'}")
    return failure


def check_backups(cluster: TortureCluster, workloads: Sequence[Workload]) -> None:
    """Starts a standalone node from each backup. The workloads must have ended."""
    report = cluster.report
    for taken in cluster.backups:
        with cluster.outsider() as node:
            report.note(f"restore {taken.path.name} as {node.name}")
            if failure := _run(cluster, "restore", str(taken.path), "--data", str(node.data)):
                report.violation("backup", f"{taken.path.name} cannot be restored: {failure}")
                continue
            node.launch()
            reader = report.spawn(taken.path.name, lambda: _read(cluster, workloads, taken, node))
            report.wait_until(
                f"{taken.path.name} is read", cluster.bound, lambda: f"see {node.log}" if reader.is_alive() else None, every=0.05
            )


def _read(cluster: TortureCluster, workloads: Sequence[Workload], taken: Backup, node: TortureNode) -> None:
    with closing(Client(cluster, taken.path.name, Random(0), only_node=node)) as client:
        for workload in workloads:
            client.database = workload.database
            workload.check_backup(client, taken)


def _run(cluster: TortureCluster, *words: str) -> str | None:
    """Runs a subcommand of the program, and returns the reason if it failed."""
    command = [cluster.program, *words]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=cluster.bound, check=False)
    return f"status {result.returncode}: {result.stderr.strip()}" if result.returncode else None

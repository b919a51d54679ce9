"""Runs one seed: starts a cluster, injects faults under load, and checks the recovery."""

import shutil
import signal
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

from kvtools.torture.backups import check_backups, take_backup
from kvtools.torture.cluster import TortureCluster
from kvtools.torture.faults.table import FAULTS, Fault
from kvtools.torture.health import await_clean, await_crossing, await_released, await_whole
from kvtools.torture.layout import Layout, Regrouper
from kvtools.torture.logs import check_logs
from kvtools.torture.node import Program
from kvtools.torture.report import Report
from kvtools.torture.schedule import Schedule
from kvtools.torture.upgrade import finish_upgrade
from kvtools.torture.workloads.base import Workload


@dataclass(frozen=True)
class Settings:
    program: Program
    nodes: int
    seconds: float
    bound: float
    faults: list[Fault]
    # The faults that are injected before the random ones.
    first: list[Fault]
    workloads: list[type[Workload]]
    # If None, each seed chooses its own.
    layout: Layout | None
    resting_keys: int


class Interrupts:
    """Records signals instead of raising exceptions, so that none can interrupt the cleanup."""

    def __init__(self) -> None:
        self.received: int | None = None
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self._handle)

    def _handle(self, number: int, frame: object) -> None:
        self.received = number


def run_seed(settings: Settings, seed: int, interrupts: Interrupts) -> bool:
    """Returns whether the seed had no violation."""
    directory = Path(tempfile.mkdtemp(prefix=f"kvorum-torture-{seed}-"))
    report = Report(directory / "torture.txt")
    report.note(f"seed {seed}: {settings.nodes} nodes in {directory}")
    schedule = Schedule(seed, settings.faults, settings.first)
    program = replace(settings.program, eager_planner=_layout(settings, seed) is Layout.AUTOMATIC)
    cluster = TortureCluster(program, directory, report, settings.nodes, settings.bound)
    try:
        report.spawn("seed", lambda: _exercise(cluster, settings, schedule, seed))
        while not (report.halted.wait(0.1) or interrupts.received):
            pass
    finally:
        cluster.close()
    check_logs(directory, schedule.allowed_events, report)
    if report.violations:
        report.note(f"seed {seed} FAILED with {dict(report.violations)}; logs and data are kept in {directory}")
        return False
    report.note(f"seed {seed} {'was interrupted' if interrupts.received else 'passed'}")
    shutil.rmtree(directory)
    return True


def _exercise(cluster: TortureCluster, settings: Settings, schedule: Schedule, seed: int) -> None:
    report = cluster.report
    rng = Random(f"{seed}/builds")
    previous = rng.sample(range(1, settings.nodes + 1), rng.randrange(1, settings.nodes)) if settings.program.previous else []
    cluster.found(1 if schedule.founding else settings.nodes, previous)
    if settings.program.previous:
        for node in cluster.nodes:
            node.builds = Random(rng.random())
    report.spawn("supervisor", cluster.supervise)
    await_whole(cluster)
    regrouper = _start_layout(cluster, settings, _layout(settings, seed), seed)
    cluster.resting_keys = settings.resting_keys
    workloads = [kind(cluster, seed) for kind in settings.workloads]
    for workload in workloads:
        workload.start()
    schedule.run(cluster, settings.seconds)

    report.note("the faults have ended")
    if settings.program.previous:
        schedule.allowed_events |= FAULTS["stop"].events
        finish_upgrade(cluster)
    regrouper.finish()
    if cluster.expects_crossing:
        await_crossing(cluster)
    if FAULTS["backup"] in settings.faults + settings.first and (failure := take_backup(cluster, cluster.nodes[0])):
        report.violation("backup", f"a whole cluster cannot be backed up: {failure}")
    for workload in workloads:
        workload.stopping.set()
    await_threads(cluster, workloads, "pending requests complete")
    await_released(cluster)
    await_clean(cluster)
    report.note("the cluster is healthy")
    check_backups(cluster, workloads)
    for workload in workloads:
        workload.start_check()
    await_threads(cluster, workloads, "the final reads complete")
    report.halted.set()


def _layout(settings: Settings, seed: int) -> Layout:
    # Any five consecutive seeds cover all layouts.
    return settings.layout or list(Layout)[seed % len(Layout)]


def _start_layout(cluster: TortureCluster, settings: Settings, layout: Layout, seed: int) -> Regrouper:
    cluster.report.note(f"layout: {layout.value}")
    is_split = layout in (Layout.FOUR, Layout.MANY)
    cluster.expects_crossing = any(kind.spans_databases or (kind.spans_shards and is_split) for kind in settings.workloads)
    regrouper = Regrouper(cluster, layout, seed)
    regrouper.start()
    return regrouper


def await_threads(cluster: TortureCluster, workloads: Sequence[Workload], goal: str) -> None:
    def obstacle() -> str | None:
        running = [thread.name for workload in workloads for thread in workload.threads if thread.is_alive()]
        return f"waiting for {', '.join(running)}" if running else None

    cluster.report.wait_until(goal, cluster.bound, obstacle, every=0.1)

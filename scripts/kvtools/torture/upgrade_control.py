"""The part of scripts/ci/upgrade in which each build wins an election of the control plane, and sends the other a snapshot."""

import shutil
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from random import Random

from kvtools.harness.resp import Command
from kvtools.harness.shim import build_library
from kvtools.torture.client import Client
from kvtools.torture.cluster import TortureCluster
from kvtools.torture.faults.table import UNREACHABLE
from kvtools.torture.faults.transient import stopped
from kvtools.torture.health import await_whole
from kvtools.torture.logs import LogReader, check_logs
from kvtools.torture.node import PREVIOUS_RELEASE, Program, TortureNode
from kvtools.torture.report import Report
from kvtools.torture.trial import Interrupts

BOUND_SECONDS = 120
# With --stress, a node purges its log after about ten entries.
MISSED_CHANGES = 30
# A library of this size makes a snapshot longer than one chunk.
LIBRARY_BYTES = 600 << 10


class Scenario:
    def __init__(self, cluster: TortureCluster) -> None:
        self.cluster, self.report = cluster, cluster.report
        self._changes = 0

    def run(self) -> None:
        cluster = self.cluster
        cluster.found(3, previous={1, 3})
        for node in cluster.nodes:
            # From their next start, the nodes log the snapshots.
            node.flags[node.flags.index("--log") + 1] = "verbose"
        self.report.spawn("supervisor", cluster.supervise)
        await_whole(cluster)
        self.client = Client(cluster, "operator", Random(1))
        library = f"#!lua name=large\nredis.register_function('one', function() return 1 end)\n--{'x' * LIBRARY_BYTES}"
        self.client.retry(["FUNCTION", "LOAD", "REPLACE", library])

        old, new, third = cluster.nodes
        self._elect(old, new, third, "installed a snapshot of the control plane")
        self._elect(new, old, third, "sent a snapshot of the control plane")

        # Each build now starts from the snapshot and the log that the other has stored.
        with stopped(cluster, third), stopped(cluster, old), stopped(cluster, new):
            old.runs_previous, new.runs_previous = False, True
        self._change_map()
        await_whole(cluster)
        self.report.note("ok: each build continues the log of the other")
        self.report.halted.set()

    def _elect(self, winner: TortureNode, voter: TortureNode, third: TortureNode, message: str) -> None:
        """Leaves `winner` as the only node that can be elected, and `voter` as the only one that can complete its majority.

        The node with the program under test must log `message` for the snapshot that `voter` then needs.
        """
        cluster = self.cluster
        log = LogReader(voter.log if winner.runs_previous else winner.log)
        with ExitStack() as absence_of_third:
            with stopped(cluster, voter):
                for _ in range(MISSED_CHANGES):
                    self._change_map()
                absence_of_third.enter_context(stopped(cluster, third))
                with stopped(cluster, winner):
                    log.new_entries()
            self._await_catching_up(winner, voter, log, message)
        await_whole(cluster)

    def _await_catching_up(self, winner: TortureNode, voter: TortureNode, log: LogReader, message: str) -> None:
        def other_leader() -> str | None:
            leader = voter.view()["control"]
            return None if leader == winner.name else f"{voter.name} follows {leader}"

        def no_snapshot() -> str | None:
            return None if any(entry.get("msg") == message for entry in log.new_entries()) else f"no log line says: {message}"

        self.report.wait_until(f"{winner.name} is elected", self.cluster.bound, other_leader, every=0.1)
        self.report.wait_until(f"{voter.name} gets a snapshot", self.cluster.bound, no_snapshot, every=0.1)
        self._change_map()
        build = f"release {PREVIOUS_RELEASE}" if winner.runs_previous else "the program under test"
        self.report.note(f"ok: {build} is elected by the other build, sends it a snapshot, and commits with it")

    def _change_map(self) -> None:
        self._changes += 1
        command: Command = ["NAMESPACE", "SET", 15, "history-size", f"{16 + self._changes}MiB"]
        self.report.wait_until("the map changes", self.cluster.bound, lambda: None if self.client.succeed(command) else "it fails", every=0.1)


def main() -> int:
    current, previous = sys.argv[1:]
    interrupts, directory = Interrupts(), Path(tempfile.mkdtemp(prefix="kvorum-upgrade-control-"))
    report = Report(directory / "upgrade.txt")
    program = Program(current, build_library(directory), stress=True, previous=previous)
    cluster = TortureCluster(program, directory, report, 3, BOUND_SECONDS)
    try:
        report.spawn("upgrade", Scenario(cluster).run)
        while not (report.halted.wait(0.1) or interrupts.received):
            pass
    finally:
        cluster.close()

    check_logs(directory, set(UNREACHABLE), report)
    if report.violations:
        print(f"FAILED with {dict(report.violations)}; logs and data are kept in {directory}")
    else:
        shutil.rmtree(directory)
    return 128 + interrupts.received if interrupts.received else int(bool(report.violations))


if __name__ == "__main__":
    sys.exit(main())

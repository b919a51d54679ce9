"""The scenario of scripts/ci/upgrade. It uses the nodes, workloads and health checks of the torture tool."""

import hashlib
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any

from kvtools.harness.resp import Command, encode
from kvtools.harness.shim import build_library
from kvtools.torture.client import Client
from kvtools.torture.cluster import TortureCluster
from kvtools.torture.dataset import PREFIX, Contents, difference, read_contents, write_fixed
from kvtools.torture.faults.damage import erase
from kvtools.torture.faults.table import UNREACHABLE
from kvtools.torture.faults.transient import killed, paused, stopped
from kvtools.torture.health import await_clean, await_released, await_whole
from kvtools.torture.layout import Layout, Regrouper
from kvtools.torture.logs import LogReader, check_logs
from kvtools.torture.node import PREVIOUS_RELEASE, PREVIOUS_VERSION, Program, TortureNode
from kvtools.torture.report import Report, brief
from kvtools.torture.trial import Interrupts, await_threads
from kvtools.torture.upgrade import await_newest_version
from kvtools.torture.workloads.append import AppendWorkload
from kvtools.torture.workloads.bank import BankWorkload
from kvtools.torture.workloads.entity import EntityWorkload
from kvtools.torture.workloads.feed import FeedWorkload
from kvtools.torture.workloads.model import ModelWorkload
from kvtools.torture.workloads.past import PastWorkload
from kvtools.torture.workloads.queues import QueueWorkload

SEED = 1
BOUND_SECONDS = 120
WORKLOADS = (ModelWorkload, QueueWorkload, BankWorkload, AppendWorkload, EntityWorkload, PastWorkload, FeedWorkload)
# The numbers of groups of database 0: those of `Layout.FOUR`, while the builds are mixed, and after finalizing.
FIRST_GROUPS, MIXED_GROUPS, LAST_GROUPS = 4, 2, 4
# No workload uses this database.
SPARE_DATABASE = 15
# Without hash tags, these keys belong to many shards.
SCATTERED = [f"scattered:{number}" for number in range(32)]
APPEND_TO_ALL = "for _, key in ipairs(KEYS) do redis.call('APPEND', key, ARGV[1]) end return #KEYS"


class Scenario:
    def __init__(self, cluster: TortureCluster, previous: str) -> None:
        self.cluster, self.report = cluster, cluster.report
        self.current, self.previous = cluster.program, previous
        self.passed = 0
        self._fixed: Contents = {}

    def run(self) -> None:
        cluster = self.cluster
        cluster.found(3, previous={1, 2, 3})
        self.report.spawn("supervisor", cluster.supervise)
        await_whole(cluster)
        Regrouper(cluster, Layout.FOUR, SEED).start()
        self.client = Client(cluster, "operator", Random(SEED))
        self._fixed = write_fixed(self.client)
        workloads = [kind(cluster, SEED) for kind in WORKLOADS]
        for workload in workloads:
            workload.start()

        self._go_forward()
        self._check_unfinalized()
        self._go_back()
        self._go_forward_again()
        self._finalize()
        self._regroup(LAST_GROUPS, "after finalizing")

        for workload in workloads:
            workload.stopping.set()
        await_threads(cluster, workloads, "pending requests complete")
        await_released(cluster)
        await_clean(cluster)
        for workload in workloads:
            workload.start_check()
        await_threads(cluster, workloads, "the final reads complete")
        self.passed += sum(workload.name not in self.report.violations for workload in workloads)
        self._check_finalized()
        self.report.halted.set()

    def _go_forward(self) -> None:
        first, second, third = self.cluster.nodes
        self._rebuild(first, previous=False)
        upgrade = first.get_json("/v1/cluster/upgrade")
        versions = [row["newest"] for row in upgrade["nodes"]] if upgrade else None
        expected = [PREVIOUS_VERSION + 1, PREVIOUS_VERSION, PREVIOUS_VERSION]
        if versions != expected:
            self.report.fail("builds", f"the builds must differ by one version, but the nodes can run {versions}")
            self.report.sleep(0)
        self._pass("the builds differ in version")
        self._check_features("with one upgraded node")
        self._check_abandoned_pops(first, [second, third])
        self._switch(second, previous=False)
        self._check_features("with two upgraded nodes")
        self._expect_finalize_refused(first, f"`{third.name}` runs a release")
        self._switch(third, previous=False)

    def _check_unfinalized(self) -> None:
        self._check_features("before finalizing")
        backup = self._back_up("backup-before")
        with self._restored(backup, previous=True) as restored:
            self._expect_contents(f"release {PREVIOUS_RELEASE} restores a backup", restored, self._fixed, PREFIX)

    def _go_back(self) -> None:
        for node in self.cluster.nodes:
            self._switch(node, previous=True)

    def _go_forward_again(self) -> None:
        cluster = self.cluster
        first, second, third = cluster.nodes
        self._switch(first, previous=False)
        with killed(cluster, [first, second]):
            self.report.note(f"kill {first.name} and {second.name}, which run different builds")
        await_whole(cluster)
        self._expect("the groups have survived so far", len(first.groups()) == FIRST_GROUPS, first.groups())
        self._regroup(MIXED_GROUPS, "with mixed builds")
        self._switch(second, previous=False)
        self._rebuild(third, previous=True)
        self._switch(third, previous=False)

    def _finalize(self) -> None:
        cluster = self.cluster
        first, _, third = cluster.nodes

        def reachable() -> str | None:
            upgrade = first.get_json("/v1/cluster/upgrade")
            return None if upgrade and {"name": third.name, "newest": None} in upgrade["nodes"] else brief(upgrade)

        with stopped(cluster, third):
            self.report.wait_until(f"{first.name} misses {third.name}", cluster.bound, reachable, every=0.1)
            self._expect_finalize_refused(first, f"`{third.name}` cannot be reached")
        await_whole(cluster)
        status, output = self._operate(first, "cluster", "upgrade", "--finalize")
        self._expect("finalizing is accepted", status == 0, output)
        await_newest_version(cluster)
        # No new feature is in use yet, so only the recorded version can cause this refusal.
        with stopped(cluster, third):
            self._expect_start_refused(f"release {PREVIOUS_RELEASE} refuses a finalized directory", third, "version")
        await_whole(cluster, groups=MIXED_GROUPS)
        self._pass("finalizing keeps the groups")

    def _regroup(self, groups: int, when: str) -> None:
        self.client.retry(["NAMESPACE", "SET", 0, "groups", groups])
        await_whole(self.cluster, groups=groups)
        self._check_features(f"in {groups} groups {when}")

    def _check_features(self, when: str) -> None:
        """Checks that every node offers the features of the previous release. The workloads also read the history."""
        for node in self.cluster.nodes:
            value = f"{node.name} {when}"
            self.client.retry(["MSET", *(word for key in SCATTERED for word in (key, value))])
            commands: list[Command] = [
                ["EVAL", APPEND_TO_ALL, len(SCATTERED), *SCATTERED, "!"],
                ["MGET", *SCATTERED],
                ["NAMESPACE", "SET", SPARE_DATABASE, "eviction", "allkeys-lru", "pipelines", "unordered", "expiry", "active"],
                ["NAMESPACE", "SET", SPARE_DATABASE, "history-size", "16MiB"],
                ["JSON.SET", "document", "$", "{}"],
                ["JSON.DEL", "document"],
            ]
            replies = [_call(node, command) for command in commands]
            expected = [len(SCATTERED), [f"{value}!"] * len(SCATTERED), "OK", "OK", "OK", 1]
            self._expect(f"{node.name} offers the features of version {PREVIOUS_VERSION} {when}", replies == expected, replies)

    def _check_abandoned_pops(self, gateway: TortureNode, leaders: list[TortureNode]) -> None:
        """Regression test: an earlier release ignored the cancellation of a pop, and its job was not pushed back."""
        queues = [f"abandoned:{number}" for number in range(16)]
        for queue in queues:
            self.client.write_once(["RPUSH", queue, "job"])
        with paused(self.cluster, leaders), ExitStack() as stack:
            consumers = {queue: stack.enter_context(socket.create_connection((gateway.host, gateway.port))) for queue in queues}
            for queue, consumer in consumers.items():
                consumer.sendall(encode(["BRPOP", queue, 0]))
            # A node takes an earlier disconnection for a client that still reads.
            self.report.sleep(0.4)
            for queue, consumer in consumers.items():
                with suppress(BlockingIOError):
                    if b"job" in consumer.recv(1024, socket.MSG_DONTWAIT):
                        queues.remove(queue)
                consumer.close()
            self.report.sleep(0.1)

        def missing() -> str | None:
            empty = [queue for queue in queues if _call(gateway, ["LLEN", queue]) != 1]
            return f"the jobs of {empty} are missing" if empty else None

        self.report.wait_until("abandoned pops are undone", self.cluster.bound, missing)
        self._pass("abandoned pops are undone with mixed builds")
        await_whole(self.cluster)

    def _check_finalized(self) -> None:
        cluster = self.cluster
        first = cluster.nodes[0]
        self._expect_contents("the data survives the split", first, self._fixed, PREFIX)
        contents = read_contents(self.report, first)
        backup = self._back_up("backup-after")
        with self._restored(backup, previous=False) as restored:
            self._expect_contents("a backup of several groups is restored", restored, contents)
        with cluster.outsider() as node:
            status, output = _run(self.previous, "restore", str(backup), "--data", str(node.data))
            self._expect(f"release {PREVIOUS_RELEASE} refuses the backup", status == 1 and "version" in output, output)
        self._expect_join_refused(first)
        with ExitStack() as stack:
            for node in cluster.nodes:
                stack.enter_context(stopped(cluster, node))
            for node in cluster.nodes:
                before = _data_files(node)
                self._expect_start_refused(f"release {PREVIOUS_RELEASE} refuses the directory of {node.name}", node, "cannot open")
                changed = before.items() - _data_files(node).items()
                self._expect(f"the data files of {node.name} are unchanged", bool(before) and not changed, changed)
        await_whole(cluster, groups=LAST_GROUPS)
        await_clean(cluster)
        self._expect_contents("the refusals have changed no data", first, contents)

    def _switch(self, node: TortureNode, previous: bool) -> None:
        with stopped(self.cluster, node):
            node.runs_previous = previous
        await_whole(self.cluster)
        self._expect_contents(f"{node.name} serves with {_build_name(previous)}", node, self._fixed, PREFIX)

    def _rebuild(self, node: TortureNode, previous: bool) -> None:
        """Wipes a node and starts it with the build that the other nodes do not run."""
        with killed(self.cluster, [node]):
            erase(node)
            node.runs_previous = previous
        await_whole(self.cluster)
        self._expect_contents(f"{node.name} is wiped, and rebuilt with {_build_name(previous)}", node, self._fixed, PREFIX)

    def _back_up(self, name: str) -> Path:
        backup = self.cluster.directory / name
        status, output = self._operate(self.cluster.nodes[0], "backup", str(backup))
        self._expect(f"{name} is taken", status == 0, output)
        return backup

    @contextmanager
    def _restored(self, backup: Path, previous: bool) -> Iterator[TortureNode]:
        with self.cluster.outsider() as node:
            status, output = _run(self.previous if previous else self.current, "restore", str(backup), "--data", str(node.data))
            self._expect(f"{_build_name(previous)} accepts {backup.name}", status == 0, output)
            node.runs_previous = previous
            node.launch()
            yield node

    def _operate(self, node: TortureNode, *words: str) -> tuple[int, str]:
        return _run(self.current, *words, "--http", node.http)

    def _pass(self, claim: str) -> None:
        self.passed += 1
        self.report.note(f"ok: {claim}")

    def _expect(self, claim: str, holds: bool, evidence: object) -> None:
        if holds:
            self._pass(claim)
            self.report.note(brief(evidence), quiet=True)
        else:
            self.report.violation("upgrade", f"FAILED: {claim}: {brief(evidence)}")

    def _expect_contents(self, claim: str, node: TortureNode, expected: Contents, prefix: str = "") -> None:
        mismatch = difference(read_contents(self.report, node, prefix), expected)
        self._expect(claim, mismatch is None, mismatch)

    def _expect_finalize_refused(self, node: TortureNode, reason: str) -> None:
        status, output = self._operate(node, "cluster", "upgrade", "--finalize")
        upgrade = node.get_json("/v1/cluster/upgrade")
        is_unchanged = upgrade["version"] == PREVIOUS_VERSION and not upgrade["finalizing"]
        self._expect(f"finalizing is refused: {reason}", status == 1 and reason in output and is_unchanged, (output, upgrade))

    def _expect_join_refused(self, member: TortureNode) -> None:
        with self.cluster.outsider() as node:
            node.bootstrap, node.runs_previous = ["--join", member.peer], True
            node.launch()

            def obstacle() -> str | None:
                status, body = node.request("GET", "/readyz")
                return None if status == 503 and "refuses this node" in body and "version" in body else f"HTTP {status}: {body}"

            self.report.wait_until(f"release {PREVIOUS_RELEASE} reports that it is refused", self.cluster.bound, obstacle, every=0.1)
            names = [row["name"] for row in member.view()["nodes"]]
            self._expect(f"release {PREVIOUS_RELEASE} cannot join", member.name in names and node.name not in names, names)

    def _expect_start_refused(self, claim: str, node: TortureNode, *reasons: str) -> None:
        """Starts PREVIOUS_RELEASE, which must exit with an error that contains one of `reasons`."""
        # The expected errors are kept out of the log that is checked at the end.
        usual_log, node.log = node.log, node.log.with_name(f"refused-{node.name}.log")
        node.log.write_bytes(b"")
        node.runs_previous = True
        node.launch()
        self.report.wait_until(claim, self.cluster.bound, lambda: "it runs" if node.exit_status() is None else None, every=0.05)
        errors = [entry.get("msg", "") for entry in LogReader(node.log).new_entries() if entry.get("level") == "error"]
        self._expect(claim, node.exit_status() == 1 and any(reason in error for reason in reasons for error in errors), errors)
        node.kill()
        node.log, node.runs_previous = usual_log, False


def _build_name(previous: bool) -> str:
    return f"release {PREVIOUS_RELEASE}" if previous else "the program under test"


def _run(*words: str) -> tuple[int, str]:
    result = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=BOUND_SECONDS, check=False)
    return result.returncode, (result.stdout + result.stderr).strip()


def _call(node: TortureNode, command: Command) -> Any:
    with node.connect() as connection:
        return connection.pipeline(command)[0]


def _data_files(node: TortureNode) -> dict[Path, str]:
    paths = [path for kind in ("tables", "blobs") for path in node.data.glob(f"{kind}/*")]
    return {path: hashlib.sha256(path.read_bytes()).hexdigest() for path in paths}


def main() -> int:
    current, previous = sys.argv[1:]
    interrupts, directory = Interrupts(), Path(tempfile.mkdtemp(prefix="kvorum-upgrade-"))
    report = Report(directory / "upgrade.txt")
    program = Program(current, build_library(directory), stress=False, previous=previous)
    cluster = TortureCluster(program, directory, report, 3, BOUND_SECONDS)
    try:
        scenario = Scenario(cluster, previous)
        report.spawn("upgrade", scenario.run)
        while not (report.halted.wait(0.1) or interrupts.received):
            pass
    finally:
        cluster.close()
    check_logs(directory, set(UNREACHABLE), report)
    if report.violations:
        print(f"FAILED with {dict(report.violations)}; logs and data are kept in {directory}")
    else:
        shutil.rmtree(directory)
    print(f"checks: {scenario.passed} passed, {report.violations.total()} failed")
    return 128 + interrupts.received if interrupts.received else int(bool(report.violations))


if __name__ == "__main__":
    sys.exit(main())

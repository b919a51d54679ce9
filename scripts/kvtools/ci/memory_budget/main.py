"""Checks that nodes stay within their memory setting plus 10 % under each load.

Usage: memory_budget.py PROGRAM KEYS MEMORY_MIB (see scripts/ci/memory-budget)
"""

import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from kvtools.ci.memory_budget import loads as memory_loads
from kvtools.ci.memory_budget.loads import Load, Ports, ping
from kvtools.harness.local_nodes import Machine, shards_of
from kvtools.loads.large_collections import peak_mib

PROGRAM, KEYS, MEMORY_MIB = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
ALLOWED_MIB = MEMORY_MIB * 1.1
SETTINGS = ["--memory", f"{MEMORY_MIB}MiB", "--durability", "written"]

passed, failed = 0, 0


def row(*cells: str) -> None:
    print("| {:<72} | {:>8} | {:>11} | {:>4} | {}".format(*cells).rstrip(), flush=True)


def check_peak(name: str, pids: list[int], load: Callable[[], None]) -> None:
    """Runs a load, and checks and prints the highest peak memory among the nodes."""
    global passed, failed
    begun, problem = time.monotonic(), ""
    try:
        for pid in pids:
            # Writing 5 resets the peak.
            Path(f"/proc/{pid}/clear_refs").write_text("5", encoding="ascii")
        load()
    except (OSError, AssertionError, ValueError, subprocess.SubprocessError) as error:
        problem = f"FAILED: {type(error).__name__} {error}"
    try:
        peak = max(map(peak_mib, pids))
    except (OSError, AssertionError) as error:
        peak, problem = 0, f"{problem} {error}"
    if peak > ALLOWED_MIB:
        problem = f"OVER THE LIMIT {problem}"
    passed, failed = passed + (not problem), failed + bool(problem)
    row(name, f"{peak:.0f} MiB", f"{ALLOWED_MIB:.0f} MiB", f"{time.monotonic() - begun:.0f} s", problem)


def check_peaks(loads: list[Load], pids: list[int], ports: Ports) -> None:
    for load in loads:

        def run(load: Load = load) -> None:
            load(ports)
            ping(ports)

        check_peak(load.__doc__ or load.__name__, pids, run)


@contextmanager
def standalone() -> Iterator[tuple[int, Ports]]:
    """Runs a standalone node, and yields its process id and ports."""
    with tempfile.TemporaryDirectory(prefix="kvorum-") as folder:
        words = [PROGRAM, "--data", f"{folder}/data", "--resp", "127.0.0.1:0", "--http", "127.0.0.1:0", "--log", "error", *SETTINGS]
        with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as node:
            try:
                assert node.stdout
                ports = {}
                for line in node.stdout:
                    if found := re.match(r"(resp|http) [^ ]*:(\d+)", line):
                        ports[found[1]] = int(found[2])
                    if line.startswith("stop with"):
                        break
                yield node.pid, Ports(ports["resp"], ports["http"])
            finally:
                node.kill()


def fill_and_read(ports: Ports) -> None:
    """Writes and reads five times as much data as fits in memory, then rereads a tenth of it during writes.
    """

    def benchmark(*words: object) -> subprocess.Popen[bytes]:
        common = ["redis-benchmark", "-p", str(ports.resp), "-q", "-r", str(KEYS), "-d", "400", "-c", "50"]
        return subprocess.Popen([*common, *map(str, words)], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    for rounds in (
        [("-n", KEYS, "-P", 64, "-t", "set")],
        [("-n", KEYS // 4, "-P", 16, "-t", "get")],
        [("-n", KEYS // 3, "-P", 16, "-t", "get", "-r", KEYS // 10), ("-n", KEYS // 5, "-P", 64, "-t", "set")],
    ):
        running = [benchmark(*words) for words in rounds]
        assert all(process.wait() == 0 for process in running), "redis-benchmark failed"


def main() -> None:
    row("load", "peak", "allowed", "took", "")
    row("---", "---:", "---:", "---:", "")
    with standalone() as (pid, ports):
        check_peak("five times the memory is written, read, and written again", [pid], lambda: fill_and_read(ports))
        check_peak("500 values of 1 MB are written", [pid], lambda: memory_loads.fill(ports))
        check_peak("300,000 small values are written", [pid], lambda: memory_loads.fill_small(ports))
        check_peak("10,000,000 keys are written", [pid], lambda: memory_loads.fill_list(ports))
        check_peaks(memory_loads.ON_ONE, [pid], ports)
    with Machine() as machine:
        nodes = machine.three(*SETTINGS)
        pids = [node.process.pid for node in nodes]
        # One node leads all shards. With requests to another one, both forwarding and leading are measured.
        leader = shards_of(nodes[0])["0", 0]["leader"]
        follower = next(node for node in nodes if node.name != leader)
        ports = Ports(int(follower.resp.split(":")[1]), follower.http_port)
        row("three nodes, all requests to one follower; the highest peak", "", "", "", "")
        check_peak("500 values of 1 MB are written", pids, lambda: memory_loads.fill(ports))
        check_peak("300,000 small values are written", pids, lambda: memory_loads.fill_small(ports))
        check_peaks(memory_loads.ON_THREE, pids, ports)
    print(f"checks: {passed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()

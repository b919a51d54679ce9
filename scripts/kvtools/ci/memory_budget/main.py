"""Checks that nodes stay within their memory setting plus 10 % under each load.

Arguments: KEYS MEMORY_MIB (see scripts/ci/memory-budget)
"""

import subprocess
import sys
import time
from collections.abc import Sequence

from kvtools.ci.memory_budget.loads import ON_ONE, ON_THREE, Load, ping
from kvtools.harness.checks import Checks
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.node import Node
from kvtools.harness.usage import peak_mib, reset_peaks

KEYS, MEMORY_MIB = map(int, sys.argv[1:])
ALLOWED_MIB = MEMORY_MIB * 1.1
SETTINGS = ["--memory", f"{MEMORY_MIB}MiB", "--durability", "written"]


def row(*cells: str) -> None:
    print("| {:<72} | {:>8} | {:>11} | {:>4} | {}".format(*cells).rstrip(), flush=True)


def check_peak(load: Load, gateway: Node, nodes: Sequence[Node]) -> bool:
    """Runs a load, and checks and prints the highest peak memory among the nodes."""
    begun, problem = time.monotonic(), ""
    try:
        reset_peaks(nodes)
        load(gateway)
        ping(gateway)
    except Exception as error:
        problem = f"FAILED: {type(error).__name__} {error}"
    try:
        peak = peak_mib(nodes)
    except (OSError, AssertionError) as error:
        peak, problem = 0, f"{problem} {error}"
    if peak > ALLOWED_MIB:
        problem = f"OVER THE LIMIT {problem}"
    row(load.__doc__ or load.__name__, f"{peak:.0f} MiB", f"{ALLOWED_MIB:.0f} MiB", f"{time.monotonic() - begun:.0f} s", problem)
    return not problem


def fill_and_read(node: Node) -> None:
    """five times the memory is written, read, and written again"""

    def benchmark(*words: object) -> subprocess.Popen[bytes]:
        common = ["redis-benchmark", "-p", str(node.port), "-q", "-r", str(KEYS), "-d", "400", "-c", "50"]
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
    checks = Checks()
    with Cluster() as cluster:
        node = cluster.add(*SETTINGS, standalone=True).start()
        for load in [fill_and_read, *ON_ONE]:
            checks.count(check_peak(load, node, cluster.nodes))
    with Cluster() as cluster:
        # With requests to a follower, both forwarding and leading are measured.
        follower = leader_first(cluster.start(3, *SETTINGS))[1]
        row("three nodes, all requests to one follower; the highest peak", "", "", "", "")
        for load in ON_THREE:
            checks.count(check_peak(load, follower, cluster.nodes))
    checks.finish()


if __name__ == "__main__":
    main()

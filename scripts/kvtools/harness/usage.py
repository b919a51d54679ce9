"""Measures the CPU time, memory and disk space that servers use."""

import os
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kvtools.harness.server import Server


def own_cpu_us(server: Server) -> float:
    # The CPU clock of a process is exact, whereas the ticks in /proc are too coarse for differences of a few percent.
    return time.clock_gettime(~server.process.pid << 3 | 2) * 1e6


def cpu_us(*servers: Server) -> float:
    """Returns the total CPU time, with that of child processes, such as the one in which Redis rewrites its AOF."""
    stats = [_proc(server, "stat").read_text().rpartition(")")[2].split() for server in servers]
    child_ticks = sum(int(fields[13]) + int(fields[14]) for fields in stats)
    return sum(map(own_cpu_us, servers)) + child_ticks * 1e6 / os.sysconf("SC_CLK_TCK")


def settle(servers: Sequence[Server], idle_cores: float = 0.06, interval: float = 0.5) -> None:
    """Waits up to 120 intervals for the servers to finish their background work."""
    for _ in range(120):
        before = cpu_us(*servers)
        time.sleep(interval)
        if cpu_us(*servers) - before <= idle_cores * interval * 1e6:
            return


def memory_mb(server: Server) -> float:
    """Returns the resident memory, without mapped files."""
    return _status_kib(server, "RssAnon") * 1024 / 1e6


def reset_peaks(servers: Sequence[Server]) -> None:
    for server in servers:
        _proc(server, "clear_refs").write_text("5")


def peak_mib(servers: Sequence[Server]) -> float:
    """Returns the highest resident memory of any of the servers since `reset_peaks`."""
    return max(_status_kib(server, "VmHWM") for server in servers) / 1024


def disk_mb(server: Server) -> float:
    blocks = 0
    for path in server.data.rglob("*"):
        # A compaction may have removed the file since it was listed.
        with suppress(FileNotFoundError):
            blocks += path.stat().st_blocks if path.is_file() else 0
    return blocks * 512 / 1e6


def _proc(server: Server, name: str) -> Path:
    return Path(f"/proc/{server.process.pid}/{name}")


def _status_kib(server: Server, name: str) -> int:
    found = re.search(rf"^{name}:\s+(\d+) kB", _proc(server, "status").read_text(), re.MULTILINE)
    assert found, f"{server.name} has exited"
    return int(found[1])

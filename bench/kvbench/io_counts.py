"""Counts the work that nodes leave to the kernel and the disk, which instructions do not show."""

import re
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from kvtools.harness.node import Node
from kvtools.harness.server import Server

METRICS = {
    "syncs": "kvorum_wal_sync_duration_seconds_count",
    "log bytes": r'kvorum_written_bytes_total{by="wal"}',
    "table bytes": r'kvorum_written_bytes_total{by="(?:flushes|compactions?)"}',
    "bytes between nodes": r'kvorum_peer_bytes_total{.*direction="out".*}',
}
NAMES = [*METRICS, "page faults"]


def io_counts(servers: Sequence[Server]) -> Counter[str]:
    """Returns the totals since the servers started. Of a peer, only the page faults are known."""
    counts: Counter[str] = Counter()
    for server in servers:
        fields = Path(f"/proc/{server.process.pid}/stat").read_text().rpartition(")")[2].split()
        counts["page faults"] += int(fields[7])

        metrics = server.get("/metrics") if isinstance(server, Node) else ""
        for name, pattern in METRICS.items():
            counts[name] += sum(round(float(value)) for value in re.findall(rf"^{pattern} (\S+)", metrics, re.MULTILINE))
    return counts


def per_operation(count: float, operations: float) -> str:
    mean = count / max(1, operations)
    return f"{mean:,.0f}" if mean >= 100 else f"{mean:.3g}"

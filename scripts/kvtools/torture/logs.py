"""Reads the nodes' logs, and finds panics and errors that the injected faults do not explain."""

import json
from pathlib import Path
from typing import Any

from kvtools.torture.report import Report


class LogReader:
    def __init__(self, path: Path) -> None:
        self._path, self._offset = path, 0

    def new_entries(self) -> list[dict[str, Any]]:
        """Returns the complete lines that were written since the last call."""
        with self._path.open("rb") as log:
            log.seek(self._offset)
            lines = [line for line in log if line.endswith(b"\n")]
        self._offset += sum(map(len, lines))
        return [_parse(line.decode(errors="replace")) for line in lines]


def _parse(line: str) -> dict[str, Any]:
    try:
        return dict(json.loads(line))
    except (ValueError, TypeError):
        # The runtime reports panics as plain text, and a kill can leave half a line.
        return {"level": "error", "event": "panicked", "msg": line.strip()} if "panicked" in line else {}


def check_logs(directory: Path, allowed_events: set[str], report: Report) -> None:
    for path in sorted(directory.glob("n*.log")):
        reported = set()
        for entry in LogReader(path).new_entries():
            event = entry.get("event")
            if entry.get("level") == "error" and event not in allowed_events and event not in reported:
                reported.add(event)
                report.violation("log", f"{path.name} {entry.get('ts', '')} ERROR [{event}] {entry.get('msg')}")

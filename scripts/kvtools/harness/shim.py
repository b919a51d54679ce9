"""Builds and controls the library that is preloaded into nodes to inject faults (shim.c)."""

import ctypes
import mmap
import subprocess
from pathlib import Path

from kvtools.harness.server import Server


class Range(ctypes.Structure):
    _fields_ = [(name, ctypes.c_int64) for name in ("segment", "inode", "serial", "offset", "length")]


class Control(ctypes.Structure):
    """The state that a node shares with the tool. Assignments take effect in the node immediately."""

    _fields_ = [
        ("sync_delay_ms", ctypes.c_int64),
        ("sync_hangs", ctypes.c_int64),
        ("clock_offset_s", ctypes.c_int64),
        ("last_serial", ctypes.c_int64),
        ("unsynced", Range * 1024),
    ]

    def take_unsynced(self) -> list[Range]:
        """Removes and returns the unsynced ranges of the log, oldest first. The node must not be running."""
        ranges = [Range.from_buffer_copy(slot) for slot in self.unsynced if slot.length]
        for slot in self.unsynced:
            slot.length = 0
        return sorted(ranges, key=lambda unsynced: unsynced.serial)


def preload(server: Server, library: Path) -> Control:
    """Makes the server load the library from its next start on."""
    path = server.data.with_suffix(".control")
    path.write_bytes(bytes(ctypes.sizeof(Control)))
    server.environment |= {"LD_PRELOAD": str(library), "TORTURE_CONTROL": str(path)}
    with path.open("r+b") as file:
        return Control.from_buffer(mmap.mmap(file.fileno(), 0))


def build_library(directory: Path) -> Path:
    library, source = directory / "shim.so", Path(__file__).with_name("shim.c")
    subprocess.run(["cc", "-O2", "-Wall", "-shared", "-fPIC", "-o", library, source, "-ldl", "-pthread"], check=True)
    return library

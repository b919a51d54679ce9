"""Runs a server under valgrind's callgrind, and reads what the thread that serves its clients has done."""

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvtools.harness.processes import run
from kvtools.harness.server import Server

FLAGS = [
    "--quiet", "--tool=callgrind", "--instr-atstart=no", "--separate-threads=yes", "--collect-bus=yes", "--cache-sim=yes",
    # Only one thread runs at a time, and that of the heartbeats must get its turn.
    "--fair-sched=yes",
    # Fixed sizes make the misses the same on every machine.
    "--I1=32768,8,64", "--D1=32768,8,64", "--LL=1048576,16,64",
    # The sampler of hot keys and the search for slow commands follow the clock, so their share would depend on the machine.
    "--toggle-collect=*AccessSampler*sample*", "--toggle-collect=*measured_work::claim", "--toggle-collect=*measured_work::collect::*",
    "--collect-atstart=yes",
]
# Otherwise glibc copies long values with one instruction, which valgrind counts once for each byte.
TUNABLES = "glibc.cpu.x86_rep_movsb_threshold=0x10000000:glibc.cpu.x86_rep_stosb_threshold=0x10000000"


class Profile:
    """The events of one thread, by callgrind's names for them."""

    def __init__(self, path: Path) -> None:
        self.path = path
        text = path.read_text(errors="replace")
        self.parses_commands = "resp::parser" in text
        names, totals = (re.findall(rf"^{line}: (.*)", text, re.MULTILINE)[0].split() for line in ("events", "totals"))
        self.events = Counter(dict(zip(names, map(int, totals))))

    def functions(self, count: int) -> Iterator[tuple[list[int], str]]:
        """Yields the instructions, instruction misses and atomic instructions of the costliest functions, with their names."""
        listing = run("callgrind_annotate", "--auto=no", "--show-percs=no", "--show=Ir,I1mr,Ge", "--threshold=100", self.path)
        for *figures, name in re.findall(r"^ *([\d,]+) +([\d,.]+) +([\d,.]+) +\S*?:(.*?)(?: \[/.*)?$", listing, re.MULTILINE)[:count]:
            yield [int(re.sub(r"\D", "", figure) or 0) for figure in figures], name


class Callgrind:
    def __init__(self, server: Server) -> None:
        """Makes the server run under callgrind from its next start on."""
        self._server = server
        self._output = server.data.with_suffix(".callgrind")
        server.wrapper = ["valgrind", *FLAGS, f"--callgrind-out-file={self._output}"]
        server.environment["GLIBC_TUNABLES"] = TUNABLES

    def _control(self, *flags: str) -> None:
        run("callgrind_control", *flags, self._server.process.pid)

    @contextmanager
    def instrumented(self) -> Iterator[None]:
        """Simulates the caches, which is several times slower than valgrind alone."""
        self._control("--instr=on")
        yield
        self._control("--instr=off")

    def reset(self) -> None:
        self._control("--zero")

    def profile(self) -> Profile:
        """Returns what the thread that serves the clients has done since the last reset."""
        pattern = f"{self._output.name}.*"
        for path in self._output.parent.glob(pattern):
            path.unlink()
        self._control("--dump")

        profiles = [Profile(path) for path in self._output.parent.glob(pattern) if path.stat().st_size]
        # In Kvorum, a flush may be busier. In a peer, no other thread is.
        return max(profiles, key=lambda profile: (profile.parses_commands, profile.events["Ir"]))

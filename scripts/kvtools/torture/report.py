"""The output, the violations and the threads of one seed."""

import threading
import traceback
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

from kvtools.harness.wait import Stuck, until

# One defect often causes hundreds of violations, and the first ones are the informative ones.
PRINTED_PER_SOURCE = 5


class Halted(Exception):
    """Unwinds a thread when the seed is over."""


def brief(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 240 else f"{text[:160]} ... {text[-70:]}"


class Report:
    def __init__(self, transcript: Path) -> None:
        self.violations: Counter[str] = Counter()
        self.halted = threading.Event()
        self._transcript = transcript
        self._lock = threading.RLock()
        self._threads: list[threading.Thread] = []

    def note(self, text: str, quiet: bool = False) -> None:
        # The nodes log in UTC too, so the lines can be merged.
        line = f"{datetime.now(UTC):%H:%M:%S.%f}"[:-3] + f" {text}"
        with self._lock, self._transcript.open("a") as transcript:
            print(line, file=transcript)
            if not quiet:
                print(line, flush=True)

    def violation(self, source: str, text: str) -> None:
        with self._lock:
            self.violations[source] += 1
            self.note(f"VIOLATION {source}: {text}", quiet=self.violations[source] > PRINTED_PER_SOURCE)

    def fail(self, source: str, text: str) -> None:
        """Reports a violation after which the seed cannot continue."""
        # Halting comes first, so that the cleanup also runs if the output is closed.
        self.halted.set()
        self.violation(source, text)

    def sleep(self, seconds: float) -> None:
        if self.halted.wait(seconds):
            raise Halted

    def wait_until(self, goal: str, seconds: float, obstacle: Callable[[], str | None], every: float = 0.5) -> None:
        """Polls until `obstacle` returns None. Raises Stuck with the last obstacle after `seconds`."""
        reason: str | None = None

        def is_reached() -> bool:
            nonlocal reason
            return (reason := obstacle()) is None

        until(goal, seconds, is_reached, every, explain=lambda: reason, sleep=self.sleep)

    def guard(self, name: str, action: Callable[[], None]) -> None:
        """Runs `action`. An exception fails and halts the seed, so that a dead checker cannot go unnoticed."""
        try:
            action()
        except Halted:
            pass
        except Stuck as stuck:
            self.fail("stuck", str(stuck))
        except Exception:
            self.fail("tool", f"{name} failed: {traceback.format_exc()}")

    def spawn(self, name: str, action: Callable[[], None]) -> threading.Thread:
        thread = threading.Thread(target=self.guard, args=(name, action), name=name, daemon=True)
        thread.start()
        self._threads.append(thread)
        return thread

    def join_all(self) -> None:
        for thread in self._threads:
            thread.join()

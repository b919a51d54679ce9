"""Counts the checks of programs whose steps share their servers or build on each other."""

import sys
import time
import traceback
from collections.abc import Callable
from typing import NoReturn


class Checks:
    def __init__(self) -> None:
        self.passed = self.failed = 0

    def count(self, has_passed: bool) -> bool:
        self.passed += has_passed
        self.failed += not has_passed
        return has_passed

    def run(self, name: str, check: Callable[[], object], logs: Callable[[], str] = str) -> bool:
        """Runs and reports a check, which fails by raising an exception. Returns whether it has passed."""
        start = time.monotonic()
        try:
            check()
        except Exception:
            print(f"FAILED: {name}\n{traceback.format_exc()}{logs()}", flush=True)
            return self.count(False)
        print(f"ok: {name}, {time.monotonic() - start:.1f} s", flush=True)
        return self.count(True)

    def finish(self) -> NoReturn:
        """Prints the line that scripts/ci/stages.sh counts. Exits with 1 if a check has failed or none has run."""
        print(f"checks: {self.passed} passed, {self.failed} failed")
        sys.exit(self.failed > 0 or not self.passed)

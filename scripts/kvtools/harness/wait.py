"""Waits for conditions."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


class Stuck(Exception):
    """A wait has exceeded its deadline. Unlike `TimeoutError`, it cannot be mistaken for a failed connection."""


def until(
    goal: str,
    seconds: float,
    condition: Callable[[], T | None],
    every: float = 0.05,
    explain: Callable[[], object] | None = None,
    sleep: Callable[[float], None] = time.sleep,
) -> T:
    """Polls `condition` until its result is truthy, and returns that result. `explain` describes a failure."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise Stuck(f"{goal}: not within {seconds:.0f} s" + (f": {explain()}" if explain else ""))
        sleep(every)
    return result

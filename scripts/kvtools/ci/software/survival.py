"""The producer and the final check of a job queue that must survive the failure of nodes."""

import collections
import sys
import threading
import time
from collections.abc import Callable

from kvtools.harness.wait import until

EVERY_SECONDS = 0.02


def run_until_input_ends(
    name: str, enqueue: Callable[[int], object], done: Callable[[], list[int]], left: Callable[[], object], seconds: float = 40
) -> None:
    """Enqueues numbered jobs until standard input is closed. Within `seconds`, every job must then appear in `done`,
    and `left` must find none that remains.
    """
    ended = threading.Event()

    def await_end() -> None:
        sys.stdin.read()
        ended.set()

    threading.Thread(target=await_end, daemon=True).start()
    enqueue(-1)
    until("the first job has run", 600, done)
    print("works", flush=True)
    added, slowest, errors = 0, 0.0, collections.Counter[str]()
    while not ended.wait(EVERY_SECONDS):
        begun = time.monotonic()
        try:
            enqueue(added)
            added += 1
        except Exception as error:
            errors[f"{type(error).__name__}: {error}"[:80]] += 1
        slowest = max(slowest, time.monotonic() - begun)

    def lost() -> set[int]:
        return set(range(added)) - set(done())

    assert added, f"no job was enqueued: {errors}"
    until("all jobs have run", seconds, lambda: not lost() and not left(), every=0.1, explain=lambda: f"lost: {lost()}, stuck: {left()}, {errors}")
    twice = sum(count > 1 for count in collections.Counter(done()).values())
    print(f"{name}: {added} jobs, {twice} done more than once, the slowest added in {slowest * 1000:.0f} ms, errors {dict(errors)}")

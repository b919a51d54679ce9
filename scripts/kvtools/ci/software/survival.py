"""The producer and the final check of a job queue whose workers run in the same process."""

import collections
import sys
import threading
import time
from collections.abc import Callable

EVERY_SECONDS = 0.02
WITHIN_SECONDS = 40


def run_until_input_ends(name: str, enqueue: Callable[[int], object], done: list[int], count_left: Callable[[], int]) -> None:
    """Enqueues numbered jobs until standard input is closed. Then every job must appear in `done`, and none
    may remain.
    """
    ended = threading.Event()

    def await_end() -> None:
        sys.stdin.read()
        ended.set()

    threading.Thread(target=await_end, daemon=True).start()
    enqueue(-1)
    while not done:
        time.sleep(0.05)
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
    deadline = time.monotonic() + WITHIN_SECONDS
    while True:
        times = collections.Counter(done.copy())
        lost, stuck = [number for number in range(added) if not times[number]], count_left()
        if not lost and not stuck or time.monotonic() > deadline:
            break
        time.sleep(0.1)
    twice = sum(count > 1 for count in times.values())
    print(f"{name}: {added} jobs, {twice} done more than once, the slowest added in {slowest * 1000:.0f} ms, errors {dict(errors)}")
    assert added, "no job was enqueued"
    assert not lost and not stuck, f"jobs were lost: {lost}, or {stuck} are stuck"

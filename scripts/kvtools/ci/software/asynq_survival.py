"""Runs asynq's scripts while nodes are killed.

Tasks are enqueued and run until standard input is closed. Then every task must have run, and none may remain.

Usage: python asynq_survival.py DATABASE PORT…
"""

import collections
import json
import sys
import threading
import time
from collections.abc import Callable

from redis import RedisError

from kvtools.ci.software import asynq_scripts as asynq

EVERY_SECONDS = 0.02
WITHIN_SECONDS = 40
DATABASE, PORTS = int(sys.argv[1]), sys.argv[2:]

errors = collections.Counter[str]()


def await_end(ended: threading.Event) -> None:
    sys.stdin.read()
    ended.set()


def persist(part: Callable[[], None], stopped: threading.Event) -> None:
    """Restarts a component of asynq after an error, as asynq's server does."""
    while not stopped.is_set():
        try:
            part()
        except RedisError as error:
            errors[f"{type(error).__name__}: {error}"[:80]] += 1
            stopped.wait(0.05)


def produce(client: asynq.Client, ended: threading.Event) -> tuple[int, float]:
    """Enqueues tasks until `ended` is set. Returns their number and the highest latency."""
    added, slowest = 0, 0.0
    while not ended.wait(EVERY_SECONDS):
        begun = time.monotonic()
        try:
            # A retry adds nothing if the first attempt succeeded.
            client.run(asynq.ENQUEUE, [asynq.TASK + str(added), asynq.PENDING], added, json.dumps({"number": added, "retried": 0}))
            added += 1
        except RedisError as error:
            errors[f"{type(error).__name__}: {error}"[:80]] += 1
        slowest = max(slowest, time.monotonic() - begun)
    return added, slowest


def main() -> None:
    ended, stopped, results = threading.Event(), threading.Event(), [dict[str, int]() for _ in PORTS]
    parts: list[Callable[[], None]] = []
    for port, done in zip(PORTS, results, strict=True):
        worker, maintainer = asynq.Client(port, DATABASE), asynq.Client(port, DATABASE)
        parts.append(lambda worker=worker, done=done: asynq.work(worker, done, stopped))  # type: ignore[misc]
        parts.append(lambda maintainer=maintainer: asynq.maintain(maintainer, stopped))  # type: ignore[misc]
    threads = [threading.Thread(target=persist, args=(part, stopped)) for part in parts]
    for thread in threads:
        thread.start()
    threading.Thread(target=await_end, args=(ended,), daemon=True).start()
    try:
        client = asynq.Client(PORTS[0], DATABASE)
        client.redis.ping()
        print("works", flush=True)
        added, slowest = produce(client, ended)
        deadline = time.monotonic() + WITHIN_SECONDS
        while True:
            times = collections.Counter[str]()
            for done in results:
                times.update(done.copy())
            lost = [number for number in range(added) if not times[str(number)]]
            stuck = [key for key in client.redis.scan_iter(match=asynq.PREFIX + "*", count=1000) if key != asynq.PROCESSED]
            if not lost and not stuck or time.monotonic() > deadline:
                break
            time.sleep(0.1)
        twice = sum(count > 1 for count in times.values())
        print(f"asynq's scripts: {added} tasks, {twice} done more than once, the slowest added in {slowest * 1000:.0f} ms, errors {dict(errors)}")
        assert not lost and not stuck, f"tasks were lost: {lost}, or are stuck: {stuck[:20]}"
    finally:
        stopped.set()
        for thread in threads:
            thread.join()


if __name__ == "__main__":
    main()

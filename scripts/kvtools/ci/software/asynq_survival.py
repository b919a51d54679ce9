"""Runs asynq's scripts while nodes are killed. Arguments: DATABASE PORT…"""

import collections
import json
import sys
import threading
from collections.abc import Callable
from functools import partial

from redis import RedisError

from kvtools.ci.software import asynq_scripts as asynq
from kvtools.ci.software.survival import run_until_input_ends

DATABASE, PORTS = int(sys.argv[1]), sys.argv[2:]

errors = collections.Counter[str]()


def persist(part: Callable[[], None], stopped: threading.Event) -> None:
    """Restarts a component of asynq after an error, as asynq's server does."""
    while not stopped.is_set():
        try:
            part()
        except RedisError as error:
            errors[f"{type(error).__name__}: {error}"[:80]] += 1
            stopped.wait(0.05)


def main() -> None:
    client, stopped = asynq.Client(PORTS[0], DATABASE), threading.Event()
    done: list[int] = []

    def enqueue(number: int) -> None:
        # A retry adds nothing if the first attempt succeeded.
        client.run(asynq.ENQUEUE, [asynq.TASK + str(number), asynq.PENDING], number, json.dumps({"number": number, "retried": 0}))

    def left() -> list[str]:
        return [key for key in client.redis.scan_iter(match=asynq.PREFIX + "*", count=1000) if key != asynq.PROCESSED][:20]

    for port in PORTS:
        worker, maintainer = asynq.Client(port, DATABASE), asynq.Client(port, DATABASE)
        for part in (partial(asynq.work, worker, done, stopped), partial(asynq.maintain, maintainer, stopped)):
            threading.Thread(target=persist, args=(part, stopped)).start()
    try:
        run_until_input_ends("asynq's scripts", enqueue, done.copy, left)
    finally:
        stopped.set()
        print(f"  errors of its workers: {dict(errors)}")


if __name__ == "__main__":
    main()

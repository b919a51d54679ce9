"""Tests Dramatiq with immediate, delayed and retried jobs. Its broker is one script that declares none of the
keys that it uses.

Arguments: PORT…
"""

import logging
import sys
import time
from typing import Any

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import ResultFailure, Results
from dramatiq.results.backends import RedisBackend
from redis import Redis

DATABASE = 10
JOBS = 50
DELAY_MS = 500
WITHIN_MS = 40_000

done: list[int] = []
tries: list[str] = []


def add(number: int) -> int:
    done.append(number)
    return number + 1


def succeed_at_third_try(name: str) -> int:
    tries.append(name)
    if tries.count(name) < 3:
        raise ValueError(f"failed at try {tries.count(name)}")
    return tries.count(name)


def connect(port: str) -> Any:
    url = f"redis://127.0.0.1:{port}/{DATABASE}"
    # Every call of the script also does the maintenance that is otherwise rare.
    broker = RedisBroker(url=url, maintenance_chance=1_000_000)
    broker.add_middleware(Results(backend=RedisBackend(url=url), store_results=True))
    for function in (add, succeed_at_third_try):
        dramatiq.actor(function, broker=broker, min_backoff=20, max_backoff=50)
    return broker


def check(broker: Any) -> None:
    adder, retried = broker.get_actor("add"), broker.get_actor("succeed_at_third_try")
    backend = broker.get_results_backend()

    def result(message: Any) -> Any:
        return message.get_result(backend=backend, block=True, timeout=WITHIN_MS)

    messages = [adder.send(number) for number in range(JOBS)]
    assert [result(message) for message in messages] == list(range(1, JOBS + 1))

    begun = time.monotonic()
    assert result(adder.send_with_options(args=(JOBS,), delay=DELAY_MS)) == JOBS + 1
    assert time.monotonic() - begun > 0.9 * DELAY_MS / 1000

    assert result(retried.send("enough tries")) == 3
    given_up = retried.send_with_options(args=("too few tries",), max_retries=1)
    try:
        raise AssertionError(f"a job that must fail returned {result(given_up)}")
    except ResultFailure as failure:
        assert "failed at try 2" in str(failure), failure

    # Every job ran exactly once, and only the failed one remains, as a dead letter.
    broker.join("default", timeout=WITHIN_MS)
    assert sorted(done) == list(range(JOBS + 1)), done
    assert Redis(port=int(sys.argv[1]), db=DATABASE).zcard("dramatiq:default.XQ") == 1


def main() -> None:
    # Dramatiq logs the failures that this test causes.
    logging.getLogger("dramatiq").setLevel(logging.CRITICAL)
    workers = [dramatiq.Worker(connect(port), worker_threads=2, worker_timeout=100) for port in sys.argv[1:]]
    for worker in workers:
        worker.start()
    try:
        check(connect(sys.argv[-1]))
    finally:
        for worker in workers:
            worker.stop()


if __name__ == "__main__":
    main()

"""Tests arq with immediate, delayed and retried jobs. Workers claim a job with WATCH and a transaction.

Arguments: PORT…
"""

import asyncio
import sys
import time
from typing import Any

from arq import Retry, Worker, create_pool
from arq.connections import RedisSettings

DATABASE = 11
JOBS = 50
DELAY_SECONDS = 0.5
WITHIN_SECONDS = 40
POLL_SECONDS = 0.05

done: list[int] = []


async def add(_: dict[str, Any], number: int) -> int:
    done.append(number)
    return number + 1


async def succeed_at_third_try(context: dict[str, Any]) -> Any:
    if context["job_try"] < 3:
        raise Retry(defer=POLL_SECONDS)
    return context["job_try"]


def settings(port: str) -> Any:
    return RedisSettings(host="127.0.0.1", port=int(port), database=DATABASE)


async def result(job: Any) -> Any:
    return await job.result(timeout=WITHIN_SECONDS, poll_delay=POLL_SECONDS)


async def check() -> None:
    queue = await create_pool(settings(sys.argv[-1]))
    jobs = [await queue.enqueue_job("add", number, _job_id=f"job-{number}") for number in range(JOBS)]
    assert [await result(job) for job in jobs] == list(range(1, JOBS + 1))
    # An id cannot be used again while its result is kept.
    assert await queue.enqueue_job("add", 0, _job_id="job-0") is None

    begun = time.monotonic()
    assert await result(await queue.enqueue_job("add", JOBS, _defer_by=DELAY_SECONDS)) == JOBS + 1
    assert time.monotonic() - begun > 0.9 * DELAY_SECONDS
    assert await result(await queue.enqueue_job("succeed_at_third_try")) == 3

    # Every job ran exactly once, and none remains.
    assert sorted(done) == list(range(JOBS + 1)), done
    assert await queue.queued_jobs() == []
    await queue.aclose()


async def main() -> None:
    # Two workers compete even on a single node.
    workers = [Worker([add, succeed_at_third_try], redis_settings=settings(port), poll_delay=POLL_SECONDS, handle_signals=False) for port in (sys.argv[1], sys.argv[-1])]
    tasks = [asyncio.create_task(part) for part in (check(), *(worker.async_run() for worker in workers))]
    # A worker ends only if it fails.
    ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in ended:
        task.result()
    assert tasks[0] in ended, "a worker has ended"


if __name__ == "__main__":
    asyncio.run(main())

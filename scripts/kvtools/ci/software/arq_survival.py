"""Runs arq while nodes join or are killed. Arguments: DATABASE PORT"""

import asyncio
import sys
from collections.abc import Coroutine
from typing import Any

from arq import Worker, create_pool
from arq.connections import RedisSettings

from kvtools.ci.software.survival import run_until_input_ends

DATABASE, PORT = map(int, sys.argv[1:])

done: list[int] = []


async def add(_: dict[str, Any], number: int) -> None:
    done.append(number)


async def main() -> None:
    settings = RedisSettings(host="127.0.0.1", port=PORT, database=DATABASE)
    queue, loop = await create_pool(settings), asyncio.get_running_loop()

    def call(request: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(request, loop).result()

    def enqueue(number: int) -> None:
        # With an explicit id, a retry adds nothing if the first attempt succeeded.
        call(queue.enqueue_job("add", number, _job_id=f"job-{number}"))

    def count_left() -> Any:
        return call(queue.zcard("arq:queue"))

    worker = Worker([add], redis_settings=settings, poll_delay=0.05, handle_signals=False)
    working = asyncio.create_task(worker.async_run())
    try:
        await asyncio.to_thread(run_until_input_ends, "arq", enqueue, done.copy, count_left)
    finally:
        # An error from the server ends the worker. This reports it.
        if working.done():
            working.result()


if __name__ == "__main__":
    asyncio.run(main())

"""Runs the worker processes of a job queue."""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kvtools.harness.processes import kill

# With redis-py 8.2 and any server, an idle worker of RQ can take a minute to exit, because its thread can miss the
# request to stop.
ENDS_WITHIN_SECONDS = 10


def arguments() -> list[str]:
    """Returns the arguments of the test program, also in its workers."""
    return os.environ.get("QUEUE_ARGUMENTS", " ".join(sys.argv[1:])).split()


def worker_index() -> int:
    return int(os.environ.get("QUEUE_WORKER", "0"))


def record_job(number: int) -> None:
    """Records a completed job in a file, which no failure of a node can affect."""
    with open(os.environ["QUEUE_JOBS"], "a") as jobs:
        jobs.write(f"{number}\n")


def celery_worker(module: str) -> list[str]:
    return ["-m", "celery", "-A", f"kvtools.ci.software.{module}", "worker", "-n", "worker{}", "--pool", "solo", "--without-gossip", "--without-mingle"]


@contextmanager
def workers_running(count: int, words: list[str], ended_by: int = signal.SIGTERM) -> Iterator[Callable[[], list[int]]]:
    """Runs Python with `words`, in which `{}` is the worker's index. Yields a function that lists the recorded jobs."""
    with tempfile.NamedTemporaryFile() as log, tempfile.NamedTemporaryFile() as jobs:
        workers = []
        for index in range(count):
            variables = {"QUEUE_ARGUMENTS": " ".join(arguments()), "QUEUE_JOBS": jobs.name, "QUEUE_WORKER": str(index)}
            command = [sys.executable, *(word.format(index) for word in words)]
            workers.append(subprocess.Popen(command, env=os.environ | variables, stdout=log, stderr=log))
        try:
            yield lambda: [int(line) for line in Path(jobs.name).read_text().split()]
        except BaseException:
            print(Path(log.name).read_text()[-5000:])
            raise
        finally:
            for worker in workers:
                worker.send_signal(ended_by)
            for worker in workers:
                with suppress(subprocess.TimeoutExpired):
                    worker.wait(ENDS_WITHIN_SECONDS)
                kill(worker)

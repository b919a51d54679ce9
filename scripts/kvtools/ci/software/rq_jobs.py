"""Tests RQ with immediate, delayed and retried jobs. Each runs once, and its result is a stream entry.

Usage: python rq_jobs.py PORT…
"""

import collections
import datetime
import os
import subprocess
import sys
import tempfile
import time

from redis import Redis
from rq import Queue, Retry, Worker
from rq.job import Job
from rq.results import Result

JOBS = 30
WITHIN_SECONDS = 40
# RQ truncates a job's time to whole seconds, so the job can run up to a second early.
DELAY_SECONDS = 2
# With redis-py 8.2 and any server, an idle worker can take a minute to exit, because its thread can miss the
# request to stop.
ENDS_WITHIN_SECONDS = 10
# Workers get the ports through the environment.
PORTS = os.environ.get("QUEUE_PORTS", " ".join(sys.argv[1:])).split()


def connect(port: str) -> Redis:
    return Redis(port=int(port), db=8)


def add(number: int) -> int:
    connect(PORTS[-1]).rpush("jobs done", number)
    return number + 1


def succeed_at_third_try(name: str) -> int:
    tries = int(str(connect(PORTS[-1]).incr(name)))
    if tries < 3:
        raise ValueError(f"failed at try {tries}")
    return tries


def result_of(job: Job) -> Result:
    """Returns the job's latest result, and waits if there is none yet."""
    result = job.latest_result(timeout=WITHIN_SECONDS)
    assert result, f"{job} has no result"
    return result


def finished(job: Job) -> Result:
    """Returns the final result of a job that may be retried."""
    deadline = time.monotonic() + WITHIN_SECONDS
    while not job.get_status(refresh=True) or not (job.is_finished or job.is_failed):
        assert time.monotonic() < deadline, f"{job} is {job.get_status()}"
        time.sleep(0.02)
    return result_of(job)


def check(queue: Queue) -> None:
    jobs = [queue.enqueue("kvtools.ci.software.rq_jobs.add", number) for number in range(JOBS)]
    assert [result_of(job).return_value for job in jobs] == list(range(1, JOBS + 1))

    tried = queue.enqueue("kvtools.ci.software.rq_jobs.succeed_at_third_try", "enough tries", retry=Retry(max=3))
    assert finished(tried).return_value == 3
    given_up = queue.enqueue("kvtools.ci.software.rq_jobs.succeed_at_third_try", "too few tries", retry=Retry(max=1))
    assert "failed at try 2" in str(finished(given_up).exc_string)
    assert given_up.id in queue.failed_job_registry.get_job_ids()

    begun = time.monotonic()
    later = queue.enqueue_in(datetime.timedelta(seconds=DELAY_SECONDS), "kvtools.ci.software.rq_jobs.add", JOBS)
    assert later.get_status() == "scheduled"
    assert result_of(later).return_value == JOBS + 1 and time.monotonic() - begun > DELAY_SECONDS / 2


def work() -> None:
    connection = connect(PORTS[0])
    Worker([Queue("jobs", connection=connection)], connection=connection).work(with_scheduler=True, logging_level="WARNING")


def main() -> None:
    environment = os.environ | {"QUEUE_PORTS": " ".join(PORTS)}
    with tempfile.TemporaryFile() as log:
        words = [sys.executable, "-c", "from kvtools.ci.software import rq_jobs; rq_jobs.work()"]
        workers = [subprocess.Popen(words, env=environment, stdout=log, stderr=log) for _ in range(2)]
        try:
            check(Queue("jobs", connection=connect(PORTS[-1])))
        except BaseException:
            log.seek(0)
            print(log.read().decode()[-3000:])
            raise
        finally:
            for worker in workers:
                worker.terminate()
            for worker in workers:
                try:
                    worker.wait(timeout=ENDS_WITHIN_SECONDS)
                except subprocess.TimeoutExpired:
                    worker.kill()
                    worker.wait()
    # Every job ran exactly once.
    done = collections.Counter(int(number) for number in connect(PORTS[0]).lrange("jobs done", 0, -1))
    assert done == collections.Counter(range(JOBS + 1)), done


if __name__ == "__main__":
    main()

"""Tests RQ with immediate, delayed and retried jobs. Each runs once, and its result is a stream entry.

Arguments: PORT…
"""

import collections
import datetime
import time

from redis import Redis
from rq import Queue, Retry, Worker
from rq.job import Job
from rq.results import Result

from kvtools.ci.software.workers import arguments, workers_running
from kvtools.harness.wait import until

JOBS = 30
WITHIN_SECONDS = 40
# RQ truncates a job's time to whole seconds, so the job can run up to a second early.
DELAY_SECONDS = 2
PORTS = arguments()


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
    until(f"{job} ends", WITHIN_SECONDS, lambda: job.get_status(refresh=True) in ("finished", "failed"), explain=job.get_status)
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
    with workers_running(2, ["-c", "from kvtools.ci.software.rq_jobs import work; work()"]):
        check(Queue("jobs", connection=connect(PORTS[-1])))
    # Every job ran exactly once.
    done = collections.Counter(int(number) for number in connect(PORTS[0]).lrange("jobs done", 0, -1))
    assert done == collections.Counter(range(JOBS + 1)), done


if __name__ == "__main__":
    main()

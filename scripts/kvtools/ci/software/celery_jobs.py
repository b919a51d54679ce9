"""Tests that Celery workers, which wait with BRPOP, run each job once. Arguments: PORT…"""

import collections

from celery import Celery
from redis import Redis

from kvtools.ci.software.workers import arguments, celery_worker, workers_running

JOBS = 100
WITHIN_SECONDS = 40
PORTS = arguments()

app = Celery("celery_jobs", broker=f"redis://127.0.0.1:{PORTS[0]}/0", backend=f"redis://127.0.0.1:{PORTS[-1]}/0")


@app.task(name="add")
def add(number: int) -> int:
    Redis(port=int(PORTS[-1])).rpush("done", number)
    return number + 1


def main() -> None:
    with workers_running(2, celery_worker("celery_jobs")):
        results = [add.delay(number) for number in range(JOBS)]
        assert [result.get(timeout=WITHIN_SECONDS) for result in results] == list(range(1, JOBS + 1))
    # Every job ran exactly once.
    done = collections.Counter(int(number) for number in Redis(port=int(PORTS[0])).lrange("done", 0, -1))
    assert done == collections.Counter(range(JOBS)), done


if __name__ == "__main__":
    main()

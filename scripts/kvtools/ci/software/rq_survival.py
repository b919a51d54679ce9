"""Runs RQ while nodes are killed. Arguments: DATABASE PORT…"""

import signal
from contextlib import suppress

from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry as Repeat
from rq import Queue, Retry, SimpleWorker
from rq.exceptions import DuplicateJobError

from kvtools.ci.software.survival import run_until_input_ends
from kvtools.ci.software.workers import arguments, record_job, workers_running

# If a worker's connection breaks before the reply to a dequeue, RQ requeues the job after a minute.
WITHIN_SECONDS = 90
# Workers survive if their node returns within 20 s.
REPEAT = Repeat(ConstantBackoff(0.2), 100)
DATABASE, *PORTS = arguments()


def queue_at(index: int) -> Queue:
    return Queue("survival", connection=Redis(port=int(PORTS[index % len(PORTS)]), db=int(DATABASE), retry=REPEAT))


def work(index: int) -> None:
    queue = queue_at(index)
    # The worker looks for jobs to requeue between two blocking waits, and each wait lasts `worker_ttl` minus
    # 15 s.
    SimpleWorker([queue], connection=queue.connection, maintenance_interval=2, worker_ttl=17).work(logging_level="WARNING")


def main() -> None:
    queue = queue_at(0)

    def enqueue(number: int) -> None:
        # With an explicit id, a retry adds nothing if the first attempt succeeded.
        with suppress(DuplicateJobError):
            queue.enqueue(record_job, number, job_id=f"job-{number}", retry=Retry(max=100), result_ttl=0, unique=True)

    def left() -> dict[str, int]:
        registries = {"queued": queue, "started": queue.started_job_registry, "failed": queue.failed_job_registry, "scheduled": queue.scheduled_job_registry}
        return {name: len(registry) for name, registry in registries.items() if len(registry)}

    with workers_running(len(PORTS), ["-c", "from kvtools.ci.software.rq_survival import work; work({})"], signal.SIGKILL) as done:
        run_until_input_ends("RQ", enqueue, done, left, WITHIN_SECONDS)


if __name__ == "__main__":
    main()

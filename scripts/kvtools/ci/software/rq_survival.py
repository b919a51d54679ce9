"""Runs RQ while nodes are killed.

Jobs are enqueued and run until standard input is closed. Then every job must have run, and none may remain.

Usage: python rq_survival.py DATABASE PORT…
"""

import collections
import os
import subprocess
import sys
import tempfile
import threading
import time

from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry as Repeat
from rq import Queue, Retry, SimpleWorker
from rq.exceptions import DuplicateJobError

EVERY_SECONDS = 0.02
# If a worker's connection breaks before the reply to a dequeue, RQ requeues the job after a minute.
WITHIN_SECONDS = 90
# Workers survive if their node returns within 20 s.
REPEAT = Repeat(ConstantBackoff(0.2), 100)
# Workers get the database, the ports and the file that records completed jobs through the environment.
DATABASE, *PORTS = os.environ.get("SURVIVAL", " ".join(sys.argv[1:])).split()
DONE = os.environ.get("DONE", "")


def queue_at(index: int) -> Queue:
    return Queue("survival", connection=Redis(port=int(PORTS[index % len(PORTS)]), db=int(DATABASE), retry=REPEAT))


def add(number: int) -> None:
    with open(DONE, "a") as done:
        done.write(f"{number}\n")


def work(index: int) -> None:
    queue = queue_at(index)
    # The worker looks for jobs to requeue between two blocking waits, and each wait lasts `worker_ttl` minus
    # 15 s.
    SimpleWorker([queue], connection=queue.connection, maintenance_interval=2, worker_ttl=17).work(logging_level="WARNING")


def await_end(stopped: threading.Event) -> None:
    sys.stdin.read()
    stopped.set()


def produce(queue: Queue, stopped: threading.Event) -> tuple[int, float, collections.Counter[str]]:
    """Enqueues jobs until `stopped` is set. Returns their number, the highest latency, and the errors."""
    added, slowest, errors = 0, 0.0, collections.Counter[str]()
    while not stopped.wait(EVERY_SECONDS):
        begun = time.monotonic()
        try:
            # With an explicit id, a retry adds nothing if the first attempt succeeded.
            queue.enqueue("kvtools.ci.software.rq_survival.add", added, job_id=f"job-{added}", retry=Retry(max=100), result_ttl=0, unique=True)
            added += 1
        except DuplicateJobError:
            added += 1
        except Exception as error:
            errors[f"{type(error).__name__}: {error}"] += 1
        slowest = max(slowest, time.monotonic() - begun)
    return added, slowest, errors


def main() -> None:
    stopped = threading.Event()
    threading.Thread(target=await_end, args=(stopped,), daemon=True).start()
    with tempfile.NamedTemporaryFile() as log, tempfile.NamedTemporaryFile() as done:
        environment = os.environ | {"SURVIVAL": " ".join([DATABASE, *PORTS]), "DONE": done.name}
        workers = [subprocess.Popen([sys.executable, "-c", f"from kvtools.ci.software import rq_survival; rq_survival.work({index})"], env=environment, stdout=log, stderr=log) for index in range(len(PORTS))]
        try:
            queue = queue_at(0)
            queue.enqueue("kvtools.ci.software.rq_survival.add", -1)
            while not os.path.getsize(done.name):
                time.sleep(0.05)
            print("works", flush=True)
            added, slowest, errors = produce(queue, stopped)
            deadline = time.monotonic() + WITHIN_SECONDS
            while True:
                with open(done.name) as file:
                    times = collections.Counter(int(line) for line in file)
                lost = [number for number in range(added) if not times[number]]
                registries = {"queued": queue, "started": queue.started_job_registry, "failed": queue.failed_job_registry, "scheduled": queue.scheduled_job_registry}
                stuck = {name: len(registry) for name, registry in registries.items() if len(registry)}
                if not lost and not stuck or time.monotonic() > deadline:
                    break
                time.sleep(0.1)
            twice = sum(count > 1 for count in times.values())
            print(f"RQ: {added} jobs, {twice} done more than once, the slowest added in {slowest * 1000:.0f} ms, errors {dict(errors)}")
            assert not lost and not stuck, f"jobs were lost: {lost}, or are stuck: {stuck}"
        except BaseException:
            with open(log.name) as file:
                print(file.read()[-5000:])
            raise
        finally:
            for worker in workers:
                worker.kill()
                worker.wait()


if __name__ == "__main__":
    main()

"""Tests that Celery workers, which wait with BRPOP, run each job once. Usage: python celery_jobs.py PORT…"""

import collections
import os
import subprocess
import sys
import tempfile

from celery import Celery
from redis import Redis

JOBS = 100
WITHIN_SECONDS = 40
# Workers get the ports through the environment.
PORTS = os.environ.get("QUEUE_PORTS", " ".join(sys.argv[1:])).split()

app = Celery("celery_jobs", broker=f"redis://127.0.0.1:{PORTS[0]}/0", backend=f"redis://127.0.0.1:{PORTS[-1]}/0")


@app.task(name="add")
def add(number: int) -> int:
    Redis(port=int(PORTS[-1])).rpush("done", number)
    return number + 1


def main() -> None:
    environment = os.environ | {"QUEUE_PORTS": " ".join(PORTS)}
    with tempfile.TemporaryFile() as log:
        words = [sys.executable, "-m", "celery", "-A", "kvtools.ci.software.celery_jobs", "worker", "--pool", "solo", "--without-gossip", "--without-mingle"]
        workers = [subprocess.Popen([*words, "-n", f"worker{number}"], env=environment, stdout=log, stderr=log) for number in range(2)]
        try:
            results = [add.delay(number) for number in range(JOBS)]
            assert [result.get(timeout=WITHIN_SECONDS) for result in results] == list(range(1, JOBS + 1))
        except BaseException:
            log.seek(0)
            print(log.read().decode()[-3000:])
            raise
        finally:
            for worker in workers:
                worker.terminate()
                worker.wait()
    # Every job ran exactly once.
    done = collections.Counter(int(number) for number in Redis(port=int(PORTS[0])).lrange("done", 0, -1))
    assert done == collections.Counter(range(JOBS)), done


if __name__ == "__main__":
    main()

"""Runs Celery while nodes are killed.

Jobs are enqueued and run until standard input is closed. Then every job must have run, and none may remain.

Usage: python celery_survival.py DATABASE PORT…
"""

import collections
import os
import subprocess
import sys
import tempfile
import threading
import time

from celery import Celery
from redis import Redis

EVERY_SECONDS = 0.02
WITHIN_SECONDS = 40
# Workers get the database, the ports and the file that records completed jobs through the environment.
DATABASE, *PORTS = os.environ.get("SURVIVAL", " ".join(sys.argv[1:])).split()
PLACE = int(os.environ.get("PLACE", "0"))
DONE = os.environ.get("DONE", "")

app = Celery("celery_survival", broker=f"redis://127.0.0.1:{PORTS[PLACE % len(PORTS)]}/{DATABASE}")
app.conf.task_ignore_result = True
# A job is acknowledged only after it has run, and is redelivered if it is not finished within the timeout.
app.conf.task_acks_late = app.conf.task_reject_on_worker_lost = True
app.conf.broker_transport_options = {"visibility_timeout": 5}
app.conf.broker_connection_retry_on_startup = True
app.conf.broker_connection_max_retries = None


@app.task(name="add")
def add(number: int) -> None:
    with open(DONE, "a") as done:
        done.write(f"{number}\n")


def await_end(stopped: threading.Event) -> None:
    sys.stdin.read()
    stopped.set()


def produce(stopped: threading.Event) -> tuple[int, float, collections.Counter[str]]:
    """Enqueues jobs until `stopped` is set. Returns their number, the highest latency, and the errors."""
    added, slowest, errors = 0, 0.0, collections.Counter[str]()
    while not stopped.wait(EVERY_SECONDS):
        begun = time.monotonic()
        try:
            add.delay(added)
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
        words = [sys.executable, "-m", "celery", "-A", "kvtools.ci.software.celery_survival", "worker", "--pool", "solo", "--without-gossip", "--without-mingle", "--without-heartbeat"]
        workers = [subprocess.Popen([*words, "-n", f"worker{index}"], env=environment | {"PLACE": str(index)}, stdout=log, stderr=log) for index in range(len(PORTS))]
        try:
            add.delay(-1)
            while not os.path.getsize(done.name):
                time.sleep(0.05)
            print("works", flush=True)
            added, slowest, errors = produce(stopped)
            deadline = time.monotonic() + WITHIN_SECONDS
            store = Redis(port=int(PORTS[0]), db=int(DATABASE))
            while True:
                with open(done.name) as file:
                    times = collections.Counter(int(line) for line in file)
                lost = [number for number in range(added) if not times[number]]
                stuck = store.llen("celery") + store.hlen("unacked")
                if not lost and not stuck or time.monotonic() > deadline:
                    break
                time.sleep(0.1)
            twice = sum(count > 1 for count in times.values())
            print(f"Celery: {added} jobs, {twice} done more than once, the slowest added in {slowest * 1000:.0f} ms, errors {dict(errors)}")
            assert not lost, f"jobs were lost: {lost}"
            assert not stuck, f"{stuck} jobs are stuck"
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

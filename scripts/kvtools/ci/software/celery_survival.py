"""Runs Celery while nodes are killed. Arguments: DATABASE PORT…"""

import signal

from celery import Celery
from redis import Redis

from kvtools.ci.software.survival import run_until_input_ends
from kvtools.ci.software.workers import arguments, celery_worker, record_job, worker_index, workers_running

DATABASE, *PORTS = arguments()

app = Celery("celery_survival", broker=f"redis://127.0.0.1:{PORTS[worker_index()]}/{DATABASE}")
app.conf.task_ignore_result = True
# A job is acknowledged only after it has run, and is redelivered if it is not finished within the timeout.
app.conf.task_acks_late = app.conf.task_reject_on_worker_lost = True
app.conf.broker_transport_options = {"visibility_timeout": 5}
app.conf.broker_connection_retry_on_startup = True
app.conf.broker_connection_max_retries = None


@app.task(name="add")
def add(number: int) -> None:
    record_job(number)


def main() -> None:
    store = Redis(port=int(PORTS[0]), db=int(DATABASE))
    with workers_running(len(PORTS), [*celery_worker("celery_survival"), "--without-heartbeat"], signal.SIGKILL) as done:
        run_until_input_ends("Celery", add.delay, done, lambda: store.llen("celery") + store.hlen("unacked"))


if __name__ == "__main__":
    main()

"""A Celery producer or worker that runs until it is killed. The worker prints `ok N` for each job that it runs.

Arguments: producer|worker DATABASE SENTINEL_ADDRESS…
"""

import os
import sys

from celery import Celery

from kvtools.ci.failover.writer import write_forever

ROLE, DATABASE, *ADDRESSES = sys.argv[1:]

app = Celery("celery_jobs")
app.conf.update(
    broker_url=";".join(f"sentinel://{address}/{DATABASE}" for address in ADDRESSES),
    broker_transport_options={"master_name": DATABASE, "sentinel_kwargs": {"socket_timeout": 1}},
)


@app.task(name="report")
def report(number: int) -> None:
    # The worker redirects sys.stdout to its log.
    os.write(1, f"ok {number}\n".encode())


def enqueue(number: int) -> None:
    # On any server, a Celery worker whose connection breaks can lose or delay the jobs that it is taking. So
    # the check for lost writes uses a copy of each job in a queue that no worker reads.
    report.apply_async((number,), queue="unread", task_id=str(number))
    report.delay(number)


if ROLE == "worker":
    app.worker_main(["--quiet", "worker", "--concurrency", "1"])
else:
    write_forever(enqueue)

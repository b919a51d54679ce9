"""Laravel's queue. Before a worker takes a job, one script moves all due jobs from a sorted set to a list."""

import json
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice
from pathlib import Path

import pytest

from kvtools.ci.applications.setups import SETUPS, start_servers
from kvtools.harness.cluster import Cluster
from kvtools.harness.processes import run
from kvtools.harness.server import Server

QUEUE = "queues:default"
JOBS = 30_000
WORKERS = 4
JOBS_PER_WORKER = 250
JOBS_PER_PAGE = 1000


def laravel(server: Server, *words: object) -> str:
    return run("php", Path(__file__).with_name("laravel_queue.php"), server.port, *words)


def waiting_jobs(server: Server) -> list[int]:
    numbers = []
    for first in range(0, server.call("LLEN", QUEUE), JOBS_PER_PAGE):
        page = server.call("LRANGE", QUEUE, first, first + JOBS_PER_PAGE - 1)
        numbers += [json.loads(job)["data"]["number"] for job in page]
    return numbers


@pytest.mark.parametrize("megabytes", [30, 36])
@pytest.mark.parametrize("setup", SETUPS)
def test_laravel(cluster: Cluster, setup: str, megabytes: int) -> None:
    """Workers start on a backlog of due jobs. Afterwards, each job has either run once or is queued once."""
    servers = start_servers(cluster, setup)
    server = servers[0]
    laravel(server, "delay", JOBS, megabytes * 1_000_000 // JOBS)
    assert server.call("ZCARD", f"{QUEUE}:delayed") == JOBS

    with ThreadPoolExecutor(WORKERS) as pool:
        workers = [pool.submit(laravel, target, "work", JOBS_PER_WORKER) for target in islice(cycle(servers), WORKERS)]
    done = [int(number) for worker in workers for number in worker.result().split()]

    waiting = waiting_jobs(server)
    assert len(done) == WORKERS * JOBS_PER_WORKER
    assert sorted(done + waiting) == list(range(JOBS))
    assert server.call("LLEN", f"{QUEUE}:notify") == len(waiting)
    assert server.call("EXISTS", f"{QUEUE}:delayed", f"{QUEUE}:reserved") == 0

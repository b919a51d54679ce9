"""Libraries that need JSON and search, without changes."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvtools.ci.search.frameworks import JOBS, Round
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.wait import until


@pytest.mark.parametrize("protocol", [2, 3])
def test_frameworks(cluster: Cluster, protocol: int) -> None:
    """LangGraph's checkpointer and store, RedisVL's semantic cache and Redis OM get no error and no outdated result while
    the leader is killed."""
    leader, gateway, _ = leader_first(cluster.start(3))
    # redis-py uses RESP3 by default. If it is asked to, it returns results in a form that LangGraph cannot read.
    url = f"redis://{gateway.resp}" + ("?protocol=2" if protocol == 2 else "")
    jobs = [prepare(url) for prepare in JOBS]
    finished = [0] * len(jobs)
    stop = threading.Event()

    def repeat(index: int, job: Round) -> None:
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            job(number)
            finished[index] += 1

    with ThreadPoolExecutor(len(jobs)) as pool:
        running = [pool.submit(repeat, index, job) for index, job in enumerate(jobs)]

        def await_rounds() -> None:
            goals = [count + 10 for count in finished]
            until("every job advances", 120, lambda: any(job.done() for job in running) or all(map(int.__ge__, finished, goals)))

        try:
            await_rounds()
            leader.kill()
            await_rounds()
        finally:
            stop.set()

    for job in running:
        job.result()
    print(f"rounds: {finished}")

"""The workloads that use lists as job queues."""

import threading
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

from kvtools.torture.client import Client
from kvtools.torture.node import TortureNode
from kvtools.torture.report import brief
from kvtools.torture.workloads.base import Workload

QUEUES = [f"queue:{number}" for number in range(3)]
# The time that a node gets to notice a closed connection, and to put back a job that it has popped.
NOTICE_SECONDS = 1.5
PUT_BACK_SECONDS = 6


class QueueWorkload(Workload):
    """Unique jobs, pushed, moved and popped under request ids, are delivered exactly once."""

    name = "queues"
    thread_count = 2

    def prepare(self, client: Client) -> None:
        self._pushed: list[str] = []
        self._delivered: list[str] = []
        self._unclaimed = {queue: threading.Semaphore(0) for queue in QUEUES}

    def step(self, client: Client, index: int) -> None:
        queue = client.rng.choice(QUEUES)
        # A pop that finds nothing is not remembered, so a delayed attempt could take a later job. Therefore a
        # consumer first claims one of the acknowledged jobs.
        if client.rng.random() < 0.55 and self._unclaimed[queue].acquire(blocking=False):
            if client.rng.random() < 0.25:
                self._move(client, queue)
            else:
                self._pop(client, queue)
        else:
            job = client.unique()
            client.write_once(["LPUSH", queue, job])
            self._pushed.append(job)
            self._unclaimed[queue].release()

    def _move(self, client: Client, queue: str) -> None:
        target = client.rng.choice([other for other in QUEUES if other != queue])
        blocking = client.rng.random() < 0.5
        if client.write_once(["BRPOPLPUSH", queue, target, 2] if blocking else ["RPOPLPUSH", queue, target]) is None:
            self.violation(f"{client.node.name} moved nothing from {queue} although it holds an acknowledged job")
        else:
            self._unclaimed[target].release()

    def _pop(self, client: Client, queue: str) -> None:
        blocking = client.rng.random() < 0.5
        reply = client.write_once(["BRPOP", queue, 2] if blocking else ["RPOP", queue])
        if reply is None:
            self.violation(f"{client.node.name} found {queue} empty although it holds an acknowledged job")
        else:
            self._delivered.append(reply[1] if blocking else reply)

    def check(self, client: Client) -> None:
        remaining = [job for queue in QUEUES for job in client.retry(["LRANGE", queue, 0, -1])]
        pushed, found = Counter(self._pushed), Counter(self._delivered + remaining)
        if lost := pushed - found:
            self.violation(f"{len(lost)} jobs were lost: {brief(list(lost))}")
        if surplus := found - pushed:
            self.violation(f"{len(surplus)} jobs were duplicated: {brief(list(surplus))}")


@dataclass(frozen=True)
class AbandonedQueue:
    key: str
    consumer_node: TortureNode
    connected: float
    pushed: float
    time_of_day: str


class AbandonedWorkload(Workload):
    """A job that is pushed after its blocked consumer has disconnected stays in the queue."""

    name = "abandoned"
    # The threads mostly sleep. Many are needed for some consumers to arrive at the start of a failover.
    thread_count = 40
    pause = (0.01, 0.5)

    def prepare(self, client: Client) -> None:
        self._queues: list[AbandonedQueue] = []

    def step(self, client: Client, index: int) -> None:
        key, node, connected = client.unique(), client.any_node(), time.monotonic()
        patience = client.rng.uniform(0, client.rng.choice([0.05, 0.05, 2]))
        with suppress(OSError), node.connect() as consumer:
            consumer.send(["BRPOP", key, 0])
            self.report.sleep(patience)
        self.report.sleep(NOTICE_SECONDS)
        client.write_once(["LPUSH", key, "job"])
        self._queues.append(AbandonedQueue(key, node, connected, time.monotonic(), time.strftime("%T", time.gmtime())))

    def check(self, client: Client) -> None:
        for queue in self._queues:
            node = queue.consumer_node
            jobs = client.retry(["LRANGE", queue.key, 0, -1])
            # As in Redis, a popped job is lost if the consumer's own node fails.
            excused = node.had_outage(queue.connected, queue.pushed + PUT_BACK_SECONDS)
            if jobs != ["job"] and (jobs or not excused):
                self.violation(
                    f"{queue.key} holds {jobs} instead of the job pushed at {queue.time_of_day}, "
                    f"after its consumer had disconnected from {node.name}"
                )

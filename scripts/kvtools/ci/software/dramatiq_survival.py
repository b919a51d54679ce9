"""Runs Dramatiq while nodes join or are killed. Arguments: DATABASE PORT"""

import sys

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from kvtools.ci.software.survival import run_until_input_ends

DATABASE, PORT = sys.argv[1:]

done: list[int] = []


def add(number: int) -> None:
    done.append(number)


def main() -> None:
    broker = RedisBroker(url=f"redis://127.0.0.1:{PORT}/{DATABASE}")
    actor = dramatiq.actor(add, broker=broker)
    worker = dramatiq.Worker(broker, worker_threads=4, worker_timeout=100)
    worker.start()
    try:
        # The hash holds every job until it is acknowledged.
        run_until_input_ends("Dramatiq", actor.send, done.copy, lambda: broker.client.hlen("dramatiq:default.msgs"))
    finally:
        worker.stop()


if __name__ == "__main__":
    main()

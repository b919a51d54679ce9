"""Tests that redis-py's Lock is exclusive across nodes. Arguments: PORT…"""

import sys
import threading

import redis
from redis.exceptions import LockError, LockNotOwnedError
from redis.lock import Lock

THREADS, ROUNDS = 4, 15


def fails(error: type[Exception], lock: Lock) -> bool:
    """Returns whether releasing the lock raises `error`."""
    try:
        lock.release()
    except error:
        return True
    return False


def excludes(here: redis.Redis, there: redis.Redis) -> None:
    mine, rival = here.lock("lock", timeout=30), there.lock("lock", timeout=30)
    assert mine.acquire() and mine.owned() and rival.locked()
    assert not rival.acquire(blocking=False) and fails(LockError, rival)
    assert mine.extend(30) and 30_000 < here.pttl("lock") <= 60_000
    assert mine.reacquire() and here.pttl("lock") <= 30_000
    mine.release()
    assert rival.acquire(blocking=False) and not mine.owned()
    rival.release()


def expires(here: redis.Redis, there: redis.Redis) -> None:
    lost, rival = here.lock("short", timeout=0.2), there.lock("short", timeout=30, sleep=0.02)
    assert lost.acquire() and rival.acquire(blocking_timeout=10)
    assert fails(LockNotOwnedError, lost) and rival.owned()
    rival.release()


def serialises(clients: list[redis.Redis]) -> None:
    """Threads increment a counter with GET and SET, which would lose updates without the lock."""

    def count(client: redis.Redis) -> None:
        for _ in range(ROUNDS):
            with client.lock("counter lock", timeout=30, sleep=0.002):
                client.set("counter", int(str(client.get("counter") or 0)) + 1)

    threads = [threading.Thread(target=count, args=(clients[number % len(clients)],)) for number in range(THREADS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert clients[0].get("counter") == str(THREADS * ROUNDS)


def main() -> None:
    clients = [redis.Redis(port=int(port), decode_responses=True) for port in sys.argv[1:]]
    excludes(clients[0], clients[-1])
    expires(clients[0], clients[-1])
    serialises(clients)


if __name__ == "__main__":
    main()

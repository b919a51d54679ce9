"""Appends 0, 1, 2… to a list with redis-py until it is killed.

Usage: python writer.py NAME SERVICE SENTINEL_PORT…
       python writer.py NAME --direct PORT
"""

import itertools
import sys
import time
from collections.abc import Callable

from redis import Redis, Sentinel
from redis.backoff import NoBackoff
from redis.retry import Retry

EVERY_SECONDS = 0.005


def key_of(name: str) -> str:
    # The hash tag selects slot 0, which the primary leads even if there are several replica groups.
    return "{06S}" + name


def write_forever(write: Callable[[int], object]) -> None:
    """Prints `ok N` or `error N MESSAGE` for each number."""
    for number in itertools.count():
        try:
            write(number)
            print(f"ok {number}", flush=True)
        except Exception as error:
            print(f"error {number} {type(error).__name__}: {' '.join(str(error).split())}", flush=True)
        time.sleep(EVERY_SECONDS)


def main() -> None:
    name, service, *ports = sys.argv[1:]
    if service == "--direct":
        store = Redis("127.0.0.1", int(ports[0]), socket_timeout=15, retry=Retry(NoBackoff(), 0), client_name=name)
    else:
        sentinel = Sentinel([("127.0.0.1", int(port)) for port in ports], sentinel_kwargs={"socket_timeout": 1})
        store = sentinel.master_for(service, socket_timeout=10, client_name=name)
    write_forever(lambda number: store.rpush(key_of(name), number))


if __name__ == "__main__":
    main()

"""Appends 0, 1, 2… to a list with redis-py until it is killed. With `replica`, it reads a key from a replica instead.

Arguments: NAME primary|replica SENTINEL_ADDRESS…
       or: NAME direct ADDRESS
"""

import itertools
import sys
import time
from collections.abc import Callable

from redis import Redis, Sentinel
from redis.backoff import NoBackoff
from redis.retry import Retry

EVERY_SECONDS = 0.005
# By default, redis-py 6 to 8.1 tries a failed sentinel several times before it asks the next one.
SENTINEL_OPTIONS = {"socket_timeout": 1, "retry": Retry(NoBackoff(), 0)}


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


def parse_addresses(addresses: list[str]) -> list[tuple[str, int]]:
    return [(host, int(port)) for host, port in (address.split(":") for address in addresses)]


def main() -> None:
    name, role, *words = sys.argv[1:]
    addresses = parse_addresses(words)
    if role == "direct":
        store = Redis(*addresses[0], socket_timeout=15, retry=Retry(NoBackoff(), 0), client_name=name)
    else:
        sentinel = Sentinel(addresses, sentinel_kwargs=SENTINEL_OPTIONS)
        find = sentinel.slave_for if role == "replica" else sentinel.master_for
        store = find("mymaster", socket_timeout=10, client_name=name)

    def read(_: int) -> None:
        assert store.get("greeting") == b"hello", "wrong value"

    write_forever(read if role == "replica" else lambda number: store.rpush(key_of(name), number))


if __name__ == "__main__":
    main()

"""Sends pipelines of 500 MB that mix SETs and GETs: every tenth value is read back in the same pipeline.

Each client writes its whole pipeline before it reads a reply. The clients are redis-py, valkey-glide (whose
Rust core derives from redis-rs), and a plain socket.

Arguments: PORT
"""

import sys
import time
from collections.abc import Callable, Iterator

import redis
from glide_sync import Batch, GlideClient, GlideClientConfiguration, NodeAddress

from kvtools.harness.resp import Connection

PORT = int(sys.argv[1])
BYTES = 500_000_000
VALUE_BYTES = 100_000
READ_EVERY = 10
COUNT = BYTES // VALUE_BYTES * READ_EVERY // (READ_EVERY + 1)
WITHIN_SECONDS = 120


def value(number: int) -> bytes:
    return (b"%09d," % number) * (VALUE_BYTES // 10)


def steps() -> Iterator[tuple[int, bool]]:
    """Yields the number of each value, and whether it is read back."""
    return ((number, number % READ_EVERY == 0) for number in range(COUNT))


def by_redis_py() -> None:
    with redis.Redis(port=PORT, socket_timeout=WITHIN_SECONDS) as client, client.pipeline(transaction=False) as pipe:
        for number, is_read in steps():
            pipe.set(f"p:{number}", value(number))
            if is_read:
                pipe.get(f"p:{number}")
        replies = iter(pipe.execute())
    for number, is_read in steps():
        assert next(replies) is True
        assert not is_read or next(replies) == value(number), number


def by_glide() -> None:
    settings = GlideClientConfiguration([NodeAddress("127.0.0.1", PORT)], request_timeout=WITHIN_SECONDS * 1000)
    client, batch = GlideClient.create(settings), Batch(is_atomic=False)
    for number, is_read in steps():
        batch.set(f"g:{number}", value(number))
        if is_read:
            batch.get(f"g:{number}")
    replies = iter(client.exec(batch, raise_on_error=True) or [])
    client.close()
    for number, is_read in steps():
        assert next(replies) == "OK"
        assert not is_read or next(replies) == value(number), number


def by_a_socket() -> None:
    with Connection("127.0.0.1", PORT, WITHIN_SECONDS, binary=True) as client:
        for number, is_read in steps():
            client.send(["SET", f"q:{number}", value(number)])
            if is_read:
                client.send(["GET", f"q:{number}"])
        for number, is_read in steps():
            assert client.input.readline() == b"+OK\r\n"
            assert not is_read or client.read() == value(number), number


def main() -> None:
    clients: list[Callable[[], None]] = [by_redis_py, by_glide, by_a_socket]
    for client in clients:
        begun = time.monotonic()
        client()
        print(f"{client.__name__}: {time.monotonic() - begun:.1f} s", flush=True)


if __name__ == "__main__":
    main()

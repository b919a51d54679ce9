"""Client behaviours that strain a node's memory.

Each load asserts that its clients were served or got an error that explains why not. The docstring of a load
is its label in the report.
"""

import contextlib
import json
import resource
import socket
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import BinaryIO

from kvtools.harness.cluster_net import until

MB = 1_000_000
TIMEOUT_SECONDS = 60
# How long clients leave their replies unread.
UNREAD_SECONDS = 3
LARGE_VALUES = 500
SMALL_VALUES = 300_000
LISTED_KEYS = 10_000_000


@dataclass(frozen=True)
class Ports:
    """The client ports of a node."""

    resp: int
    http: int


Load = Callable[[Ports], None]


def command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def large(number: int) -> bytes:
    return b"large:%d" % (number % LARGE_VALUES)


@contextlib.contextmanager
def connected(port: int) -> Iterator[tuple[socket.socket, BinaryIO]]:
    """Yields a connection and a reader for its replies."""
    with socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_SECONDS) as client, client.makefile("rb") as replies:
        yield client, replies


def line_of(replies: BinaryIO) -> bytes:
    return replies.readline().rstrip(b"\r\n")


def expect(replies: BinaryIO, *lines: bytes) -> None:
    for line in lines:
        found = line_of(replies)
        assert found == line, f"expected {line!r}, got {found[:200]!r}"


def bulks(replies: BinaryIO, count: int) -> int:
    """Reads `count` bulk strings, and returns their total length."""
    total = 0
    for _ in range(count):
        length = int(line_of(replies)[1:])
        assert len(replies.read(length + 2)) == length + 2, "the connection was closed within a value"
        total += length
    return total


def ping(ports: Ports) -> None:
    """Asserts that the node serves another client."""
    with connected(ports.resp) as (client, replies):
        client.sendall(command(b"PING"))
        expect(replies, b"+PONG")


def wait_disconnected(ports: Ports) -> None:
    """Waits until the node has ended the connections of clients that left, whose commands may still be running."""
    with connected(ports.resp) as (client, replies):

        def is_only_client() -> bool:
            client.sendall(command(b"CLIENT", b"LIST"))
            return len(replies.read(int(line_of(replies)[1:]) + 2).strip().splitlines()) == 1

        until("the node has ended the closed connections", TIMEOUT_SECONDS, is_only_client)


def leave_unread(ports: Ports, port: int, clients: int, request: Callable[[int], bytes]) -> None:
    """Sends requests and leaves the replies unread for a while. Other clients must still be served."""
    with contextlib.ExitStack() as stack:
        for number in range(clients):
            client, _ = stack.enter_context(connected(port))
            client.sendall(request(number))
        end = time.monotonic() + UNREAD_SECONDS
        while time.monotonic() < end:
            ping(ports)
            time.sleep(0.1)
    wait_disconnected(ports)


def http_request(ports: Ports, head: str, body: bytes) -> tuple[int, bytes]:
    """Sends a complete HTTP request, and only then reads the response."""
    with connected(ports.http) as (client, answer):
        lines = ["Host: localhost", "Connection: close", "Content-Type: application/json", f"Content-Length: {len(body)}"]
        client.sendall("\r\n".join([f"{head} HTTP/1.1", *lines, "", ""]).encode() + body)
        status = int(line_of(answer).split()[1])
        return status, answer.read()


def fill(ports: Ports) -> None:
    """Writes the large values that the loads read."""
    with connected(ports.resp) as (client, replies):
        for number in range(LARGE_VALUES):
            client.sendall(command(b"SET", large(number), b"x" * MB))
            expect(replies, b"+OK")


def fill_small(ports: Ports) -> None:
    with connected(ports.resp) as (client, replies):
        for start in range(0, SMALL_VALUES, 1000):
            sets = (command(b"SET", b"small:%d" % number, b"x" * 100) for number in range(start, start + 1000))
            client.sendall(b"".join(sets))
            expect(replies, *[b"+OK"] * 1000)


def fill_list(ports: Ports) -> None:
    """Writes ten million keys of eight digits to a separate database."""
    with connected(ports.resp) as (client, replies):
        client.sendall(command(b"SELECT", b"9"))
        expect(replies, b"+OK")
        for start in range(0, LISTED_KEYS, 10_000):
            pairs = b"".join([b"$8\r\n%08d\r\n$1\r\nx\r\n" % key for key in range(start, start + 10_000)])
            client.sendall(b"*20001\r\n$4\r\nMSET\r\n" + pairs)
            expect(replies, b"+OK")


def unread_values(ports: Ports) -> None:
    """40 clients each leave 200 values of 1 MB unread"""

    def request(client: int) -> bytes:
        return b"".join(command(b"GET", large(client * 200 + number)) for number in range(200))

    leave_unread(ports, ports.resp, 40, request)


def unread_lists(ports: Ports) -> None:
    """10 clients each leave an MGET of 30 values of 1 MB unread"""
    leave_unread(ports, ports.resp, 10, lambda client: command(b"MGET", *(large(client * 30 + number) for number in range(30))))


def unread_json(ports: Ports) -> None:
    """40 clients each leave 20 JSON responses of 1 MB unread"""

    def request(client: int) -> bytes:
        keys = (large(client * 20 + number).decode() for number in range(20))
        return b"".join(f"GET /get?key={key} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode() for key in keys)

    leave_unread(ports, ports.http, 40, request)


def pipeline(ports: Ports) -> None:
    """20 GETs and SETs of 1 MB alternate, all sent before a reply is read"""
    with connected(ports.resp) as (client, replies):
        client.sendall((command(b"GET", large(0)) + command(b"SET", b"other", b"x" * MB)) * 20)
        for _ in range(20):
            assert bulks(replies, 1) == MB
            expect(replies, b"+OK")


def small_pipeline(ports: Ports) -> None:
    """150,000 GETs, all sent before a reply is read"""
    with connected(ports.resp) as (client, replies):
        client.sendall(b"".join(command(b"GET", b"small:%d" % number) for number in range(150_000)))
        assert bulks(replies, 150_000) == 150_000 * 100


def many_values(ports: Ports) -> None:
    """MGET of 300,000 keys"""
    values_of(ports, SMALL_VALUES)


def some_values(ports: Ports) -> None:
    """MGET of 100,000 keys"""
    values_of(ports, SMALL_VALUES // 3)


def values_of(ports: Ports, keys: int) -> None:
    with connected(ports.resp) as (client, replies):
        client.sendall(command(b"MGET", *(b"small:%d" % number for number in range(keys))))
        expect(replies, b"*%d" % keys)
        assert bulks(replies, keys) == keys * 100


def all_keys(ports: Ports) -> None:
    """KEYS * of 10,000,000 keys"""
    with connected(ports.resp) as (client, replies):
        client.sendall(command(b"SELECT", b"9") + command(b"KEYS", b"*"))
        expect(replies, b"+OK", b"*%d" % LISTED_KEYS)
        left, piece = LISTED_KEYS * len(b"$8\r\n00000000\r\n"), memoryview(bytearray(1 << 20))
        while left > 0:
            read = replies.readinto(piece[: min(left, len(piece))])  # type: ignore[attr-defined]
            assert read, "the connection was closed within the list"
            left -= read


def long_value(ports: Ports) -> None:
    """SET of 400 MiB is refused, and the client receives the reason"""
    with connected(ports.resp) as (client, replies):
        client.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % (400 << 20))
        piece = bytes(1 << 20)
        for _ in range(400):
            client.sendall(piece)
        refused = line_of(replies)
        assert refused.startswith(b"-ERR ") and b"over the limit" in refused, refused


def batch_of(ports: Ports, values: int) -> tuple[int, bytes]:
    operations = [{"op": "get", "key": large(number).decode()} for number in range(values)]
    return http_request(ports, "POST /v1/ns/0/batch", json.dumps({"operations": operations}).encode())


def long_batch(ports: Ports) -> None:
    """a batch of 500 gets of 1 MB is refused"""
    status, answer = batch_of(ports, 500)
    assert status == 413 and b"over the limit" in answer, (status, answer[:200])


def batch(ports: Ports) -> None:
    """a batch of 60 gets of 1 MB succeeds"""
    status, answer = batch_of(ports, 60)
    assert status == 200 and len(answer) > 60 * MB, (status, answer[:200])


def nested(ports: Ports) -> None:
    """60 MiB and 24 MiB of [[],[],… are refused"""
    for pairs, path in ((20 << 20, "/set"), (8 << 20, "/set"), (8 << 20, "/v1/ns/0/batch")):
        status, answer = http_request(ports, f"POST {path}", b"[" + b"[]," * pairs + b"[]]")
        assert status in (400, 413), (status, answer[:200])


def stalled_uploads(ports: Ports) -> None:
    """30 uploads of 30 MiB stall before they are complete"""
    head = f"PUT /v0/entity?id=stalled HTTP/1.1\r\nHost: localhost\r\nContent-Length: {30 << 20}\r\n\r\n"
    with contextlib.ExitStack() as stack:
        for _ in range(30):
            client, _ = stack.enter_context(connected(ports.http))
            client.settimeout(0.2)
            # The server may stop reading when it has no memory for the upload.
            with contextlib.suppress(OSError):
                client.sendall(head.encode() + bytes(29 << 20))
        ping(ports)


def idle_connections(ports: Ports) -> None:
    """9,000 connections stay open after one command"""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with contextlib.ExitStack() as stack:
        for _ in range(9_000):
            client, replies = stack.enter_context(connected(ports.resp))
            client.sendall(command(b"EXISTS", b"absent"))
            expect(replies, b":0")


# The order matters: some loads read what earlier ones have written.
ON_ONE: list[Load] = [
    unread_values,
    unread_json,
    unread_lists,
    pipeline,
    small_pipeline,
    many_values,
    all_keys,
    long_value,
    long_batch,
    batch,
    nested,
    idle_connections,
    stalled_uploads,
]
# The loads go to a follower, which forwards them. The lists come first, while that node has no estimate of the
# value sizes.
ON_THREE: list[Load] = [unread_lists, unread_values, pipeline, small_pipeline, some_values, idle_connections, stalled_uploads]

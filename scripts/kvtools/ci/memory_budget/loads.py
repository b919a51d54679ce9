"""Client behaviours that strain a node's memory.

Each load asserts that its clients were served or got an error that explains why not. The docstring of a load
is its label in the report.
"""

import contextlib
import json
import resource
import time
from collections.abc import Callable

from kvtools.harness.node import Node
from kvtools.harness.resp import Connection, encode
from kvtools.harness.wait import until
from kvtools.harness.web import Request

MB = 1_000_000
TIMEOUT_SECONDS = 60
# How long clients leave their replies unread.
UNREAD_SECONDS = 3
LARGE_VALUES = 500
SMALL_VALUES = 300_000
LISTED_KEYS = 10_000_000


Load = Callable[[Node], None]


def large(number: int) -> bytes:
    return b"large:%d" % (number % LARGE_VALUES)


def expect(client: Connection, *lines: bytes) -> None:
    for line in lines:
        found = client.input.readline().rstrip(b"\r\n")
        assert found == line, f"expected {line!r}, got {found[:200]!r}"


def bulks(client: Connection, count: int) -> int:
    """Reads `count` bulk strings, and returns their total length."""
    return sum(len(client.read()) for _ in range(count))


def ping(node: Node) -> None:
    """Asserts that the node serves another client."""
    assert node.attempt("PING", timeout=TIMEOUT_SECONDS) == "PONG"


def wait_disconnected(node: Node) -> None:
    """Waits until the node has ended the connections of clients that left, whose commands may still be running."""
    with node.connect(TIMEOUT_SECONDS) as client:
        until("the node has ended the closed connections", TIMEOUT_SECONDS, lambda: len(client.call("CLIENT", "LIST").strip().splitlines()) == 1)


def leave_unread(node: Node, port: int, clients: int, request: Callable[[int], bytes]) -> None:
    """Sends requests and leaves the replies unread for a while. Other clients must still be served."""
    with contextlib.ExitStack() as stack:
        for number in range(clients):
            client = stack.enter_context(Connection(node.host, port, TIMEOUT_SECONDS))
            client.socket.sendall(request(number))
        end = time.monotonic() + UNREAD_SECONDS
        while time.monotonic() < end:
            ping(node)
            time.sleep(0.1)
    wait_disconnected(node)


def post(node: Node, path: str, body: bytes) -> tuple[int, str]:
    headers = {"Connection": "close", "Content-Type": "application/json"}
    return Request(node.http, "POST", path, body, headers).attempt(TIMEOUT_SECONDS)


def fill(node: Node) -> None:
    """500 values of 1 MB are written"""
    with node.connect(TIMEOUT_SECONDS) as client:
        for number in range(LARGE_VALUES):
            assert client.call(b"SET", large(number), b"x" * MB) == "OK"


def fill_small(node: Node) -> None:
    """300,000 small values are written"""
    with node.connect(TIMEOUT_SECONDS) as client:
        for start in range(0, SMALL_VALUES, 1000):
            client.send(*(["SET", f"small:{number}", "x" * 100] for number in range(start, start + 1000)))
            expect(client, *[b"+OK"] * 1000)


def fill_list(node: Node) -> None:
    """10,000,000 keys are written"""
    with node.connect(TIMEOUT_SECONDS) as client:
        assert client.call(b"SELECT", b"9") == "OK"
        for start in range(0, LISTED_KEYS, 10_000):
            # This is several times faster than `encode`.
            pairs = b"".join([b"$8\r\n%08d\r\n$1\r\nx\r\n" % key for key in range(start, start + 10_000)])
            client.socket.sendall(b"*20001\r\n$4\r\nMSET\r\n" + pairs)
            expect(client, b"+OK")


def unread_values(node: Node) -> None:
    """40 clients each leave 200 values of 1 MB unread"""

    def request(client: int) -> bytes:
        return encode(*([b"GET", large(client * 200 + number)] for number in range(200)))

    leave_unread(node, node.port, 40, request)


def unread_lists(node: Node) -> None:
    """10 clients each leave an MGET of 30 values of 1 MB unread"""
    leave_unread(node, node.port, 10, lambda client: encode([b"MGET", *(large(client * 30 + number) for number in range(30))]))


def unread_json(node: Node) -> None:
    """40 clients each leave 20 JSON responses of 1 MB unread"""

    def request(client: int) -> bytes:
        keys = (large(client * 20 + number).decode() for number in range(20))
        return b"".join(f"GET /get?key={key} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode() for key in keys)

    leave_unread(node, node.http_port, 40, request)


def pipeline(node: Node) -> None:
    """20 GETs and SETs of 1 MB alternate, all sent before a reply is read"""
    with node.connect(TIMEOUT_SECONDS) as client:
        client.send(*[[b"GET", large(0)], [b"SET", b"other", b"x" * MB]] * 20)
        for _ in range(20):
            assert bulks(client, 1) == MB
            expect(client, b"+OK")


def small_pipeline(node: Node) -> None:
    """150,000 GETs, all sent before a reply is read"""
    with node.connect(TIMEOUT_SECONDS) as client:
        client.socket.sendall(encode(*([b"GET", b"small:%d" % number] for number in range(150_000))))
        assert bulks(client, 150_000) == 150_000 * 100


def many_values(node: Node) -> None:
    """MGET of 300,000 keys"""
    values_of(node, SMALL_VALUES)


def some_values(node: Node) -> None:
    """MGET of 100,000 keys"""
    values_of(node, SMALL_VALUES // 3)


def values_of(node: Node, keys: int) -> None:
    with node.connect(TIMEOUT_SECONDS) as client:
        client.send([b"MGET", *(b"small:%d" % number for number in range(keys))])
        expect(client, b"*%d" % keys)
        assert bulks(client, keys) == keys * 100


def all_keys(node: Node) -> None:
    """KEYS * of 10,000,000 keys"""
    with node.connect(TIMEOUT_SECONDS) as client:
        client.send(["SELECT", 9], ["KEYS", "*"])
        expect(client, b"+OK", b"*%d" % LISTED_KEYS)
        left, piece = LISTED_KEYS * len(b"$8\r\n00000000\r\n"), memoryview(bytearray(1 << 20))
        while left > 0:
            read = client.input.readinto(piece[: min(left, len(piece))])
            assert read, "the connection was closed within the list"
            left -= read


def long_value(node: Node) -> None:
    """SET of 400 MiB is refused, and the client receives the reason"""
    with node.connect(TIMEOUT_SECONDS) as client:
        client.socket.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % (400 << 20))
        piece = bytes(1 << 20)
        for _ in range(400):
            client.socket.sendall(piece)
        refused = client.input.readline()
        assert refused.startswith(b"-ERR ") and b"over the limit" in refused, refused


def batch_of(node: Node, values: int) -> tuple[int, str]:
    operations = [{"op": "get", "key": large(number).decode()} for number in range(values)]
    return post(node, "/v1/ns/0/batch", json.dumps({"operations": operations}).encode())


def long_batch(node: Node) -> None:
    """a batch of 500 gets of 1 MB is refused"""
    status, answer = batch_of(node, 500)
    assert status == 413 and "over the limit" in answer, (status, answer[:200])


def batch(node: Node) -> None:
    """a batch of 60 gets of 1 MB succeeds"""
    status, answer = batch_of(node, 60)
    assert status == 200 and len(answer) > 60 * MB, (status, answer[:200])


def nested(node: Node) -> None:
    """60 MiB and 24 MiB of [[],[],… are refused"""
    for pairs, path in ((20 << 20, "/set"), (8 << 20, "/set"), (8 << 20, "/v1/ns/0/batch")):
        status, answer = post(node, path, b"[" + b"[]," * pairs + b"[]]")
        assert status in (400, 413), (status, answer[:200])


def stalled_uploads(node: Node) -> None:
    """30 uploads of 30 MiB stall before they are complete"""
    head = f"PUT /v0/entity?id=stalled HTTP/1.1\r\nHost: localhost\r\nContent-Length: {30 << 20}\r\n\r\n"
    with contextlib.ExitStack() as stack:
        for _ in range(30):
            client = stack.enter_context(Connection(node.host, node.http_port, TIMEOUT_SECONDS))
            client.socket.settimeout(0.2)
            # The server may stop reading when it has no memory for the upload.
            with contextlib.suppress(OSError):
                client.socket.sendall(head.encode() + bytes(29 << 20))
        ping(node)


def idle_connections(node: Node) -> None:
    """9,000 connections stay open after one command"""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with contextlib.ExitStack() as stack:
        for _ in range(9_000):
            client = stack.enter_context(node.connect(TIMEOUT_SECONDS))
            client.send([b"EXISTS", b"absent"])
            expect(client, b":0")


# The order matters: some loads read what earlier ones have written.
ON_ONE: list[Load] = [
    fill,
    fill_small,
    fill_list,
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
ON_THREE: list[Load] = [fill, fill_small, unread_lists, unread_values, pipeline, small_pipeline, some_values, idle_connections, stalled_uploads]

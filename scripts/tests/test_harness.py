"""A harness that swallowed failures would make every stage pass."""

import socket
from functools import partial

import pytest

from kvtools.harness.checks import Checks
from kvtools.harness.cluster import Cluster
from kvtools.harness.processes import run
from kvtools.harness.resp import Connection, Error, encode, errors_in
from kvtools.harness.wait import Stuck, until


def receiving(replies: bytes) -> Connection:
    """Returns a connection whose server has sent `replies` and disconnected."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = Connection(*listener.getsockname())
        with listener.accept()[0] as server:
            server.sendall(replies)
    return connection


def test_each_character_is_one_byte() -> None:
    assert encode(["\xff", b"\r\n", 12]) == b"*3\r\n$1\r\n\xff\r\n$2\r\n\r\n\r\n$2\r\n12\r\n"


def test_nested_errors_are_found() -> None:
    with receiving(b"*3\r\n$-1\r\n$2\r\n-\xff\r\n*1\r\n-ERR no\r\n") as connection:
        reply = connection.read()
    assert reply == [None, "-\xff", [Error("ERR no")]] and errors_in(reply) == [Error("ERR no")]


@pytest.mark.parametrize("reply", [b"", b"+OK", b"$5\r\nab", b"*2\r\n:1\r\n"])
def test_a_truncated_reply_is_a_broken_connection(reply: bytes) -> None:
    with receiving(reply) as connection, pytest.raises(ConnectionError):
        connection.read()


def test_a_wait_explains_its_failure() -> None:
    with pytest.raises(Stuck, match="the goal: not within 0 s: the reason"):
        until("the goal", 0, lambda: False, explain=lambda: "the reason")


def test_a_node_that_exits_does_not_count_as_started() -> None:
    with Cluster("false") as cluster, pytest.raises(AssertionError, match="n1 exited"):
        cluster.start(1)
    assert not cluster.directory.exists()


@pytest.mark.parametrize(("programs", "status"), [(["true"], 0), (["false", "true"], 1), ([], 1)])
def test_the_exit_status_of_checks(programs: list[str], status: int) -> None:
    checks = Checks()
    for program in programs:
        checks.run(program, partial(run, program))
    with pytest.raises(SystemExit) as ended:
        checks.finish()
    assert ended.value.code == status

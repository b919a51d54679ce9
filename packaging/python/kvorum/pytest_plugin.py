"""The fixture that pytest finds when this package is installed."""

from collections.abc import Iterator

import pytest

from kvorum import Server, temporary_server


@pytest.fixture
def kvorum_server() -> Iterator[Server]:
    """An empty Kvorum node for one test. Connect any Redis client to its `url`, or its `host` and `port`."""
    with temporary_server() as server:
        yield server

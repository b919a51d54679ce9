"""Runs the scenarios in a directory with pytest. Arguments: DIRECTORY [--list | --quick | NAME…]

The name of the test `test_round_trip[3]` is `round_trip_3`. If a test fails, the logs of its fixture `cluster` are
printed, and its data is kept.
"""

import signal
import sys
from collections.abc import Generator

import pytest

from kvtools.harness.cluster import Cluster


def name_of(item: pytest.Item) -> str:
    return item.name.removeprefix("test_").replace("[", "_").removesuffix("]")


class Listing:
    def pytest_itemcollected(self, item: pytest.Function) -> None:
        print(f"{name_of(item)}:", *(item.function.__doc__ or "").split())


class Scenarios:
    def __init__(self, names: list[str]) -> None:
        self._names = names

    def pytest_collection_modifyitems(self, items: list[pytest.Function]) -> None:
        by_name = {name_of(item): item for item in items}
        if set(self._names) - by_name.keys():
            raise pytest.UsageError(f"the scenarios are: {' '.join(by_name)}")
        items[:] = [by_name[name] for name in dict.fromkeys(self._names or by_name)]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item: pytest.Function) -> Generator[None]:
        print(f"\n{name_of(item)}", flush=True)
        try:
            return (yield)
        except Exception:
            if isinstance(cluster := item.funcargs.get("cluster"), Cluster):
                cluster.keeps_directory = True
                print(f"{cluster.logs()}\nlogs and data are kept in {cluster.directory}")
            raise


if __name__ == "__main__":
    # After an interrupt, pytest still ends the fixtures, and with them the child processes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory, *names = sys.argv[1:]
    if names == ["--list"]:
        sys.exit(pytest.main([directory, "--collect-only", "--capture=no", "-o", "addopts=", "-p", "no:terminal", "-p", "no:cacheprovider"], [Listing()]))

    options = ["--quiet", "--capture=no", "--durations=0", "--durations-min=1"]
    if names == ["--quick"]:
        options += ["-m", "not slow"]
        names = []
    sys.exit(pytest.main([directory, *options], [Scenarios(names)]) != 0)

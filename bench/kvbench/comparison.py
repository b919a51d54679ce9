"""Starts Kvorum and other servers with comparable durability, and measures one command at a time."""

import itertools
import shutil
import sys
import time
from collections.abc import Iterable

from kvtools.harness.cluster import Cluster
from kvtools.harness.resp import Command, Connection, errors_in
from kvtools.harness.server import Server
from kvtools.harness.usage import cpu_us
from kvtools.loads.redis_benchmark import RedisBenchmark

# The number of commands that are sent before their replies are read.
PIPELINE = 500


def installed_servers() -> list[str]:
    """Returns the servers to compare: Kvorum, Redis, and kvrocks if it is on the PATH."""
    for tool in ("redis-server", "redis-benchmark"):
        if not shutil.which(tool):
            sys.exit(f"{tool} is missing: apt-get install redis-server redis-tools")
    return ["kvorum", "redis", *filter(shutil.which, ["kvrocks"])]


def start_server(cluster: Cluster, name: str, *flags: str) -> Server:
    """Starts `kvorum`, `redis`, `valkey` or `kvrocks`."""
    if name == "kvorum":
        node = cluster.add("--durability", "written", *flags, standalone=True)
        node.name = name
        return node.start()
    if name == "kvrocks":
        # By default, the log is written for each command, and the operating system syncs it.
        return cluster.start_peer(name, *flags, name=name)
    return cluster.start_peer(f"{name}-server", "--appendonly", "yes", "--appendfsync", "everysec", *flags, name=name)


def fill(server: Server, commands: Iterable[Command], depth: int = PIPELINE) -> None:
    remaining = iter(commands)
    with server.connect(timeout=600) as connection:
        while pipeline := list(itertools.islice(remaining, depth)):
            if errors := errors_in(connection.pipeline(*pipeline)):
                sys.exit(f"{server.name} refuses data: {errors[0].text}")


def milliseconds(connection: Connection, command: Command) -> float:
    start = time.perf_counter()
    connection.call(*command)
    return (time.perf_counter() - start) * 1e3


def rate_and_cost(server: Server, command: str, depth: int, count: int, keys: int) -> tuple[float, float]:
    """Returns the operations per second and the CPU µs per operation, with 50 clients."""
    before = cpu_us(server)
    rate, _ = RedisBenchmark(server, command.split(), 50, depth, count, keys).result()
    return rate, (cpu_us(server) - before) / count

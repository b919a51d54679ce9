"""Compares the CPU time of every family of commands with that of Redis, by the size and the age of the data.

    scripts/bench/with-peers scripts/bench/patterns [--sizes 10,1000,100000] [--only REGEX] [--seconds 0.1] [FAMILY…]

Through aged data, --passed elements have passed before those that it has now. Each figure is the CPU time of one node
divided by that of Redis, which both write a log and sync it every second. One client sends pipelines of up to
--pipeline uses of a pattern. An error reply ends the run.
"""

import re
import sys
import time
from random import Random
from statistics import median

from kvbench.comparison import fill, start_server
from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster
from kvtools.harness.options import Options, argument_parser, one_of
from kvtools.harness.resp import Connection, encode
from kvtools.harness.server import Server
from kvtools.harness.usage import cpu_us, settle
from kvtools.loads.patterns import FAMILIES, Data, Family, Pattern

SERVERS = ["redis", "kvorum", "history"]
# The time that one pipeline should take at most, in seconds.
PIPELINE_SECONDS = 0.01
# A node keeps what was deleted for up to two seconds, and looks for garbage once a second.
GRACE_SECONDS = 4


def send(connection: Connection, pattern: Pattern, data: Data, uses: int) -> None:
    commands = [command for _ in range(uses) for command in pattern(data)]
    if error := re.search(rb"(?:\A|\n)-[A-Z].*", connection.exchange(encode(*commands))):
        sys.exit(f"{commands[0][0]!r} failed: {error[0].decode().strip()}")


def pipeline_depth(server: Server, pattern: Pattern, data: Data, options: Options) -> int:
    """Returns the number of uses that fit in `PIPELINE_SECONDS`. The first use is not timed, because it may fill a cache."""
    with server.connect(timeout=600) as connection:
        send(connection, pattern, data, 1)

        began = time.monotonic()
        send(connection, pattern, data, 1)
        return max(1, min(options.pipeline, int(PIPELINE_SECONDS / (time.monotonic() - began))))


def cost_us(server: Server, pattern: Pattern, data: Data, depth: int, options: Options) -> float:
    """Returns the CPU time of one use."""
    with server.connect(timeout=600) as connection:
        connection.call("PING")

        uses = 0
        before = cpu_us(server)
        deadline = time.monotonic() + options.seconds
        while time.monotonic() < deadline:
            send(connection, pattern, data, depth)
            uses += depth
        return (cpu_us(server) - before) / uses


def compare(sides: list[tuple[Server, Data]], pattern: Pattern, options: Options) -> list[float]:
    """Returns the CPU time of one use on each server. All get the same depth, because a round trip costs more than most commands."""
    depth = min(pipeline_depth(server, pattern, data, options) for server, data in sides)
    return [cost_us(server, pattern, data, depth, options) for server, data in sides]


def start(cluster: Cluster, name: str) -> Server:
    if name == "redis":
        return start_server(cluster, "redis", "--auto-aof-rewrite-percentage", "0")

    node = start_server(cluster, "kvorum", "--memory", "auto")
    if name == "history":
        node.call("NAMESPACE", "SET", 0, "history", "24h")
    return node


def measure(family: Family, names: list[str], size: int, passed: int, options: Options) -> dict[str, list[float]]:
    """Returns the CPU time of each pattern on each of `SERVERS`."""
    with Cluster() as cluster:
        servers = [start(cluster, name) for name in SERVERS]
        for server in servers:
            fill(server, family.make(size, passed))
        time.sleep(GRACE_SECONDS if passed else 0)
        settle(servers, interval=0.1)

        sides = [(server, Data(size, passed, Random(1))) for server in servers]
        return {name: compare(sides, family.patterns[name], options) for name in names}


def main() -> None:
    parser = argument_parser(__doc__, sizes="10,1000,100000", only="", seconds=0.1, passed=200_000, pipeline=16)
    parser.add_argument("families", nargs="*", type=one_of(FAMILIES), default=list(FAMILIES), metavar="FAMILY", help=", ".join(FAMILIES))
    options = parser.parse_args()

    ratios = []
    heading("pattern", "elements", "Redis, µs", "young", "young, history", "aged", "aged, history")
    for family in map(FAMILIES.__getitem__, options.families):
        names = [name for name in family.patterns if re.search(options.only, name)]
        for size in map(int, options.sizes.split(",") if names else []):
            ages = [measure(family, names, size, passed, options) for passed in (0, options.passed)]
            for name in names:
                found = [ours / costs[name][0] for costs in ages for ours in costs[name][1:]]
                ratios += found
                row(name, f"{size:,}", f"{ages[0][name][0]:,.1f}", *(f"{ratio:.1f}" for ratio in found))

    above = [sum(ratio > limit for ratio in ratios) for limit in (5, 50)]
    print(f"\nOf {len(ratios)} ratios, the median is {median(ratios):.1f}; {above[0]} are above 5, and {above[1]} above 50.")


if __name__ == "__main__":
    main()

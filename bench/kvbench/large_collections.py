"""Measures commands on large collections beside Redis: their time, the wait of another client, and memory.

    scripts/bench/large-collections [--sizes 50000,500000] [--only REGEX] [--cluster]

Kvorum runs with 256 MiB of memory. With --cluster it is three nodes, and the clients use a follower.
"""
import re
from collections.abc import Sequence
from contextlib import closing

from kvbench.comparison import start_server
from kvbench.tables import heading
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.options import argument_parser
from kvtools.harness.server import Server
from kvtools.loads.large_collections import CASES, Case, Result, Sweep, name_of


def measure(servers: Sequence[Server], size: int, cases: list[Case]) -> list[Result]:
    with closing(Sweep(servers[-1], servers, size)) as sweep:
        return [sweep.run(case) for case in cases]


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--sizes", default="50000,500000", help="the numbers of elements, in multiples of 1,000")
    parser.add_argument("--only", default="", help="run only the commands that match this regular expression")
    parser.add_argument("--cluster", action="store_true")
    arguments = parser.parse_args()
    sizes = [int(size) for size in arguments.sizes.split(",")]
    cases = [case for case in CASES if re.search(arguments.only, name_of(case))]
    with Cluster() as cluster:
        nodes = leader_first(cluster.start(3)) if arguments.cluster else cluster.start(1, "--durability", "written")
        ours = [measure(nodes, size, cases) for size in sizes]
    with Cluster() as cluster:
        redis = start_server(cluster, "redis", "--auto-aof-rewrite-percentage", "0")
        theirs = measure([redis], sizes[-1], cases)
    heading("command", *(f"ms, N = {size:,}" for size in sizes), "Redis ms", "longest GET ms", "Redis longest GET ms", "peak MiB")
    for case, peer, *results in zip(cases, theirs, *ours, strict=True):
        figures = [*(result.ms for result in results), peer.ms, results[-1].stall_ms, peer.stall_ms, results[-1].peak_mib]
        errors = "".join(f" {result.error}" for result in results if result.error)
        print(f"| `{name_of(case)}` | " + " | ".join(f"{figure:,.0f}" for figure in figures) + f" |{errors}")


if __name__ == "__main__":
    main()

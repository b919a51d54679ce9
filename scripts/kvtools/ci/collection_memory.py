"""Checks that every command on collections of 500,000 elements succeeds on a node with 256 MiB of memory, and
keeps its resident memory within that setting plus 10 %. KVORUM names a program that is already built.
"""
from contextlib import closing

from kvtools.harness.checks import Checks
from kvtools.harness.cluster import Cluster
from kvtools.loads.large_collections import CASES, Sweep, name_of

ELEMENTS = 500_000
ALLOWED_MIB = 256 * 1.1


def main() -> None:
    checks = Checks()
    with Cluster() as cluster:
        nodes = cluster.start(1, "--durability", "written")
        with closing(Sweep(nodes[0], nodes, ELEMENTS)) as sweep:
            for case in CASES:
                result = sweep.run(case)
                problem = f"FAILED: {result.error}" if result.error else "OVER THE LIMIT" * (result.peak_mib > ALLOWED_MIB)
                checks.count(not problem)
                print(f"{name_of(case)}: {result.peak_mib:.0f} MiB {problem}".rstrip(), flush=True)
    checks.finish()


if __name__ == "__main__":
    main()

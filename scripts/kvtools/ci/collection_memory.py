"""Checks that every command on collections of 500,000 elements succeeds on a node with 256 MiB of memory, and
keeps its resident memory within that setting plus 10 %. KVORUM names a program that is already built.
"""
import sys
from contextlib import closing

from kvtools.harness.local_nodes import Machine
from kvtools.loads.large_collections import CASES, Sweep, name_of

ELEMENTS = 500_000
ALLOWED_MIB = 256 * 1.1


def main() -> None:
    failed = 0
    with Machine() as machine:
        node = machine.node("n1", "--durability", "written")
        node.start()
        with closing(Sweep(int(node.resp.rpartition(":")[2]), [node.process.pid], ELEMENTS)) as sweep:
            for case in CASES:
                result = sweep.run(case)
                problem = f"FAILED: {result.error}" if result.error else "OVER THE LIMIT" * (result.peak_mib > ALLOWED_MIB)
                failed += bool(problem)
                print(f"{name_of(case)}: {result.peak_mib:.0f} MiB {problem}".rstrip(), flush=True)
    print(f"checks: {len(CASES) - failed} passed, {failed} failed")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()

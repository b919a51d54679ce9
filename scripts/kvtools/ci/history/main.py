"""Runs the steps of scripts/ci/history for each seed and layout of nodes."""

import argparse
import itertools
import shutil
from collections.abc import Callable
from functools import partial

from kvtools.ci.history.commands import KEYS, TYPES
from kvtools.ci.history.rig import REPLY_SECONDS, Rig, call
from kvtools.harness.checks import Checks
from kvtools.harness.cluster import Cluster, start_together, wait_healthy
from kvtools.harness.cross_group import total
from kvtools.harness.groups import set_groups
from kvtools.harness.node import Node
from kvtools.harness.wait import until

Step = Callable[[Rig], None]


def writes(rig: Rig) -> None:
    """Changes nothing else, so that the history of ordinary writes is checked first."""


def expiry(rig: Rig) -> None:
    mark = rig.mark_before_expiry()
    rig.check_present("after expiry")
    rig.check_past(mark, by_time=True)
    rig.apply([[["DEL", *KEYS[::2]]]])
    rig.check_rewind(mark)


def flush(rig: Rig) -> None:
    rig.flush(rig.random.choice(["FLUSHDB", "FLUSHALL"]))
    rig.mark("empty after a flush")
    rig.write(20)
    rig.check_rewind(rig.marks[-2])


def compaction(rig: Rig) -> None:
    def compactions() -> list[float]:
        return [total(node.get("/metrics"), "kvorum_compactions_total") for node in rig.nodes]

    def has_compacted() -> bool:
        rig.apply([rig.writes.request() for _ in range(10)])
        # A checkpoint flushes the memtables of one node. The rig connects to the nodes in turn.
        for _ in rig.nodes:
            with rig.connect() as connection:
                call(connection, "SAVE")
        return all(now > earlier for now, earlier in zip(compactions(), before))

    before = compactions()
    until("every node has compacted", 120, has_compacted, every=0)


def restart(rig: Rig) -> None:
    for node in rig.nodes:
        node.kill()
    start_together(rig.nodes)


def split(rig: Rig) -> None:
    set_groups(rig.nodes, [0], 4)


def merge(rig: Rig) -> None:
    set_groups(rig.nodes, [0], 3)


def rebuilt_leader(rig: Rig) -> None:
    """Wipes a node, and makes it lead all groups after it has been rebuilt."""
    *others, wiped = rig.nodes
    wiped.kill()
    shutil.rmtree(wiped.data)
    wiped.start()
    until(f"{wiped.name} has its replicas", 120, lambda: accepts(wiped, "GET", "/readyz"))
    wait_healthy(rig.nodes)
    for node in others:
        until(f"{node.name} is drained", 120, lambda: accepts(wiped, "POST", f"/v1/cluster/nodes/{node.name}/drain"))
    until(f"{wiped.name} leads all groups", 120, lambda: wiped.leaders() == [wiped.name] * 3)


def accepts(node: Node, method: str, path: str) -> bool:
    return 200 <= node.request(method, path, timeout=30)[0] < 300


STEPS: dict[str, list[Step]] = {
    "one": [writes, expiry, flush, compaction, restart],
    "groups": [split, expiry, flush, compaction, restart, merge, rebuilt_leader],
}


def run_step(rig: Rig, step: Step, is_full: bool, is_last: bool) -> None:
    rig.write(600 if is_full else 100)
    rig.check_present(f"before {step.__name__}")
    latest = rig.mark(f"before {step.__name__}")
    rig.write(20)
    step(rig)
    for mark in rig.marks if is_full or is_last else [latest]:
        for by_time in [False, True] if is_full else [rig.random.random() < 0.5]:
            rig.check_past(mark, by_time)
    if is_full or is_last or step is writes:
        rig.check_export(rig.random.choice(rig.marks))
        rig.check_rewind(rig.random.choice(rig.marks), prefix=rig.random.choice(TYPES))
        rig.check_rewind(rig.marks[0] if is_last else rig.random.choice(rig.marks))


def run_layout(checks: Checks, layout: str, seed: int, options: argparse.Namespace) -> None:
    """The steps build on each other, so the first failure ends them."""
    with Cluster() as cluster, cluster.start_peer(options.redis, "--databases", "64").connect(REPLY_SECONDS) as redis:
        rig = Rig(cluster.start(3 if layout == "groups" else 1), redis, seed, options.mutation)
        with rig.connect() as connection:
            call(connection, "NAMESPACE", "SET", 0, "history", "1d")
        for step in STEPS[layout]:
            check = partial(run_step, rig, step, options.full, is_last=step is STEPS[layout][-1])
            if not checks.run(f"{step.__name__} ({layout}, seed {seed})", check, cluster.logs):
                break
        print(f"{rig.comparisons} comparisons", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("redis")
    parser.add_argument("--full", action="store_true")
    parser.add_argument("--seed", action="append", type=int)
    parser.add_argument("--layout", action="append", choices=list(STEPS))
    parser.add_argument("--mutation", choices=["late-mark", "extra-write", "dry-rewind"])
    options = parser.parse_args()
    checks = Checks()
    for seed, layout in itertools.product(options.seed or range(1, 6 if options.full else 2), options.layout or STEPS):
        run_layout(checks, layout, seed, options)
    checks.finish()


if __name__ == "__main__":
    main()

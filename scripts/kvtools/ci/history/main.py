"""Runs the steps of scripts/ci/history for each seed and layout of nodes."""

import argparse
import itertools
import shutil
import subprocess
import sys
import time
import traceback
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

from kvtools.ci.history.commands import KEYS, TYPES
from kvtools.ci.history.rig import REPLY_SECONDS, Rig, call
from kvtools.harness.cluster_net import until
from kvtools.harness.cross_group import total
from kvtools.harness.local_groups import metrics, serving_groups, set_groups
from kvtools.harness.local_nodes import Machine, Node, free_ports, wait_healthy
from kvtools.harness.resp import Connection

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
        return [total(metrics(node), "kvorum_compactions_total") for node in rig.nodes]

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
    for node in rig.nodes:
        node.begin()
    for node in rig.nodes:
        until(f"{node.name} is ready", 120, node.is_ready)
    if len(rig.nodes) > 1:
        wait_healthy(rig.nodes)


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
    until(f"{wiped.name} leads all groups", 120, lambda: [group["leader"] for group in serving_groups(wiped, 0)] == [wiped.name] * 3)


def accepts(node: Node, method: str, path: str) -> bool:
    try:
        urllib.request.urlopen(urllib.request.Request(f"http://{node.http}{path}", method=method), timeout=30).close()
    except OSError:
        return False
    return True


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


def run_layout(layout: str, seed: int, redis: Connection, options: argparse.Namespace) -> Iterator[bool]:
    """Yields whether each step has passed. The steps build on each other, so the first failure ends them."""
    with Machine() as machine:
        nodes = machine.three() if layout == "groups" else [machine.node("n1")]
        if layout == "one":
            nodes[0].start()
        rig = Rig(nodes, redis, seed, options.mutation)
        with rig.connect() as connection:
            call(connection, "NAMESPACE", "SET", 0, "history", "1d")
        for step in STEPS[layout]:
            began, name = time.monotonic(), f"{step.__name__} ({layout}, seed {seed})"
            try:
                run_step(rig, step, options.full, step is STEPS[layout][-1])
            except Exception:
                print(f"FAILED: {name}\n{traceback.format_exc()}", flush=True)
                for node in nodes:
                    with open(node.log, errors="replace") as log:
                        print(f"the log of {node.name} ends with:\n{log.read()[-1000:]}", flush=True)
                yield False
                return
            print(f"ok: {name}, {time.monotonic() - began:.1f} s, {rig.comparisons} comparisons so far", flush=True)
            yield True


@contextmanager
def running_redis(program: str) -> Iterator[Connection]:
    port = free_ports(1)[0]

    def connection() -> Connection | None:
        assert process.poll() is None, "redis-server has exited"
        try:
            return Connection("127.0.0.1", port)
        except OSError:
            return None

    with subprocess.Popen([program, "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--databases", "64"], stdout=subprocess.DEVNULL) as process:
        try:
            with closing(until("Redis is ready", 60, connection)) as redis:
                redis.socket.settimeout(REPLY_SECONDS)
                yield redis
        finally:
            process.kill()


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("redis")
    parser.add_argument("--full", action="store_true")
    parser.add_argument("--seed", action="append", type=int)
    parser.add_argument("--layout", action="append", choices=list(STEPS))
    parser.add_argument("--mutation", choices=["late-mark", "extra-write", "dry-rewind"])
    options = parser.parse_args()
    results: list[bool] = []
    for seed, layout in itertools.product(options.seed or range(1, 6 if options.full else 2), options.layout or STEPS):
        with running_redis(options.redis) as redis:
            results += run_layout(layout, seed, redis, options)
    print(f"checks: {results.count(True)} passed, {results.count(False)} failed")
    return 0 if results and all(results) else 1


if __name__ == "__main__":
    sys.exit(main())

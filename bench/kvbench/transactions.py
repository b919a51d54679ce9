"""Measures transactions across replica groups on three nodes, and what they cost the commands within one group.

    scripts/bench/transactions [--baseline PROGRAM] [--rounds 3] [--seconds 1] [PART…]

The parts are queue, latency, pipelines, regroup, recovery and cpu. The baseline is an earlier build: `cpu` needs it,
and `queue` also compares with it. The variants of a part take turns, and each figure is the median of its rounds.
Clients are spread over all nodes, so that the placement of the leaders does not matter. An error reply ends the run.
Needs redis-benchmark. KVORUM names the binary.
"""
import threading
import time
from binascii import crc_hqx
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from statistics import mean, median

from kvbench.comparison import milliseconds
from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster, wait_healthy
from kvtools.harness.groups import crossed, set_groups, wait_spread
from kvtools.harness.node import Node
from kvtools.harness.options import Options, argument_parser, one_of
from kvtools.harness.resp import Command
from kvtools.harness.wait import until
from kvtools.loads.timed_load import Load, in_turns

SLOTS = 16384
VALUE = "v" * 100
# Adds a job and completes the oldest one. As in BullMQ, the key of a job is derived from its id and not declared.
QUEUE = (
    "local id = redis.call('INCR', KEYS[1]) redis.call('HSET', 'job:' .. id, 'data', ARGV[1]) "
    "if redis.call('LPUSH', KEYS[2], id) < 100 then return 0 end "
    "local oldest = redis.call('RPOP', KEYS[2]) redis.call('DEL', 'job:' .. oldest) return redis.call('INCR', KEYS[3])"
)
# This variant keeps the jobs in one declared hash.
DECLARED_QUEUE = (
    "local id = redis.call('INCR', KEYS[1]) redis.call('HSET', KEYS[4], id, ARGV[1]) "
    "if redis.call('LPUSH', KEYS[2], id) < 100 then return 0 end "
    "local oldest = redis.call('RPOP', KEYS[2]) redis.call('HDEL', KEYS[4], oldest) return redis.call('INCR', KEYS[3])"
)


def spread_keys(prefix: str, groups: int) -> list[str]:
    """Returns one key of each group."""
    names = (f"{prefix}:{number}" for number in count())
    return [next(key for key in names if crc_hqx(key.encode(), 0) % SLOTS * groups // SLOTS == group) for group in range(groups)]


@contextmanager
def running(groups: int, program: str | None = None) -> Iterator[list[Node]]:
    with Cluster(program) as cluster:
        nodes = cluster.start(3, "--memory", "auto")
        set_groups(nodes, [0], groups)
        wait_spread(nodes, groups)
        yield nodes


def mset(keys: list[str]) -> Command:
    return ["MSET", *(word for key in keys for word in (key, VALUE))]


def queue(options: Options) -> None:
    with running(1, options.baseline) as reference, running(1) as one, running(4) as four:
        for name, script in (("undeclared", QUEUE), ("declared", DECLARED_QUEUE)):
            digests = {node.call("SCRIPT", "LOAD", script) for node in reference + one + four}
            command: Command = ["EVALSHA", digests.pop(), 4, *spread_keys(name, 4), VALUE]
            base, *rates = in_turns(options.rounds, *(Load(nodes, command, 1, options.seconds).rate for nodes in (reference, one, four)))
            row(f"queue with {name} keys, one group, {'baseline' if options.baseline else 'reference run'}", f"{base:,.0f}/s", "")
            for layout, rate, target in zip(("one group", "four groups"), rates, (0.95, 0.25)):
                row(f"queue with {name} keys, {layout}", f"{rate:,.0f}/s, {rate / base:.2f} times", f"at least {target}")
        assert crossed(four), "the queue did not cross groups"


def latency(options: Options) -> None:
    def measure(nodes: list[Node], *series: list[Command]) -> float:
        """Returns the median latency of a series of commands, averaged over all series and nodes."""
        medians = []
        for node in nodes:
            with node.connect() as connection:
                medians += [median(milliseconds(connection, command) for command in commands) for commands in series]
        return mean(medians)

    pairs = [spread_keys(f"pair{number}", 2) for number in range(100)]
    variants: list[list[list[Command]]] = [
        [[["SET", key, VALUE] for key in keys] for keys in zip(*pairs)],
        [[mset(pair) for pair in pairs]],
        # The keys stay locked after the reply, so the next write to the same keys waits longer.
        [[mset(pairs[0])] * len(pairs)],
        [[["GET", key] for key in keys] for keys in zip(*pairs)],
        [[["MGET", *pair] for pair in pairs]],
    ]
    with running(2) as nodes:
        write, other, same, read, reads = in_turns(options.rounds, *(partial(measure, nodes, *series) for series in variants))
        assert crossed(nodes), "MSET did not cross groups"
    row("`SET` · `GET`, one client", f"{write:.2f} · {read:.2f} ms", "")
    row("`MSET` over two groups, other keys each time", f"{other:.2f} ms, {other / write:.1f} times", "at most 3")
    row("`MSET` over two groups, the same keys", f"{same:.2f} ms, {same / write:.1f} times", "at most 3")
    row("`MGET` over two groups", f"{reads:.2f} ms, {reads / read:.1f} times", "at most 2.5")


def pipelines(options: Options) -> None:
    with running(4) as ordered, running(4) as unordered:
        unordered[0].call("NAMESPACE", "SET", 0, "pipelines", "unordered")
        for command in (["SET", "key:__rand_int__", VALUE], ["GET", "key:__rand_int__"]):
            rate, base = in_turns(options.rounds, *(Load(nodes, command, 16, options.seconds).rate for nodes in (ordered, unordered)))
            row(f"pipelines of 16 `{command[0]}`, four groups, ordered · unordered", f"{rate:,.0f} · {base:,.0f}/s, {rate / base:.2f} times", "")


def regroup(options: Options) -> None:
    def longest(node: Node, commands: list[Command], stopping: threading.Event) -> float:
        result = 0.0
        with node.connect() as connection:
            while not stopping.wait(0.002):
                result = max(result, *(milliseconds(connection, command) for command in commands))
        return result

    with running(1) as nodes, ThreadPoolExecutor(2 * len(nodes)) as pool:
        for before, after in ((1, 4), (4, 16), (16, 2), (2, 1)):
            stopping = threading.Event()
            singles = [pool.submit(longest, node, [["SET", key, VALUE] for key in spread_keys("single", 4)], stopping) for node in nodes]
            crossing = [pool.submit(longest, node, [mset(spread_keys(node.name, 4))], stopping) for node in nodes]
            try:
                set_groups(nodes, [0], after)
                # The new groups' leaders are spread afterwards, which also delays commands.
                time.sleep(options.seconds)
            finally:
                stopping.set()
            figures = " · ".join(f"{max(client.result() for client in clients):.0f}" for clients in (singles, crossing))
            row(f"longest `SET` · `MSET` while the groups change from {before} to {after}", f"{figures} ms", "at most 300")


def recovery(options: Options) -> None:
    """Measures how long the keys of a transaction cannot be written after its coordinator has died."""

    def write_until_killed(node: Node, keys: list[str]) -> None:
        with suppress(OSError), node.connect() as connection:
            while True:
                connection.pipeline(mset(keys))

    with running(4) as nodes, ThreadPoolExecutor(1) as pool:
        coordinator, survivor, keys = nodes[0], nodes[1], spread_keys("locked", 4)
        seconds = []
        for _ in range(options.rounds):
            # In the worst case a group loses its leader together with the coordinator.
            until("the coordinator leads a group", 60, lambda: coordinator.name in survivor.leaders())
            writer = pool.submit(write_until_killed, coordinator, keys)
            time.sleep(options.seconds)
            coordinator.kill()
            start = time.monotonic()
            with survivor.connect() as connection:
                for key in keys:
                    until(f"{key} is written", 60, lambda: connection.pipeline(["SET", key, VALUE]) == ["OK"])
            seconds.append(time.monotonic() - start)
            writer.result()
            coordinator.start()
            wait_healthy(nodes)
        row("keys are writable after their coordinator has died", f"{min(seconds):.2f} to {max(seconds):.2f} s", "at most 3")


def cpu(options: Options) -> None:
    if not options.baseline:
        row("CPU per command", "not measured without --baseline", "")
        return
    for groups in (1, 16):
        with running(groups, options.baseline) as baseline, running(groups) as current:
            if groups > 1:
                # An ordered pipeline over several groups would be a transaction.
                current[0].call("NAMESPACE", "SET", 0, "pipelines", "unordered")
            for command in (["SET", "key:__rand_int__", VALUE], ["GET", "key:__rand_int__"]):
                for depth in (1, 16):
                    # Many short rounds expose both builds to the same disturbances.
                    loads = [Load(nodes, command, depth, options.seconds / 3) for nodes in (baseline, current)]
                    before, after = in_turns(3 * options.rounds, *(load.cpu_per_command for load in loads))
                    subject = f"CPU per `{command[0]}`, pipeline {depth}, `groups {groups}`, baseline · this build"
                    row(subject, f"{before:.2f} · {after:.2f} µs, {after / before:.3f} times", "at most 1.03")


def main() -> None:
    parts: dict[str, Callable[[Options], None]] = {part.__name__: part for part in (queue, latency, pipelines, regroup, recovery, cpu)}
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("parts", nargs="*", type=one_of(parts), metavar="PART")
    parser.add_argument("--baseline", metavar="PROGRAM")
    parser.add_argument("--seconds", type=float, default=1, help="the approximate length of one measurement")
    options = parser.parse_args()
    heading("three nodes", "measured", "target")
    for name in options.parts or parts:
        parts[name](options)


if __name__ == "__main__":
    main()

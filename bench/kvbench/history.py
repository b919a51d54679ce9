"""Measures what history costs writes, and how fast the present, the change feed and the past are read.

    scripts/bench/history [--baseline PROGRAM] [--rounds 5] [--seconds 0.5] [--writes 100000] [PART…]

The parts are writes, disk, present and reads. Each runs on one node and on three, with one replica group. The baseline is an
earlier build, which `writes` runs without history. The variants of a part take turns, and each figure is the median of
its rounds. CPU time is that of all nodes together. An error reply ends the run. Needs redis-benchmark. KVORUM names the
binary.
"""
import re
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import product
from random import Random
from statistics import median

from kvbench.comparison import fill
from kvbench.patterns import GRACE_SECONDS
from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.groups import set_groups
from kvtools.harness.node import Node
from kvtools.harness.options import Options, argument_parser, one_of
from kvtools.harness.resp import Command, Connection, encode
from kvtools.harness.usage import cpu_us, settle
from kvtools.loads.patterns import FAMILIES, Data, Pattern
from kvtools.loads.timed_load import RANDOM_KEYS, Load

SIZES = {1: "one node", 3: "three nodes"}
VALUE_BYTES = 100
PIPELINE_COMMANDS = 1000
FEED_COUNT = 1000
READERS = 8
WRITES: dict[str, Callable[[str, str], Command]] = {
    "SET": lambda number, value: ["SET", f"string:{number}", value],
    "HSET": lambda number, value: ["HSET", f"hash:{number}", "field", value],
}
# The reads of `present`, by family. Each family has this many elements, and half a million others pass through it.
PRESENT_READS = {
    "keys": ["GET", "KEYS"],
    "hashes": ["HGET", "HGETALL"],
    "sets": ["SRANDMEMBER", "SMEMBERS"],
    "sorted-sets": ["ZRANGE of the top 10", "ZRANGE of all"],
    "lists": ["LRANGE of all"],
    "streams": ["XRANGE of the first 10"],
}
PRESENT_ELEMENTS = 500
PASSED_ELEMENTS = 500_000
# The nodes, and work for them that returns its number of operations.
Variant = tuple[list[Node], Callable[[], int]]


@contextmanager
def running(size: int, has_history: bool, program: str | None = None) -> Iterator[list[Node]]:
    with Cluster(program) as cluster:
        nodes = cluster.start(size, "--memory", "auto")
        if size > 1:
            set_groups(nodes, [0], 1)
        if has_history:
            nodes[0].call("NAMESPACE", "SET", 0, "history", "1h")
        yield nodes


def read_unparsed(connection: Connection, *commands: Command) -> bytes:
    """Returns the raw replies. Parsing them in Python would take longer than the node needs to produce them."""
    replies = connection.exchange(encode(*commands))
    if error := re.search(rb"(?:\A|\n)-[A-Z].*", replies):
        sys.exit(f"{commands[0][0]!r} failed: {error[0].decode().strip()}")
    return replies


def follow(node: Node, cursor: str, is_last: Callable[[], bool], *options: str | int) -> int:
    """Reads the feed to its end after `is_last` has become true. Returns the number of changes."""
    changes = 0
    with node.connect() as connection:
        while True:
            was_last = is_last()
            block: Command = [] if was_last else ["BLOCK", 2]
            reply = read_unparsed(connection, ["CHANGES", cursor, "COUNT", FEED_COUNT, *options, *block])
            previous, cursor = cursor, reply.split(b"\r\n", 3)[2].decode()
            changes += reply.count(b"\r\ncursor\r\n")
            if was_last and cursor == previous:
                return changes


def cost(nodes: list[Node], work: Callable[[], int]) -> tuple[float, float]:
    """Returns the operations per second, and the CPU microseconds for each."""
    cpu_before, start = cpu_us(*nodes), time.monotonic()
    operations = work()
    return operations / (time.monotonic() - start), (cpu_us(*nodes) - cpu_before) / operations


def compare(subject: str, rounds: int, variants: dict[str, Variant]) -> None:
    results = [[cost(*variant) for variant in variants.values()] for _ in range(rounds)]
    medians = [[median(figures) for figures in zip(*column)] for column in zip(*results)]
    for name, (rate, cpu) in zip(variants, medians):
        row(subject, name, f"{rate:,.0f}", f"{cpu:.2f} µs", f"{cpu / medians[0][1]:.3f}")


def run_with_consumer(node: Node, load: Load) -> int:
    """Returns the number of commands, once a consumer has received all their changes."""
    ended = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        consumer = pool.submit(follow, node, node.call("CHANGES", "$")[0], ended.is_set, "WITHVALUES")
        try:
            commands = load.run()
        finally:
            ended.set()
        if not consumer.result():
            sys.exit("the consumer received no changes")
    return commands


def writes(options: Options) -> None:
    heading("writes", "variant", "commands/s", "CPU per command", "CPU, relative to no history")
    for size, place in SIZES.items():
        with ExitStack() as stack:
            clusters = {"no history": stack.enter_context(running(size, False))}
            if options.baseline:
                clusters["baseline, no history"] = stack.enter_context(running(size, False, options.baseline))
            kept = clusters["history"] = stack.enter_context(running(size, True))
            for (name, write), depth in product(WRITES.items(), (1, 16)):
                command = write("__rand_int__", "v" * VALUE_BYTES)
                loads = {variant: Load(nodes, command, depth, options.seconds) for variant, nodes in clusters.items()}
                variants: dict[str, Variant] = {variant: (nodes, loads[variant].run) for variant, nodes in clusters.items()}
                variants["history and a consumer"] = kept, partial(run_with_consumer, kept[0], loads["history"])
                compare(f"`{name}`, pipeline {depth}, {place}", options.rounds, variants)


def overwrite(node: Node, name: str, count: int) -> None:
    """Writes all keys in turn, with values that differ, so that compression does not hide their size."""
    rng = Random(count)
    with node.connect() as connection:
        for first in range(0, count, PIPELINE_COMMANDS):
            # These names are the ones that redis-benchmark generates.
            numbers = (f"{number % RANDOM_KEYS:012}" for number in range(first, min(count, first + PIPELINE_COMMANDS)))
            read_unparsed(connection, *(WRITES[name](number, rng.randbytes(VALUE_BYTES // 2).hex()) for number in numbers))


def disk_bytes(node: Node) -> list[float]:
    """Flushes the memtables. Returns the bytes written to the log, and the size of the tables and blobs."""
    node.call("SAVE")
    samples = dict(line.rsplit(" ", 1) for line in node.get("/metrics").splitlines() if line.startswith("kvorum_"))
    stored = sum(float(samples[f'kvorum_storage_bytes{{kind="{kind}"}}']) for kind in ("tables", "blobs"))
    return [float(samples['kvorum_written_bytes_total{by="wal"}']), stored]


def disk(options: Options) -> None:
    heading(f"bytes per overwrite of a {VALUE_BYTES}-byte value, on each node", "variant", "written to the log", "growth of the tables")
    for size, place in SIZES.items():
        for name in WRITES:
            for variant, has_history in (("no history", False), ("history", True)):
                with running(size, has_history) as nodes:
                    overwrite(nodes[0], name, RANDOM_KEYS)
                    before = disk_bytes(nodes[0])
                    overwrite(nodes[0], name, options.writes)
                    growth = [(after - earlier) / options.writes for earlier, after in zip(before, disk_bytes(nodes[0]))]
                    row(f"`{name}`, {place}", variant, *(f"{figure:.0f}" for figure in growth))


def repeat(node: Node, pattern: Pattern, data: Data, seconds: float) -> int:
    """Returns the number of uses of a pattern that one client completes, in pipelines of 16."""
    deadline = time.monotonic() + seconds
    uses = 0
    with node.connect() as connection:
        while time.monotonic() < deadline:
            read_unparsed(connection, *(command for _ in range(16) for command in pattern(data)))
            uses += 16
    return uses


def present(options: Options) -> None:
    heading(f"reads of {PRESENT_ELEMENTS} elements", "variant", "per second", "CPU for each", "CPU, relative to a young store")
    for (size, place), (family, names) in product(SIZES.items(), PRESENT_READS.items()):
        with running(size, False) as young, running(size, True) as aged:
            stores = {"young": (young, 0), "a million changes in the history": (aged, PASSED_ELEMENTS)}
            for nodes, passed in stores.values():
                fill(nodes[0], FAMILIES[family].make(PRESENT_ELEMENTS, passed))
            time.sleep(GRACE_SECONDS)
            settle(aged, interval=0.1)

            for name in names:
                variants: dict[str, Variant] = {}
                for variant, (nodes, passed) in stores.items():
                    data = Data(PRESENT_ELEMENTS, passed, Random(1))
                    leader = leader_first(nodes)[0] if size > 1 else nodes[0]
                    variants[variant] = nodes, partial(repeat, leader, FAMILIES[family].patterns[name], data, options.seconds)
                compare(f"{name}, {place}", options.rounds, variants)


def replay(nodes: list[Node], cursor: str, expected: int, *options: str) -> int:
    """Replays the feed through the last node. Returns the number of changes."""
    if (changes := follow(nodes[-1], cursor, lambda: True, *options)) != expected:
        sys.exit(f"the feed has {changes} changes instead of {expected}")
    return changes


def get_for(nodes: list[Node], moment: Command, depth: int, seconds: float) -> int:
    """Returns the number of GETs that several connections complete. redis-benchmark cannot send ASOF before them."""
    deadline = time.monotonic() + seconds

    def get(index: int) -> int:
        rng, count = Random(index), 0
        with nodes[index % len(nodes)].connect() as connection:
            read_unparsed(connection, ["ASOF", *moment])
            while time.monotonic() < deadline:
                replies = read_unparsed(connection, *(["GET", f"string:{rng.randrange(RANDOM_KEYS):012}"] for _ in range(depth)))
                if b"$-1" in replies:
                    sys.exit("GET did not find its key")
                count += depth
        return count

    with ThreadPoolExecutor(READERS) as pool:
        return sum(pool.map(get, range(READERS)))


def reads(options: Options) -> None:
    heading("reads", "variant", "per second", "CPU for each", "CPU, relative to the first variant")
    for size, place in SIZES.items():
        with running(size, True) as nodes:
            overwrite(nodes[0], "SET", RANDOM_KEYS)
            cursor = nodes[0].call("CHANGES", "$")[0]
            overwrite(nodes[0], "SET", options.writes)
            compare(f"changes, one consumer, {place}", options.rounds, {
                "without values": (nodes, partial(replay, nodes, cursor, options.writes)),
                "with values": (nodes, partial(replay, nodes, cursor, options.writes, "WITHVALUES")),
            })
            for depth in (1, 16):
                compare(f"`GET`, pipeline {depth}, {READERS} clients in Python, {place}", options.rounds, {
                    "the present": (nodes, partial(get_for, nodes, ["NOW"], depth, options.seconds)),
                    f"{options.writes:,} writes ago": (nodes, partial(get_for, nodes, ["CURSOR", cursor], depth, options.seconds)),
                })


def main() -> None:
    parts: dict[str, Callable[[Options], None]] = {part.__name__: part for part in (writes, disk, present, reads)}
    parser = argument_parser(__doc__, rounds=5)
    parser.add_argument("parts", nargs="*", type=one_of(parts), metavar="PART")
    parser.add_argument("--baseline", metavar="PROGRAM")
    parser.add_argument("--seconds", type=float, default=0.5, help="the approximate length of one measurement")
    parser.add_argument("--writes", type=int, default=100_000, help="the number of writes whose history is weighed and read")
    options = parser.parse_args()
    for name in options.parts or parts:
        parts[name](options)


if __name__ == "__main__":
    main()

"""Compares the CPU time per operation of two Kvorum programs, to show what a change costs.

    scripts/bench/paired BEFORE AFTER [--rounds 5] [--seconds 1]

Both programs run at the same time, first as one node and then as a cluster of three, and take turns under the
same load from redis-benchmark. The figures are the medians of the rounds, for all nodes together. The clusters
have a replica group for each shard, so that the node under load leads the same share of the keys in both.
"""
import time
from contextlib import ExitStack
from statistics import median

from kvbench.tables import heading
from kvtools.harness.cluster import Cluster
from kvtools.harness.node import Node
from kvtools.harness.options import argument_parser
from kvtools.harness.usage import cpu_us
from kvtools.harness.wait import until
from kvtools.loads.redis_benchmark import RedisBenchmark

KEYS = 10_000
SHARDS = 16
VALUE = "v" * 100
SCRIPT = "return redis.call('INCR', KEYS[1])"


def drive(node: Node, command: str, depth: int, count: int) -> None:
    RedisBenchmark(node, command.split(), 32, depth, count, KEYS).result(timeout=300)


def measure(nodes: list[Node], command: str, depth: int, count: int) -> tuple[float, float]:
    """Returns the CPU microseconds per operation, and the operations per second."""
    if command.startswith("BRPOP"):
        # redis-benchmark may send a few more requests than it was asked to, and none of them may block.
        drive(nodes[0], "LPUSH queue" + " element" * 16, 1, count // 16 + 64)
    before, begun = cpu_us(*nodes), time.monotonic()
    drive(nodes[0], command, depth, count)
    took = time.monotonic() - begun
    return (cpu_us(*nodes) - before) / count, count / took


def spread_leaders(node: Node) -> None:
    # A build without replica groups replicates each shard separately anyway.
    if node.groups():
        node.call("NAMESPACE", "SET", 0, "groups", SHARDS)
    # A build that refuses this setting has unordered pipelines anyway.
    node.attempt("NAMESPACE", "SET", "0", "pipelines", "unordered")

    def is_spread() -> bool:
        shards = [shard for (namespace, _), shard in node.shards().items() if namespace == "0"]
        return all(shard["led"] for shard in shards) and len({shard["leader"] for shard in shards}) == 3

    until("all three nodes lead", 120, is_spread)


def start(stack: ExitStack, program: str, size: int) -> list[Node]:
    nodes = stack.enter_context(Cluster(program)).start(size)
    if size == 3:
        spread_leaders(nodes[0])
    return nodes


def compare(programs: list[str], size: int, rounds: int, seconds: float) -> None:
    with ExitStack() as stack:
        builds = [start(stack, program, size) for program in programs]
        digest = [nodes[0].call("SCRIPT", "LOAD", SCRIPT) for nodes in builds][0]
        commands = [f"SET key:__rand_int__ {VALUE}", "GET key:__rand_int__", f"HSET hash:__rand_int__ field {VALUE}",
                    "BRPOP queue 0", f"EVALSHA {digest} 1 counter:__rand_int__"]
        for command in commands:
            for depth in (1, 16):
                rate = min(measure(nodes, command, depth, 2048)[1] for nodes in builds)
                count = max(2048, int(rate * seconds) // 512 * 512)
                costs = [[measure(nodes, command, depth, count)[0] for nodes in builds] for _ in range(rounds)]
                before, after = (median(column) for column in zip(*costs))
                print(f"| {size} | {command.split()[0]} | {depth} | {before:.1f} | {after:.1f} | {after / before:.2f} |", flush=True)


def main() -> None:
    parser = argument_parser(__doc__, rounds=5)
    parser.add_argument("programs", nargs=2, metavar="PROGRAM")
    parser.add_argument("--seconds", type=float, default=1, help="the approximate length of one measurement")
    options = parser.parse_args()
    heading("nodes", "command", "pipeline", "µs before", "µs after", "ratio")
    for size in (1, 3):
        compare(options.programs, size, options.rounds, options.seconds)


if __name__ == "__main__":
    main()

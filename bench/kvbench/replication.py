"""Measures what replication costs: the CPU time of three nodes relative to one, and the rate relative to Redis.

    scripts/bench/replication [PROGRAM…] [--parts cpu,followers,redis] [--only REGEX] [--rounds 3] [--seconds 1]

The parts are:
  cpu        redis-benchmark against one node, against the leader of three, and spread over all three
  followers  reads by the leader, and reads by the followers (`CONSISTENCY READ FOLLOWER`)
  redis      SET beside Redis with two replicas: with `WAIT 1`, and with `appendfsync always` and `WAITAOF 1 1`

The namespace has the default settings: one replica group, `synced`. There are 63 clients, 20,000 keys and values of
100 bytes. Several programs take turns, to show what a change gains. The figures are the medians of the rounds.
"""
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import astuple, dataclass
from functools import partial
from statistics import median

from kvbench.comparison import start_server
from kvbench.tables import heading
from kvtools.harness.cluster import Cluster, leader_first
from kvtools.harness.groups import set_groups
from kvtools.harness.node import Node
from kvtools.harness.options import Options, argument_parser
from kvtools.harness.paths import kvorum_program
from kvtools.harness.server import Server
from kvtools.harness.usage import own_cpu_us
from kvtools.harness.wait import until
from kvtools.loads.kvorum_bench import Bench
from kvtools.loads.redis_benchmark import RedisBenchmark

CLIENTS = 63
KEYS = 20_000
SCRIPT = "return redis.call('INCR', KEYS[1])"
# A load takes the number of operations, and returns the number that it executed and their 99th percentile in ms.
Load = Callable[[int], tuple[int, float]]


@dataclass(frozen=True)
class Figures:
    rate: float
    p99_ms: float
    # CPU microseconds per operation, of all servers and of the first one.
    cpu_us: float
    leader_us: float


@dataclass(frozen=True)
class Build:
    """The running nodes of one program. The first node of the cluster is the leader."""

    cluster: Cluster
    one: list[Node]
    three: list[Node]


def start(stack: ExitStack, path: str) -> Build:
    cluster = stack.enter_context(Cluster(path))
    three = cluster.start(3, "--memory", "auto")
    set_groups(three, [0], 1)
    return Build(cluster, cluster.start(1, "--memory", "auto"), leader_first(three))


def benchmark(nodes: Sequence[Node], command: str, depth: int, count: int) -> tuple[int, float]:
    each = count // len(nodes)
    runs = [RedisBenchmark(node, command.split(), CLIENTS // len(nodes), depth, each, KEYS) for node in nodes]
    return each * len(nodes), max(run.result()[1] for run in runs)


def read(cluster: Cluster, nodes: Sequence[Node], mode: str, depth: int, seconds: float, _count: int) -> tuple[int, float]:
    flags = ["--get", 100, "--read", mode, "--clients", CLIENTS, "--pipeline", depth, "--keys", KEYS, "--value-bytes", 100]
    result = Bench(cluster, nodes, *flags, "--seconds", max(1, round(seconds))).result()
    return int(result.operations), result.p99_ms


def set_and_wait(servers: Sequence[Server], wait: str, depth: int, count: int) -> tuple[int, float]:
    flags = ["--clients", str(CLIENTS), "--pipeline", str(depth), "--requests", str(count), "--wait", wait]
    output = subprocess.run([sys.executable, "-m", "kvbench.set_and_wait", *(str(server.port) for server in servers), *flags], stdout=subprocess.PIPE, text=True, check=True).stdout
    return count, float(output.split()[2])


def measure(servers: Sequence[Server], load: Load, count: int) -> Figures:
    before, begun = [own_cpu_us(server) for server in servers], time.monotonic()
    done, p99_ms = load(count)
    took = time.monotonic() - begun
    used = [own_cpu_us(server) - earlier for server, earlier in zip(servers, before, strict=True)]
    return Figures(done / took, p99_ms, sum(used) / done, used[0] / done)


def compare(options: Options, title: str, cases: dict[str, tuple[Sequence[Server], Load]]) -> None:
    """Measures the cases in turn, and prints each relative to the first."""
    if not re.search(options.only, title):
        return
    counts = {name: int(measure(*case, 30_000).rate * options.seconds) for name, case in cases.items()}
    rounds = [{name: measure(*case, counts[name]) for name, case in cases.items()} for _ in range(options.rounds)]
    medians = {name: Figures(*map(median, zip(*(astuple(each[name]) for each in rounds), strict=True))) for name in cases}
    first = next(iter(medians.values()))
    for name, of in medians.items():
        cells = f"{of.rate / 1e3:.0f} | {of.p99_ms:.1f} | {of.cpu_us:.1f} | {of.leader_us:.1f} | {of.rate / first.rate:.2f} | {of.cpu_us / first.cpu_us:.2f}"
        print(f"| {title} | {name} | {cells} |", flush=True)


def compare_cpu(options: Options, builds: dict[str, Build]) -> None:
    digest = [node.call("SCRIPT", "LOAD", SCRIPT) for build in builds.values() for node in build.one + build.three][0]
    commands = [f"SET key:__rand_int__ {'v' * 100}", "GET key:__rand_int__", f"EVALSHA {digest} 1 counter:__rand_int__", "LPUSH queue job"]
    for build in builds.values():
        for node in (build.one[0], build.three[0]):
            benchmark([node], commands[0], 16, 5 * KEYS)
    for command in commands:
        for depth in (1, 16):
            cases: dict[str, tuple[Sequence[Server], Load]] = {}
            for label, build in builds.items():
                cases[f"{label}one node"] = (build.one, partial(benchmark, build.one, command, depth))
                cases[f"{label}three, at the leader"] = (build.three, partial(benchmark, build.three[:1], command, depth))
                cases[f"{label}three, spread"] = (build.three, partial(benchmark, build.three, command, depth))
            compare(options, f"{command.split()[0]} P{depth}", cases)


def compare_followers(options: Options, builds: dict[str, Build]) -> None:
    for depth in (1, 16):
        cases: dict[str, tuple[Sequence[Server], Load]] = {}
        for label, build in builds.items():
            for name, nodes, mode in (("leader's clients", build.three[:1], "leader"), ("followers' clients, leader reads", build.three[1:], "leader"),
                                      ("followers' clients, follower reads", build.three[1:], "follower")):
                cases[label + name] = (build.three, partial(read, build.cluster, nodes, mode, depth, options.seconds))
        compare(options, f"GET P{depth}", cases)


def start_redis(cluster: Cluster, *flags: str) -> list[Server]:
    servers: list[Server] = []
    for _ in range(3):
        primary = ["--replicaof", "127.0.0.1", str(servers[0].port)] if servers else []
        servers.append(start_server(cluster, "redis", "--repl-diskless-sync-delay", "0", *flags, *primary))
    until("both replicas follow", 60, lambda: servers[0].call("INFO", "replication").count("state=online") == 2)
    return servers


def compare_redis(options: Options, builds: dict[str, Build]) -> None:
    with Cluster(next(iter(builds.values())).cluster.program) as cluster:
        unsynced, synced = start_redis(cluster, "--appendonly", "no"), start_redis(cluster, "--appendfsync", "always")
        for depth in (1, 16):
            cases: dict[str, tuple[Sequence[Server], Load]] = {
                "Redis, `WAIT 1`": (unsynced, partial(set_and_wait, unsynced[:1], "WAIT 1 0", depth)),
                "Redis, `always`, `WAITAOF 1 1`": (synced, partial(set_and_wait, synced[:1], "WAITAOF 1 1 0", depth)),
            }
            for label, build in builds.items():
                cases[f"{label}Kvorum, at the leader"] = (build.three, partial(set_and_wait, build.three[:1], "", depth))
                cases[f"{label}Kvorum, spread"] = (build.three, partial(set_and_wait, build.three, "", depth))
            compare(options, f"SET P{depth}", cases)


def main() -> None:
    parts = {"cpu": compare_cpu, "followers": compare_followers, "redis": compare_redis}
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("programs", nargs="*", metavar="PROGRAM")
    parser.add_argument("--parts", default=",".join(parts))
    parser.add_argument("--only", default="", help="measure only the workloads that match, such as 'SET P16'")
    parser.add_argument("--seconds", type=float, default=1, help="the approximate length of one measurement")
    options = parser.parse_args()
    paths = options.programs or [kvorum_program()]
    with ExitStack() as stack:
        builds = {f"{os.path.basename(path)}: " * (len(paths) > 1): start(stack, path) for path in paths}
        for part in options.parts.split(","):
            heading("workload", "servers", "k op/s", "p99 ms", "CPU µs", "leader's CPU µs", "rate ratio", "CPU ratio")
            parts[part](options, builds)


if __name__ == "__main__":
    main()

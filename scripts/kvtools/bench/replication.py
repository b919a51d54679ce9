"""Measures what replication costs: the CPU time of three nodes relative to one, and the rate relative to Redis.

    scripts/bench/replication [PROGRAM…] [--parts cpu,followers,redis] [--only REGEX] [--rounds 3] [--seconds 1]

The parts are:
  cpu        redis-benchmark against one node, against the leader of three, and spread over all three
  followers  reads by the leader, and reads by the followers (`CONSISTENCY READ FOLLOWER`)
  redis      SET beside Redis with two replicas: with `WAIT 1`, and with `appendfsync always` and `WAITAOF 1 1`

The namespace has the default settings: one replica group, `synced`. There are 63 clients, 20,000 keys and values of
100 bytes. Several programs take turns, to show what a change gains. The figures are the medians of the rounds.
"""
import argparse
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

from kvtools.harness.cluster_net import until
from kvtools.harness.local_groups import set_groups
from kvtools.harness.local_nodes import Machine, Node, program, shards_of
from kvtools.harness.peers import Server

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

    machine: Machine
    one: list[Node]
    three: list[Node]


def port_of(server: Node | Server) -> str:
    return server.resp.rpartition(":")[2]


def call(server: Node | Server, *words: str) -> str:
    return subprocess.run(["redis-cli", "-p", port_of(server), *words], capture_output=True, text=True, check=True).stdout.strip()


def cpu_us(server: Node | Server) -> float:
    """Returns the CPU time of all threads. The scheduler counts it in nanoseconds."""
    total = 0
    for thread in os.scandir(f"/proc/{server.process.pid}/task"):
        try:
            with open(f"{thread.path}/schedstat", encoding="ascii") as stat:
                total += int(stat.read().split()[0])
        except OSError:
            continue
    return total / 1e3


def start(stack: ExitStack, path: str) -> Build:
    os.environ["KVORUM"] = path
    machine = stack.enter_context(Machine())
    three, one = machine.three(), machine.node("alone")
    set_groups(three, [0], 1)
    one.start()
    leader = shards_of(three[0])["0", 0]["leader"]
    return Build(machine, [one], sorted(three, key=lambda node: node.name != leader))


def benchmark(nodes: Sequence[Node], command: str, depth: int, count: int) -> tuple[int, float]:
    each = count // len(nodes)
    words = ["-c", str(CLIENTS // len(nodes)), "-P", str(depth), "-n", str(each), "-r", str(KEYS), "--csv", *command.split()]
    runs = [subprocess.Popen(["redis-benchmark", "-p", port_of(node), *words], stdout=subprocess.PIPE, text=True) for node in nodes]
    return each * len(nodes), max(float(run.communicate()[0].split('"')[-4]) for run in runs)


def read(machine: Machine, nodes: Sequence[Node], mode: str, depth: int, seconds: float, _count: int) -> tuple[int, float]:
    flags = ["--get", 100, "--read", mode, "--clients", CLIENTS, "--pipeline", depth, "--keys", KEYS, "--value-bytes", 100]
    result = machine.load(nodes, *flags, "--seconds", max(1, round(seconds))).result()
    return int(result["operations"]), result["p99"]


def set_and_wait(servers: Sequence[Node | Server], wait: str, depth: int, count: int) -> tuple[int, float]:
    flags = ["--clients", str(CLIENTS), "--pipeline", str(depth), "--requests", str(count), "--wait", wait]
    output = subprocess.run([sys.executable, "-m", "kvtools.bench.set_and_wait", *map(port_of, servers), *flags], stdout=subprocess.PIPE, text=True, check=True).stdout
    return count, float(output.split()[2])


def measure(servers: Sequence[Node | Server], load: Load, count: int) -> Figures:
    before, begun = [cpu_us(server) for server in servers], time.monotonic()
    done, p99_ms = load(count)
    took = time.monotonic() - begun
    used = [cpu_us(server) - earlier for server, earlier in zip(servers, before, strict=True)]
    return Figures(done / took, p99_ms, sum(used) / done, used[0] / done)


def compare(options: argparse.Namespace, title: str, cases: dict[str, tuple[Sequence[Node | Server], Load]]) -> None:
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


def compare_cpu(options: argparse.Namespace, builds: dict[str, Build]) -> None:
    digest = [call(node, "SCRIPT", "LOAD", SCRIPT) for build in builds.values() for node in build.one + build.three][0]
    commands = [f"SET key:__rand_int__ {'v' * 100}", "GET key:__rand_int__", f"EVALSHA {digest} 1 counter:__rand_int__", "LPUSH queue job"]
    for build in builds.values():
        for node in (build.one[0], build.three[0]):
            benchmark([node], commands[0], 16, 5 * KEYS)
    for command in commands:
        for depth in (1, 16):
            cases: dict[str, tuple[Sequence[Node | Server], Load]] = {}
            for label, build in builds.items():
                cases[f"{label}one node"] = (build.one, partial(benchmark, build.one, command, depth))
                cases[f"{label}three, at the leader"] = (build.three, partial(benchmark, build.three[:1], command, depth))
                cases[f"{label}three, spread"] = (build.three, partial(benchmark, build.three, command, depth))
            compare(options, f"{command.split()[0]} P{depth}", cases)


def compare_followers(options: argparse.Namespace, builds: dict[str, Build]) -> None:
    for depth in (1, 16):
        cases: dict[str, tuple[Sequence[Node | Server], Load]] = {}
        for label, build in builds.items():
            for name, nodes, mode in (("leader's clients", build.three[:1], "leader"), ("followers' clients, leader reads", build.three[1:], "leader"),
                                      ("followers' clients, follower reads", build.three[1:], "follower")):
                cases[label + name] = (build.three, partial(read, build.machine, nodes, mode, depth, options.seconds))
        compare(options, f"GET P{depth}", cases)


def start_redis(stack: ExitStack, *flags: str) -> list[Server]:
    servers: list[Server] = []
    for _ in range(3):
        primary = ["--replicaof", "127.0.0.1", port_of(servers[0])] if servers else []
        servers.append(Server("redis", stack.enter_context(Machine()).dir, "--repl-diskless-sync-delay", "0", *flags, *primary))
        stack.callback(servers[-1].end)
    until("both replicas follow", 60, lambda: call(servers[0], "INFO", "replication").count("state=online") == 2)
    return servers


def compare_redis(options: argparse.Namespace, builds: dict[str, Build]) -> None:
    with ExitStack() as stack:
        unsynced, synced = start_redis(stack, "--appendonly", "no"), start_redis(stack, "--appendfsync", "always")
        for depth in (1, 16):
            cases: dict[str, tuple[Sequence[Node | Server], Load]] = {
                "Redis, `WAIT 1`": (unsynced, partial(set_and_wait, unsynced[:1], "WAIT 1 0", depth)),
                "Redis, `always`, `WAITAOF 1 1`": (synced, partial(set_and_wait, synced[:1], "WAITAOF 1 1 0", depth)),
            }
            for label, build in builds.items():
                cases[f"{label}Kvorum, at the leader"] = (build.three, partial(set_and_wait, build.three[:1], "", depth))
                cases[f"{label}Kvorum, spread"] = (build.three, partial(set_and_wait, build.three, "", depth))
            compare(options, f"SET P{depth}", cases)


def main() -> None:
    parts = {"cpu": compare_cpu, "followers": compare_followers, "redis": compare_redis}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="*", metavar="PROGRAM")
    parser.add_argument("--parts", default=",".join(parts))
    parser.add_argument("--only", default="", help="measure only the workloads that match, such as 'SET P16'")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1, help="the approximate length of one measurement")
    options = parser.parse_args()
    paths = options.programs or [program()]
    with ExitStack() as stack:
        builds = {f"{os.path.basename(path)}: " * (len(paths) > 1): start(stack, path) for path in paths}
        for part in options.parts.split(","):
            print("\n| workload | servers | k op/s | p99 ms | CPU µs | leader's CPU µs | rate ratio | CPU ratio |\n" + "| --- " * 8 + "|")
            parts[part](options, builds)


if __name__ == "__main__":
    main()

"""Measures the commands that applications send, beside Redis and Valkey. `crates/load` defines the loads.

    scripts/bench/with-peers scripts/bench/mix [ROW…] [--synced] [--three] [--also BINARY] [-- FLAGS OF kvorum-load]

A row is LOAD:DEPTH for pipelines of that depth, or LOAD:half for half of the rate that the slowest server reaches without
pipelines. The latency of such a row counts from the time at which a command was due. The servers take turns, and each
figure is the median of the rounds. Flags such as `-- --keys 1000000 --value-bytes 200 --limiter window` vary the data.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass

from kvtools.harness.local_groups import call
from kvtools.harness.local_nodes import ROOT, Machine, Node
from kvtools.harness.peers import Server

ROWS = ["mix:1", "mix:16", "mix:half", "sessions:16", "hashes:16", "queue:16", "limiter:16", "leaderboard:16", "cache:16"]
PEERS = ["redis", "valkey"]
# A tenth of the keys fit into the cache.
CACHE_LIMIT = ["CONFIG", "SET", "maxmemory", "64mb", "maxmemory-policy", "allkeys-lru"]
CACHE_FLAGS = ["--keys", "600000"]

Result = dict[str, float]


@dataclass
class Contestant:
    name: str
    addresses: list[str]
    # Returns the CPU seconds that each of its processes has used.
    cpu_seconds: Callable[[], list[float]]

    def settle(self) -> None:
        """Waits for background work, which would otherwise slow down the next server's turn."""
        for _ in range(100):
            before = sum(self.cpu_seconds())
            time.sleep(0.2)
            if sum(self.cpu_seconds()) - before <= 0.025 * len(self.addresses):
                return

    def run(self, generator: list[str], *flags: object) -> Result:
        before = self.cpu_seconds()
        result: Result = json.loads(subprocess.run([*generator, *map(str, flags), *self.addresses], stdout=subprocess.PIPE, check=True).stdout)
        self.settle()
        busiest = max(after - earlier for earlier, after in zip(before, self.cpu_seconds(), strict=True))
        return result | {"rate": result["commands"] / result["seconds"], "cpu": busiest * 1e6 / max(1, result["commands"])}


def build_generator() -> str:
    subprocess.run(["cargo", "build", "--quiet", "--release", "--package", "kvorum-load"], cwd=ROOT, check=True)
    return os.path.join(os.environ.get("CARGO_TARGET_DIR", os.path.join(ROOT, "target")), "release", "kvorum-load")


def start_peer(stack: ExitStack, name: str, options: argparse.Namespace, is_cache: bool) -> Contestant:
    server = Server(name, stack.enter_context(Machine()).dir, *(["--appendfsync", "always"] if options.synced else []))
    stack.callback(server.end)
    if is_cache:
        server.call(*CACHE_LIMIT)
    return Contestant(name, [server.resp], lambda: [server.cpu_us() / 1e6])


def start_kvorum(stack: ExitStack, binary: str | None, options: argparse.Namespace, is_cache: bool) -> Contestant:
    machine = stack.enter_context(Machine())
    machine.program = binary or machine.program
    flags = ["--memory", options.memory, "--threads", str(options.threads), "--durability", "synced" if options.synced else "written"]
    nodes: list[Node] = machine.three(*flags) if options.three else [machine.node("n1", *flags)]
    if not options.three:
        nodes[0].start()
    if is_cache:
        call(nodes[0], CACHE_LIMIT)
    return Contestant(binary or "Kvorum", [node.resp for node in nodes], lambda: [node.cpu_seconds() for node in nodes])


def measure(row: str, program: str, options: argparse.Namespace) -> None:
    load, _, pace = row.partition(":")
    is_cache = load == "cache"
    generator = [program, load, *(CACHE_FLAGS if is_cache and "--keys" not in options.flags else []), *options.flags]
    with ExitStack() as stack:
        ours = [start_kvorum(stack, binary, options, is_cache) for binary in [None, *options.also]]
        peers = [start_peer(stack, name, options, is_cache) for name in options.peers]
        depth, warm_up_rates = 1 if pace == "half" else int(pace), []
        for each in ours + peers:
            each.run(generator, "--fill")
            warm_up_rates.append(each.run(generator, "--seconds", options.seconds, "--pipeline", depth, "--seed", 0)["rate"])
        flags = ["--seconds", options.seconds, *(["--rate", min(warm_up_rates) / 2] if pace == "half" else ["--pipeline", depth])]
        rounds = [{each.name: each.run(generator, *flags, "--seed", seed) for each in ours + peers} for seed in range(1, options.rounds + 1)]

    def median(name: str, figure: str) -> float:
        return statistics.median(results[name][figure] for results in rounds)

    best = max((median(peer.name, "rate") for peer in peers), default=median("Kvorum", "rate"))
    for name in rounds[0]:
        rate, cpu, p50, p99, p999 = (median(name, figure) for figure in ("rate", "cpu", "p50", "p99", "p999"))
        print(f"| {row} | {name} | {rate / 1e3:.1f} | {rate / best:.2f} | {cpu:.2f} | {p50:.2f} | {p99:.2f} | {p999:.1f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", default=ROWS, metavar="ROW")
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--synced", action="store_true", help="compare `synced` with `appendfsync always`")
    parser.add_argument("--three", action="store_true", help="use three nodes; CPU time is that of the busiest")
    parser.add_argument("--threads", type=int, default=0)
    parser.add_argument("--memory", default="4GiB")
    parser.add_argument("--also", action="append", default=[], metavar="BINARY", help="another build of Kvorum to compare")
    parser.add_argument("--peers", type=str.split, default=PEERS, help="the other servers, separated by spaces")
    words = sys.argv[1:]
    end = words.index("--") if "--" in words else len(words)
    options = parser.parse_args(words[:end])
    options.flags = words[end + 1 :]
    program = os.environ.get("LOAD_GENERATOR") or build_generator()
    print("| load | server | k/s | ÷ the better peer | CPU µs | p50 ms | p99 ms | p99.9 ms |\n" + "| --- " * 8 + "|")
    for row in options.rows:
        measure(row, program, options)


if __name__ == "__main__":
    main()

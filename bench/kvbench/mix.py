"""Measures the commands that applications send, beside Redis and Valkey. `bench/load` defines the loads.

    scripts/bench/with-peers scripts/bench/mix [ROW…] [--synced] [--three] [--also BINARY] [-- FLAGS OF kvorum-load]

A row is LOAD:DEPTH for pipelines of that depth, or LOAD:half for half of the rate that the slowest server reaches without
pipelines. The latency of such a row counts from the time at which a command was due. The servers take turns. Each
figure is the mean of the rounds, so that flushes and compactions count, and the table says how many flushes there were.
The last columns are counts for each command, summed over the nodes.
Flags such as `-- --keys 1000000 --value-bytes 200 --limiter window` vary the data.
"""

import json
import os
import re
import statistics
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from kvbench.comparison import start_server
from kvbench.io_counts import NAMES, io_counts, per_operation
from kvbench.tables import heading
from kvtools.harness.cluster import Cluster
from kvtools.harness.node import Node
from kvtools.harness.options import Options, argument_parser
from kvtools.harness.paths import ROOT, TARGET
from kvtools.harness.server import Server
from kvtools.harness.usage import cpu_us, settle

ROWS = ["mix:1", "mix:16", "mix:half", "sessions:16", "hashes:16", "queue:16", "limiter:16", "leaderboard:16", "cache:16"]
PEERS = ["redis", "valkey"]
# A tenth of the keys fit into the cache.
CACHE_LIMIT = ["CONFIG", "SET", "maxmemory", "64mb", "maxmemory-policy", "allkeys-lru"]
CACHE_FLAGS = ["--keys", "600000"]

Result = dict[str, float]


@dataclass
class Contestant:
    name: str
    servers: Sequence[Server]

    def run(self, generator: list[str], *flags: object) -> Result:
        before = [cpu_us(server) for server in self.servers]
        flushes_before = self.flushes()
        counts_before = io_counts(self.servers)
        result: Result = json.loads(subprocess.check_output([*generator, *map(str, flags), *(server.resp for server in self.servers)]))
        # Background work would otherwise slow down the next server's turn.
        settle(self.servers, idle_cores=0.125 * len(self.servers), interval=0.2)
        busiest = max(cpu_us(server) - earlier for earlier, server in zip(before, self.servers, strict=True))

        counts = io_counts(self.servers) - counts_before
        result |= {name: counts[name] for name in NAMES}
        return result | {"rate": result["commands"] / result["seconds"], "cpu": busiest, "flushes": self.flushes() - flushes_before}

    def flushes(self) -> float:
        """Returns the number of flushes of the first server, which is 0 for a peer."""
        first = self.servers[0]
        metrics = first.get("/metrics") if isinstance(first, Node) else ""
        return sum(map(float, re.findall(r"^kvorum_flushes_total (\S+)", metrics, re.MULTILINE)))


def build_generator() -> str:
    subprocess.run(["cargo", "build", "--quiet", "--release", "--package", "kvorum-load"], cwd=ROOT, check=True)
    return str(TARGET / "release/kvorum-load")


def start_peer(stack: ExitStack, name: str, options: Options) -> Contestant:
    server = start_server(stack.enter_context(Cluster()), name, *(["--appendfsync", "always"] if options.synced else []))
    return Contestant(name, [server])


def start_kvorum(stack: ExitStack, binary: str | None, options: Options) -> Contestant:
    cluster = stack.enter_context(Cluster(binary))
    flags = ["--memory", options.memory, "--threads", str(options.threads), "--durability", "synced" if options.synced else "written"]
    return Contestant(binary or "Kvorum", cluster.start(3 if options.three else 1, *flags))


def measure(row: str, program: str, options: Options) -> None:
    load, _, pace = row.partition(":")
    is_cache = load == "cache"
    generator = [program, load, *(CACHE_FLAGS if is_cache and "--keys" not in options.flags else []), *options.flags]
    with ExitStack() as stack:
        ours = [start_kvorum(stack, binary, options) for binary in [None, *options.also]]
        peers = [start_peer(stack, name, options) for name in options.peers]
        depth, warm_up_rates = 1 if pace == "half" else int(pace), []
        for each in ours + peers:
            if is_cache:
                each.servers[0].call(*CACHE_LIMIT)
            each.run(generator, "--fill")
            warm_up_rates.append(each.run(generator, "--seconds", options.seconds, "--pipeline", depth, "--seed", 0)["rate"])
        flags = ["--seconds", options.seconds, *(["--rate", min(warm_up_rates) / 2] if pace == "half" else ["--pipeline", depth])]
        rounds = [{each.name: each.run(generator, *flags, "--seed", seed) for each in ours + peers} for seed in range(1, options.rounds + 1)]

    def figures(name: str, figure: str) -> list[float]:
        return [results[name][figure] for results in rounds]

    best = max((statistics.mean(figures(peer.name, "rate")) for peer in peers), default=statistics.mean(figures("Kvorum", "rate")))
    for name in rounds[0]:
        rate, p50, p99, p999 = (statistics.mean(figures(name, figure)) for figure in ("rate", "p50", "p99", "p999"))
        cpu = sum(figures(name, "cpu")) / max(1, sum(figures(name, "commands")))
        latencies = f"{p50:.2f} | {p99:.2f} | {p999:.1f} | {max(figures(name, 'max')):.1f}"
        counts = " | ".join(per_operation(sum(figures(name, count)), sum(figures(name, "commands"))) for count in NAMES)
        flushes = sum(figures(name, "flushes"))
        print(f"| {row} | {name} | {rate / 1e3:.1f} | {rate / best:.2f} | {cpu:.2f} | {latencies} | {flushes:.0f} | {counts} |", flush=True)


def main() -> None:
    parser = argument_parser(__doc__, seconds=10.0, rounds=3, threads=0, memory="auto")
    parser.add_argument("rows", nargs="*", default=ROWS, metavar="ROW")
    parser.add_argument("--synced", action="store_true", help="compare `synced` with `appendfsync always`")
    parser.add_argument("--three", action="store_true", help="use three nodes; CPU time is that of the busiest")
    parser.add_argument("--also", action="append", default=[], metavar="BINARY", help="another build of Kvorum to compare")
    parser.add_argument("--peers", type=str.split, default=PEERS, help="the other servers, separated by spaces")
    words = sys.argv[1:]
    end = words.index("--") if "--" in words else len(words)
    options = parser.parse_args(words[:end])
    options.flags = words[end + 1 :]
    program = os.environ.get("LOAD_GENERATOR") or build_generator()
    heading("load", "server", "k/s", "÷ the better peer", "CPU µs", "p50 ms", "p99 ms", "p99.9 ms", "longest ms", "flushes", *NAMES)
    for row in options.rows:
        measure(row, program, options)


if __name__ == "__main__":
    main()

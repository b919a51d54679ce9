"""Compares Kvorum with redis-server on string workloads that scripts/bench/redis does not cover.

    scripts/bench/string-loads growth [--rounds 5] [--keys 1000000]
    scripts/bench/string-loads mixed [--rounds 5] [--keys 1000000]

`growth` prints the CPU time per key of SET, MGET and DEL, with `--keys` keys and with ten times as many.
`mixed` uses pipelines of 16 with skewed keys, mixed reads and writes, long values, and more data than memory.
All servers run in each round, and the figures are medians of the rounds.

Kvorum (the binary in KVORUM, if set) runs with `--durability written`, and Redis with an append-only file
that is synced every second.
"""
import sys
from statistics import median
from typing import NamedTuple

from kvbench.comparison import rate_and_cost, start_server
from kvtools.harness.cluster import Cluster
from kvtools.harness.options import argument_parser
from kvtools.harness.server import Server
from kvtools.harness.usage import cpu_us, settle
from kvtools.loads.kvorum_bench import Bench

parser = argument_parser(__doc__, rounds=5, keys=1_000_000)
parser.add_argument("what", choices=["growth", "mixed"])
options = parser.parse_args()

NAMES = ("kvorum", "redis")
SET = "SET key:__rand_int__ " + "v" * 100
MANY = 100


class Data(NamedTuple):
    name: str
    keys: int
    value_bytes: int
    # Flags for Kvorum.
    flags: tuple[str, ...]
    # For each load, the percentage of reads and the Zipf exponent of the keys.
    loads: list[tuple[int, float]]


def start(cluster: Cluster, name: str, *flags: str) -> Server:
    # A rewrite of Redis' append-only file would take a core from the server that is being measured.
    return start_server(cluster, name, *(flags if name == "kvorum" else ("--auto-aof-rewrite-percentage", "0")))


def growth(cluster: Cluster) -> None:
    stores = [(start(cluster, name), keys) for name in NAMES for keys in (options.keys, 10 * options.keys)]
    for server, keys in stores:
        rate_and_cost(server, "MSET" + SET.removeprefix("SET") * MANY, 1, 2 * keys // MANY, keys)
    many = " key:__rand_int__" * MANY
    # Each row has a command, its pipeline depth, the keys per command and the keys per round. All rounds
    # together delete less than half of the smaller store.
    rows = [("MGET" + many, 1, MANY, options.keys), (SET, 16, 1, options.keys // 2), ("DEL" + many, 1, MANY, options.keys // 2 // (options.rounds + 1))]
    print(f"CPU µs per key, with {options.keys} keys and ten times as many")
    for command, pipeline, each, count in rows:
        def one_round(command: str = command, pipeline: int = pipeline, each: int = each, count: int = count) -> list[float]:
            return [rate_and_cost(server, command, pipeline, count // each, keys)[1] / each for server, keys in stores]

        one_round()
        settle([server for server, _ in stores])
        costs = [median(column) for column in zip(*(one_round() for _ in range(options.rounds)))]
        cells = [f"{name} {few:.2f}, {more:.2f}: {more / few:.2f} times" for name, few, more in zip(NAMES, costs[::2], costs[1::2])]
        print(f"{command.split()[0]:5}", "   ".join(cells), flush=True)


def drive(cluster: Cluster, server: Server, data: Data, *flags: object) -> tuple[float, float]:
    """Runs a load, and returns the operations per second and the CPU µs per operation."""
    before = cpu_us(server)
    found = Bench(cluster, [server], "--keys", data.keys, "--value-bytes", data.value_bytes, "--pipeline", 16, *flags).result()
    if found.remarks:
        sys.exit(f"{server.name}: {found.remarks}")
    return found.rate, (cpu_us(server) - before) / found.operations


def mixed(cluster: Cluster, data: Data) -> None:
    servers = [start(cluster, name, *data.flags) for name in NAMES]
    for server in servers:
        drive(cluster, server, data, "--get", 0, "--requests", 2 * data.keys, "--seconds", 600)
        drive(cluster, server, data, "--get", 100, "--seconds", 1)
    for reads, skew in data.loads:
        settle(servers)
        rounds = [[drive(cluster, server, data, "--get", reads, "--zipf", skew, "--seconds", 1, "--seed", 2 + seed) for server in servers] for seed in range(options.rounds)]
        rate = median(ours[0] / theirs[0] for ours, theirs in rounds)
        costs = ", ".join(f"{median(cost for _, cost in column):.2f}" for column in zip(*rounds))
        print(f"{data.name}, {reads} % reads, skew {skew}: rate to Redis {rate:.2f}, CPU µs {costs}", flush=True)


MIXED = [
    Data("100 B", options.keys, 100, (), [(100, 0.99), (95, 0.99), (50, 0.99), (50, 0)]),
    Data("4 KiB", options.keys // 20, 4096, (), [(100, 0), (50, 0)]),
    Data("100 B, 128 MiB of memory", options.keys, 100, ("--memory", "128MiB"), [(100, 0.99), (100, 0)]),
]
if options.what == "growth":
    with Cluster() as running:
        growth(running)
else:
    for stored in MIXED:
        with Cluster() as running:
            mixed(running, stored)

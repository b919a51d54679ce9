"""Measures how fast `kvorum migrate` applies a stream, and what the source's application notices of a transfer."""

import statistics
import subprocess
import time
from collections.abc import Callable

from kvbench.import_speed import make_files, measure, pipe
from kvbench.tables import heading
from kvtools.ci.transfer.rig import Client
from kvtools.ci.transfer.sources import info
from kvtools.harness.cluster import Cluster
from kvtools.harness.options import argument_parser
from kvtools.harness.processes import kill
from kvtools.harness.wait import until


def start(cluster: Cluster, *words: str) -> subprocess.Popen[bytes]:
    process = subprocess.Popen([cluster.program, *words], cwd=cluster.directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    cluster.cleanup.callback(kill, process)
    return process


def start_source(cluster: Cluster) -> Client:
    source = Client(cluster.start_peer("redis-server").resp)
    source("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    return source


def await_mark(source: Client, target: Client) -> None:
    mark = b"%d" % source("INCR", "mark")
    until("the target has caught up", 600, lambda: target("GET", "mark") == mark, every=0.02)


def rates(kind: str, keys: int) -> tuple[float, float]:
    """Returns the commands a second of `redis-cli --pipe`, and of a migration that finds them all in the backlog."""
    with Cluster() as scratch, Cluster() as cluster:
        commands, _ = make_files(scratch, kind, keys)
        piped = measure(1, commands, uses_pipe=True)
        source, target = start_source(cluster), Client(cluster.start(1)[0].resp)
        source("CONFIG", "SET", "repl-backlog-size", "1gb")
        words = "migrate", f"redis://{source.address}", "--resp", target.address
        process = start(cluster, *words)
        for _ in range(2):
            await_mark(source, target)
        kill(process)
        pipe(source.address, commands)
        began = time.monotonic()
        start(cluster, *words)
        await_mark(source, target)
        return keys / piped, keys / (time.monotonic() - began)


def observe(name: str, source: Client, is_over: Callable[[], bool], *write: str) -> None:
    """Prints the latency of a client, and how much the source's memory grows."""
    times, memory = [], [info(source, "used_memory")]
    while not is_over():
        began = time.monotonic()
        source.pipeline(command.split() for command in write)
        times.append((time.monotonic() - began) * 1000)
        memory.append(info(source, "used_memory"))
        time.sleep(0.005)
    percentiles = statistics.quantiles(times, n=100, method="inclusive")
    print(f"| {name} | {percentiles[49]:.1f} | {percentiles[98]:.1f} | {(max(memory) - memory[0]) / 2**20:.1f} |", flush=True)


def after(seconds: float) -> Callable[[], bool]:
    end = time.monotonic() + seconds
    return lambda: time.monotonic() > end


def impact(keys: int) -> None:
    heading("the source during", "median, ms", "p99, ms", "extra memory, MiB")
    with Cluster() as scratch, Cluster() as cluster:
        source, target = start_source(cluster), Client(cluster.start(1)[0].resp)
        pipe(source.address, make_files(scratch, "hashes", keys)[0])
        sides = f"redis://{source.address}", "--resp", target.address
        observe("nothing, `INCR`", source, after(2), "INCR n")
        process = start(cluster, "import", *sides, "--scan", "--into", "1")
        observe("an import, `INCR`", source, lambda: process.poll() is not None, "INCR n")
        start(cluster, "migrate", *sides)
        observe("the copy, `INCR`", source, lambda: bool(target("EXISTS", "kvorum-migrate:position")), "INCR n")
        observe("following, `INCR` and `WAIT 1`", source, after(3), "INCR n", "WAIT 1 0")
        process = start(cluster, "migrate", "--switch")
        observe("the comparison, `GET`", source, lambda: process.poll() is not None, "GET n")


def main() -> None:
    options = argument_parser(__doc__, keys=500_000, rounds=3).parse_args()
    heading("thousand commands a second", "`redis-cli --pipe`", "`kvorum migrate`")
    for kind in ("strings", "hashes"):
        rounds = [rates(kind, options.keys) for _ in range(options.rounds)]
        print(f"| {kind} |", *(f"{statistics.median(column) / 1000:.0f} |" for column in zip(*rounds)), flush=True)
    impact(options.keys)


if __name__ == "__main__":
    main()

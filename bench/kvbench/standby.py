"""Measures the lag of a standby at half of its source's highest rate of writes, and the duration of a switch.

    scripts/bench/standby [--round-trip-ms 40] [--seconds 15] [--memory 2GiB] [--shared-cores] [--whole-cluster]

The highest rate is that of SET with history over the same time, before there is a standby. A probe writes the time to the source, and the lag is the
age of the time that the standby has. Both sites run on this machine, each on half of its cores, because a real standby takes no CPU
time from its source. The clients run with the source. KVORUM names the binary.
"""
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster
from kvtools.harness.options import Options, argument_parser
from kvtools.harness.regions import Site
from kvtools.harness.usage import cpu_us
from kvtools.loads.kvorum_bench import Bench, Summary

PROBE_SECONDS = 0.01
CORES = sorted(os.sched_getaffinity(0))


def start_site(cluster: Cluster, size: int, options: Options, cores: list[int]) -> Site:
    """Starts a site on `cores`, on which the caller's later threads and processes also run."""
    os.sched_setaffinity(0, CORES if options.shared_cores else cores)
    return Site(cluster.start(size, "--memory", options.memory), options.round_trip_ms / 1000, options.whole_cluster)


def write(cluster: Cluster, site: Site, depth: int, seconds: int, *flags: object) -> Summary:
    summary = Bench(cluster, site.nodes, "--get", 0, "--keys", 1_000_000, "--pipeline", depth, "--seconds", seconds, *flags).result()
    if summary.remarks:
        sys.exit(summary.remarks)
    return summary


def measure(options: Options, size: int, depth: int) -> None:
    with Cluster() as east, Cluster() as west, ThreadPoolExecutor(1) as pool:
        standby = start_site(west, size, options, CORES[len(CORES) // 2:])
        source = start_site(east, size, options, CORES[:(len(CORES) + 1) // 2])
        source.call("NAMESPACE", "SET", 0, "history", "1h")
        highest = write(east, source, depth, options.seconds).rate
        standby.follow(source)
        standby.catch_up()
        begun, lags, before = time.monotonic(), [], [cpu_us(*site.nodes) for site in (source, standby)]
        load = pool.submit(write, east, source, depth, options.seconds, "--rate", int(highest / 2))
        with source.node.connect() as writer, standby.node.connect() as reader:
            while not load.done():
                writer.call("SET", "probe", time.monotonic())
                written = float(reader.call("GET", "probe") or begun)
                lags.append(time.monotonic() - written)
                time.sleep(PROBE_SECONDS)
        standby.catch_up()
        cpu = [(cpu_us(*site.nodes) - earlier) / load.result().operations for site, earlier in zip((source, standby), before)]
        begun = time.monotonic()
        source.act("SWITCH")
        rates, switch = f"{highest:,.0f} · {load.result().rate:,.0f}", time.monotonic() - begun
        row(str(size), str(depth), rates, f"{median(lags):.2f} · {max(lags):.2f} s", f"{cpu[0]:.1f} · {cpu[1]:.1f} µs", f"{switch:.2f} s")


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--round-trip-ms", type=float, default=40)
    parser.add_argument("--seconds", type=int, default=15)
    parser.add_argument("--memory", default="2GiB")
    parser.add_argument("--shared-cores", action="store_true", help="let both sites use all cores")
    parser.add_argument("--whole-cluster", action="store_true", help="link the clusters instead of database 0")
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3])
    parser.add_argument("--pipelines", type=int, nargs="+", default=[1, 16])
    options = parser.parse_args()
    heading("nodes at each site", "pipeline", "writes/s, highest · measured", "lag, median · highest", "CPU per write, source · standby", "switch")
    for size in options.nodes:
        for depth in options.pipelines:
            measure(options, size, depth)


if __name__ == "__main__":
    main()

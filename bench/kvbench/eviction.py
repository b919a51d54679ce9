"""Compares the hit rate of a Kvorum cache with that of a Redis that holds as many keys, and with exact LRU.

    scripts/bench/with-peers scripts/bench/eviction [--mib 64] [--value-bytes 1000] [--memory 256MiB] [--groups N]

The client reads keys with a Zipf distribution of 0.99, of which a tenth fit in `max-size`, and writes each key that it
misses. It stops when it has written ten times `max-size`. Redis then gets the same requests. Figures are for the time
after the first two times `max-size`. With `--groups`, Kvorum is a cluster of three nodes, and halfway through, the
node that leads the most groups is killed, unless the client is connected to it.

Fails if Kvorum refuses a write, if its size leaves 70 to 110 % of `max-size`, or if its hit rate is more than 3 points
below that of Redis.
"""

import itertools
import random
import statistics
import sys
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from kvbench.comparison import installed_servers, start_server
from kvbench.tables import heading
from kvtools.harness.cluster import Cluster
from kvtools.harness.groups import set_groups
from kvtools.harness.options import Options, argument_parser
from kvtools.harness.resp import Connection, Error

PIPELINE = 100
ZIPF_EXPONENT = 0.99
# The multiples of `max-size` that are written in all, and before the measurement begins.
WRITTEN, WARM_UP = 10, 2
# The number of times that the size is sampled while `max-size` is written once.
SAMPLES_PER_TURNOVER = 25
# What Kvorum counts for a key of this benchmark beside its value.
ENTRY_OVERHEAD_BYTES = len("key:00000000") + 17 + 2


@dataclass
class Result:
    pipelines: int = 0
    # The number of pipelines before the measurement.
    warm_up: int = 0
    hits: int = 0
    refused: int = 0
    seconds: float = 0
    slowest_write_ms: float = 0
    key_counts: list[int] = field(default_factory=list)

    @property
    def hit_percent(self) -> float:
        return 100 * self.hits / ((self.pipelines - self.warm_up) * PIPELINE)

    @property
    def mean_keys(self) -> int:
        return round(statistics.mean(self.key_counts))


class Workload:
    """A repeatable sequence of requests."""

    def __init__(self, size_bytes: int, value_bytes: int) -> None:
        self.capacity = size_bytes // (value_bytes + ENTRY_OVERHEAD_BYTES)
        # Shuffled, so that the order of the keys says nothing about their popularity.
        self.keys = [f"key:{number:08}" for number in range(10 * self.capacity)]
        dice = random.Random(1)
        dice.shuffle(self.keys)
        self.weights = list(itertools.accumulate(rank**-ZIPF_EXPONENT for rank in range(1, len(self.keys) + 1)))
        # Random values, so that compression does not hide the size of the files.
        self.values = [dice.randbytes(value_bytes).decode("latin-1") for _ in range(1009)]

    def pipelines(self) -> Iterator[list[str]]:
        dice = random.Random(2)
        while True:
            yield dice.choices(self.keys, cum_weights=self.weights, k=PIPELINE)

    def serve(self, connection: Connection, keys: list[str], result: Result) -> int:
        """Reads the keys and writes the missing ones. Returns the number of writes."""
        replies = connection.pipeline(*(["GET", key] for key in keys))
        missing = [key for key, reply in zip(keys, replies, strict=True) if not isinstance(reply, str)]
        begun = time.monotonic()
        for reply in connection.pipeline(*(["SET", key, random.choice(self.values)] for key in missing)):
            if isinstance(reply, Error) and not reply.expected:
                if reply.code != "OOM":
                    sys.exit(f"SET failed: {reply.text}")
                result.refused += 1
        result.slowest_write_ms = max(result.slowest_write_ms, (time.monotonic() - begun) * 1e3)
        result.pipelines += 1
        result.hits += len(keys) - len(missing) if result.pipelines > result.warm_up else 0
        return len(missing)


def sample_keys(connection: Connection, result: Result) -> None:
    if isinstance(keys := connection.pipeline(["DBSIZE"])[0], int):
        result.key_counts.append(keys)


def run_kvorum(workload: Workload, connection: Connection, on_sample: Callable[[float], None]) -> Result:
    """Calls `on_sample` with the fraction of the run that has passed."""
    result, written, sampled, begun = Result(warm_up=sys.maxsize), 0, 0, time.monotonic()
    for keys in workload.pipelines():
        written += workload.serve(connection, keys, result)
        if written >= WRITTEN * workload.capacity:
            break
        if written >= WARM_UP * workload.capacity and written - sampled >= workload.capacity / SAMPLES_PER_TURNOVER:
            result.warm_up, sampled = min(result.warm_up, result.pipelines), written
            sample_keys(connection, result)
            on_sample(written / (WRITTEN * workload.capacity))
    result.seconds = time.monotonic() - begun
    return result


def run_redis(workload: Workload, connection: Connection, like: Result) -> Result:
    # The limit is the memory that Redis needs for as many keys as Kvorum has held.
    for start in range(0, like.mean_keys, PIPELINE):
        keys = workload.keys[start : min(start + PIPELINE, like.mean_keys)]
        connection.pipeline(*(["SET", key, workload.values[0]] for key in keys))
    memory = dict(line.split(":", 1) for line in connection.pipeline(["INFO", "memory"])[0].splitlines()[1:])
    limit = ["CONFIG", "SET", "maxmemory", memory["used_memory"], "maxmemory-policy", "allkeys-lru"]
    if (replies := connection.pipeline(["FLUSHALL"], limit)) != ["OK", "OK"]:
        sys.exit(f"Redis refuses the limit: {replies}")
    result, begun = Result(warm_up=like.warm_up), time.monotonic()
    for keys in itertools.islice(workload.pipelines(), like.pipelines):
        workload.serve(connection, keys, result)
        if result.pipelines > result.warm_up and result.pipelines % 20 == 0:
            sample_keys(connection, result)
    result.seconds = time.monotonic() - begun
    return result


def simulate_lru(workload: Workload, like: Result) -> Result:
    result = Result(pipelines=like.pipelines, warm_up=like.warm_up, key_counts=[like.mean_keys])
    cache: OrderedDict[str, None] = OrderedDict()
    for number, keys in enumerate(itertools.islice(workload.pipelines(), like.pipelines)):
        result.hits += sum(key in cache for key in keys) if number >= like.warm_up else 0
        for key in keys:
            cache[key] = None
            cache.move_to_end(key)
        while len(cache) > result.key_counts[0]:
            cache.popitem(last=False)
    return result


def table_bytes(data: Path) -> int:
    total = 0
    for file in itertools.chain(data.rglob("tables/*"), data.rglob("blobs/*")):
        try:
            total += file.stat().st_size
        except FileNotFoundError:
            # Compaction has deleted the file since it was listed.
            pass
    return total


def measure_kvorum(cluster: Cluster, workload: Workload, options: Options) -> tuple[Result, int]:
    """Returns the result, and the largest size of one node's table and blob files."""
    nodes = cluster.start(3 if options.groups else 1, "--memory", options.memory, "--durability", "written")
    if options.groups:
        set_groups(nodes, [0], options.groups)
    gateway, others, sizes = nodes[0], nodes[1:], []
    gateway.call("CONFIG", "SET", "maxmemory", f"{options.mib}mb", "maxmemory-policy", "allkeys-lru")

    def on_sample(progress: float) -> None:
        sizes.append(table_bytes(gateway.data))
        if progress >= 0.5 and len(others) == 2:
            leaders = gateway.leaders()
            others.sort(key=lambda node: leaders.count(node.name))
            print(f"killing {others[-1].name}; the leaders are {', '.join(leaders)}\n")
            others.pop().kill()

    return run_kvorum(workload, gateway.connect(), on_sample), max(sizes)


def main() -> None:
    parser = argument_parser(__doc__, value_bytes=1000)
    parser.add_argument("--mib", type=int, default=64, help="max-size in MiB")
    parser.add_argument("--memory", default="256MiB", help="the memory setting of each node")
    parser.add_argument("--groups", type=int, default=0, help="replica groups in a cluster of three nodes")
    options = parser.parse_args()
    installed_servers()
    workload = Workload(options.mib << 20, options.value_bytes)
    with Cluster() as cluster:
        kvorum, file_bytes = measure_kvorum(cluster, workload, options)
    with Cluster() as cluster:
        server = start_server(cluster, "redis", "--appendonly", "no")
        redis = run_redis(workload, server.connect(), kvorum)
    heading("", "hit rate", "keys, mean", "`OOM`", "reads/s", "slowest pipeline of writes")
    for name, result in (("Kvorum", kvorum), ("Redis", redis)):
        rate = result.pipelines * PIPELINE / result.seconds
        print(f"| {name} | {result.hit_percent:.1f} % | {result.mean_keys:,} | {result.refused} | {rate:,.0f} | {result.slowest_write_ms:.0f} ms |")
    print(f"| exact LRU | {simulate_lru(workload, kvorum).hit_percent:.1f} % | {kvorum.mean_keys:,} | | | |")
    least, most = (100 * keys / workload.capacity for keys in (min(kvorum.key_counts), max(kvorum.key_counts)))
    print(f"\nsize: {least:.1f} to {most:.1f} % of max-size; files: at most {file_bytes / (options.mib << 20):.1f} times max-size")
    if kvorum.refused or least < 70 or most > 110 or kvorum.hit_percent < redis.hit_percent - 3:
        sys.exit("a target was missed")


if __name__ == "__main__":
    main()

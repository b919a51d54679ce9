"""Measures selective searches on 100,000 and a million hashes with --memory 256MiB, and compares the rate of indexing
with the highest rate of writes.

    scripts/bench/search [--small 100000] [--large 1000000] [--searches 2000]

Each search has ten matches at either size. KVORUM names the binary.
"""
import random
import time
from collections.abc import Callable
from functools import partial

from kvbench.comparison import fill, rate_and_cost, start_server
from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster
from kvtools.harness.options import argument_parser
from kvtools.harness.resp import Command
from kvtools.harness.server import Server
from kvtools.harness.usage import cpu_us
from kvtools.harness.wait import until

CREATE = "FT.CREATE orders PREFIX 1 order: SCHEMA customer TAG state TAG time NUMERIC note TEXT".split()
SEARCHES: dict[str, Callable[[int], Command]] = {
    "one tag": lambda customer: [f"@customer:{{c{customer}}}"],
    "with a tag that all have, sorted": lambda customer: [f"@state:{{paid}} @customer:{{c{customer}}}", "SORTBY", "time"],
    "a range of numbers": lambda customer: [f"@time:[{customer * 10} {customer * 10 + 9}]"],
    "a word, ranked": lambda customer: [f"word{customer}"],
    "with a word that all have, ranked": lambda customer: [f"parcel word{customer}"],
}


def order(number: int) -> Command:
    customer = number // 10
    return ["HSET", f"order:{number:012}", "customer", f"c{customer}", "state", "paid", "time", number, "note", f"parcel,word{customer}", "address", "x" * 200]


def is_indexed(server: Server) -> bool:
    reply = server.call("FT.INFO", "orders")
    return bool(reply[reply.index("indexing") + 1] == 0)


def seconds_to_index(server: Server) -> float:
    start = time.perf_counter()
    server.call(*CREATE)
    # FT.INFO scans the shards that are not indexed yet, which would slow the indexer.
    until("the index is complete", 3600, lambda: is_idle(server) and is_indexed(server))
    return time.perf_counter() - start


def is_idle(server: Server) -> bool:
    before = cpu_us(server)
    time.sleep(0.2)
    return cpu_us(server) - before < 20_000


def search_cost(server: Server, search: Callable[[int], Command], documents: int, count: int) -> float:
    """Returns the CPU µs of a search for a random customer."""
    with server.connect(60) as connection:
        before = cpu_us(server)
        for _ in range(count):
            assert connection.call("FT.SEARCH", "orders", *search(random.randrange(documents // 10)))[0] == 10
        return (cpu_us(server) - before) / count


def main() -> None:
    options = argument_parser(__doc__, small=100_000, large=1_000_000, searches=2000).parse_args()
    costs = {}
    heading("documents", "indexed per second", "written per second without an index", "ratio")
    for documents in (options.small, options.large):
        with Cluster() as cluster:
            server = start_server(cluster, "kvorum", "--memory", "256MiB")
            fill(server, map(order, range(documents)))
            until("compaction has ended", 600, partial(is_idle, server))
            indexed = documents / seconds_to_index(server)
            costs[documents] = [search_cost(server, search, documents, options.searches) for search in SEARCHES.values()]

            server.call("FT.DROPINDEX", "orders")
            write = " ".join(map(str, ["HSET", "order:__rand_int__", *order(documents)[2:]]))
            written, _ = rate_and_cost(server, write, 16, 500_000, documents)
            row(f"{documents:,}", f"{indexed:,.0f}", f"{written:,.0f}", f"{indexed / written:.2f}")

    heading("search", f"CPU µs with {options.small:,}", f"with {options.large:,}", "ratio")
    for name, small, large in zip(SEARCHES, costs[options.small], costs[options.large], strict=True):
        row(name, f"{small:.0f}", f"{large:.0f}", f"{large / small:.2f}")


if __name__ == "__main__":
    main()

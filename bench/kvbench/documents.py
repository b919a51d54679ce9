"""Compares JSON.GET and JSON.SET of documents of 1 KB with kvrocks, whole and by path.

    scripts/bench/with-peers scripts/bench/documents [--keys 20000] [--requests 40000] [--rounds 3]

Ratios refer to kvrocks. KVORUM names the binary.
"""
import json
from statistics import median

from kvbench.comparison import fill, rate_and_cost, start_server
from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster
from kvtools.harness.options import argument_parser

ITEMS = [{"sku": f"SKU-{number:06}", "title": "a-product-with-a-name", "quantity": number, "price": 12.5 + number, "tags": ["red", "large"]} for number in range(9)]
DOCUMENT = json.dumps({"id": 1, "customer": {"name": "Ada", "city": "London"}, "paid": False, "items": ITEMS}, separators=(",", ":"))
KEY = "key:__rand_int__"
WORKLOADS = {
    "`JSON.GET`, whole": f"JSON.GET {KEY} $",
    "`JSON.GET`, by path": f"JSON.GET {KEY} $.items[4].price",
    "`JSON.SET`, whole": f"JSON.SET {KEY} $ {DOCUMENT}",
    "`JSON.SET`, by path": f"JSON.SET {KEY} $.items[4].quantity 7",
}


def main() -> None:
    options = argument_parser(__doc__, keys=20_000, requests=40_000, rounds=3).parse_args()
    with Cluster() as cluster:
        servers = [start_server(cluster, name) for name in ("kvorum", "kvrocks")]
        for server in servers:
            fill(server, (["JSON.SET", f"key:{number:012}", "$", DOCUMENT] for number in range(options.keys)))

        heading("workload", "pipeline", "rate ratio", "CPU µs, Kvorum · kvrocks")
        for name, command in WORKLOADS.items():
            for depth in (1, 16):
                rounds = [[rate_and_cost(server, command, depth, options.requests, options.keys) for server in servers] for _ in range(options.rounds)]
                ratio = median(own[0] / peer[0] for own, peer in rounds)
                costs = [median(each[index][1] for each in rounds) for index in (0, 1)]
                row(name, str(depth), f"{ratio:.2f}", f"{costs[0]:.1f} · {costs[1]:.1f}")


if __name__ == "__main__":
    main()

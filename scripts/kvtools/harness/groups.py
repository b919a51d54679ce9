"""Divides the databases of a cluster into replica groups, and watches the transactions across them."""

import itertools
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from kvtools.harness.cross_group import RELEASE_SECONDS, TRANSACTIONS, leftovers, total
from kvtools.harness.node import Node
from kvtools.harness.resp import Error
from kvtools.harness.wait import until

# Successive numbers need splits, merges, and both at once.
CHANGING_COUNTS = [2, 5, 3, 1, 4]


def set_groups(nodes: Sequence[Node], databases: list[int], count: int) -> None:
    """Waits until all nodes see each database divided into `count` groups."""
    for database in databases:
        with nodes[0].connect() as connection:
            connection.call("NAMESPACE", "SET", database, "groups", count)
            # A database has no groups until its first use.
            connection.call("SELECT", database)
            connection.call("DEL", "unused")

    def is_divided(node: Node, database: int) -> bool:
        return len(node.groups(database)) == count == len(node.leaders(database))

    for node, database in itertools.product(nodes, databases):
        until(f"database {database} has {count} groups", 120, lambda: is_divided(node, database))


def wait_spread(nodes: Sequence[Node], count: int) -> None:
    """Waits until the leaders of the `count` groups of database 0 are spread evenly."""
    until("the leaders are spread", 120, lambda: is_spread(nodes[0].leaders(), count, len(nodes)), every=0.2)


def wait_steady(observers: Sequence[Node], seconds: float = 15) -> None:
    """Waits until the clusters of these nodes have moved no leader or replica of database 0 for `seconds`."""
    seen: object = None
    since = time.monotonic()

    def is_steady() -> bool:
        nonlocal seen, since
        places = [(group["leader"], group["members"]) for node in observers for group in node.groups()]
        if places != seen:
            seen, since = places, time.monotonic()
        return time.monotonic() - since >= seconds

    until("the groups stay in place", 600, is_steady, every=1)


def is_spread(leaders: list[str], groups: int, nodes: int) -> bool:
    shares = Counter(leaders).values()
    return len(leaders) == groups and len(shares) == min(groups, nodes) and max(shares) - min(shares) <= 1


@contextmanager
def regrouping(node: Node, databases: list[int]) -> Iterator[None]:
    """Requests another number of groups every second. Fails unless the groups of each database really change."""
    stopping = threading.Event()
    seen: dict[int, list[int]] = {database: [] for database in databases}

    def keep_requesting() -> None:
        # A request waits while the control plane has no leader.
        with node.connect(timeout=60) as connection:
            for count in itertools.takewhile(lambda _: not stopping.wait(1), itertools.cycle(CHANGING_COUNTS)):
                namespaces = [group["namespace"] for group in node.get_json("/v1/cluster", timeout=10)["groups"]]
                for database in databases:
                    seen[database].append(namespaces.count(str(database)))
                    reply = connection.pipeline(["NAMESPACE", "SET", database, "groups", count])[0]
                    assert not isinstance(reply, Error) or reply.expected, f"NAMESPACE SET returned {reply}"

    with ThreadPoolExecutor(1) as pool:
        requester = pool.submit(keep_requesting)
        try:
            yield
        finally:
            stopping.set()
        requester.result()
    changes = [sum(before != after for before, after in itertools.pairwise(counts)) for counts in seen.values()]
    print(f"the groups of each database changed {min(changes)} to {max(changes)} times", flush=True)
    assert all(changes), "the groups of a database never changed"


def crossed(nodes: Iterable[Node]) -> float:
    """Returns the number of transactions across groups since the nodes started."""
    return sum(total(node.get("/metrics"), TRANSACTIONS) for node in nodes)


def check_crossed_and_released(nodes: Sequence[Node]) -> None:
    """Checks that transactions have crossed groups, and have left no lock or record behind."""
    assert crossed(nodes) > 0, "no transaction has crossed groups"

    def remaining() -> dict[str, dict[str, float]]:
        return {node.name: found for node in nodes if (found := leftovers(node.get("/metrics")))}

    until("no lock or record remains", RELEASE_SECONDS, lambda: not remaining(), every=0.2, explain=remaining)

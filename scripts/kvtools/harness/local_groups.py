"""Divides the databases of a local cluster into replica groups, and watches the transactions across them."""

import itertools
import threading
import urllib.request
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any

from kvtools.harness.cluster_net import until
from kvtools.harness.cross_group import RELEASE_SECONDS, TRANSACTIONS, leftovers, total
from kvtools.harness.local_nodes import Node
from kvtools.harness.resp import Command, Connection, Error, errors_in

# Successive numbers need splits, merges, and both at once.
CHANGING_COUNTS = [2, 5, 3, 1, 4]


def connect(node: Node) -> Connection:
    host, _, port = node.resp.rpartition(":")
    return Connection(host, int(port))


def call(node: Node, *commands: Command) -> Any:
    """Returns the last reply of a pipeline. Raises if any reply is an error."""
    with closing(connect(node)) as connection:
        replies = connection.pipeline(*commands)
    assert not errors_in(replies), f"{node.name} returned {replies} to {commands}"
    return replies[-1]


def metrics(node: Node) -> str:
    with urllib.request.urlopen(f"http://{node.http}/metrics", timeout=10) as response:
        return str(response.read().decode())


def serving_groups(node: Node, database: int) -> list[dict[str, Any]]:
    """Returns the groups of a database that have a leader and are not sealed."""
    groups = (node.status() or {"groups": []})["groups"]
    return [group for group in groups if group["namespace"] == str(database) and group["led"] and not group["sealed"]]


def set_groups(nodes: list[Node], databases: list[int], count: int) -> None:
    """Waits until all nodes see each database divided into `count` groups."""
    for database in databases:
        call(nodes[0], ["NAMESPACE", "SET", database, "groups", count])
        # A database has no groups until its first use.
        call(nodes[0], ["SELECT", database], ["DEL", "unused"])

    def is_divided(node: Node, database: int) -> bool:
        groups = [group for group in (node.status() or {"groups": []})["groups"] if group["namespace"] == str(database)]
        return len(groups) == count == len(serving_groups(node, database))

    for node, database in itertools.product(nodes, databases):
        until(f"database {database} has {count} groups", 120, lambda: is_divided(node, database))


@contextmanager
def regrouping(node: Node, databases: list[int]) -> Iterator[None]:
    """Requests another number of groups every second. Fails unless the groups of each database really change."""
    stopping = threading.Event()
    seen: dict[int, list[int]] = {database: [] for database in databases}

    def keep_requesting() -> None:
        with closing(connect(node)) as connection:
            # A request waits while the control plane has no leader.
            connection.socket.settimeout(60)
            for count in itertools.takewhile(lambda _: not stopping.wait(1), itertools.cycle(CHANGING_COUNTS)):
                namespaces = [group["namespace"] for group in node.status()["groups"]]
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
    return sum(total(metrics(node), TRANSACTIONS) for node in nodes)


def check_crossed_and_released(nodes: list[Node]) -> None:
    """Checks that transactions have crossed groups, and have left no lock or record behind."""
    assert crossed(nodes) > 0, "no transaction has crossed groups"
    for node in nodes:
        try:
            until("no lock or record remains", RELEASE_SECONDS, lambda: not leftovers(metrics(node)), every=0.2)
        except TimeoutError as error:
            raise AssertionError(f"{node.name} still has {leftovers(metrics(node))}") from error

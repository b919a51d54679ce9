"""What the scenarios of standbys and of the feed share."""

import subprocess
from typing import Any

from kvtools.ci.history.commands import KEYS, Writes
from kvtools.ci.history.rig import assert_equal, read_all, send
from kvtools.harness.cluster import Cluster, start_together
from kvtools.harness.groups import set_groups
from kvtools.harness.regions import Site
from kvtools.harness.resp import Command, Word
from kvtools.harness.wait import until

# Changes of large collections that leave purge markers, gaps and unchanged scores.
TRIMS = ["LTRIM l 140 -1", "LTRIM l 0 -140", "LINSERT l AFTER 150 v", "XTRIM x MAXLEN 40", "ZADD z 7 7", "ZINCRBY z 1 7", "HINCRBY t n 1", "XAUTOCLAIM x workers n 0 0"]


def start(cluster: Cluster, count: int = 1, *flags: str) -> Site:
    """Starts a node without a cluster, or several with four replica groups."""
    if count == 1:
        return Site([cluster.add(*flags, standalone=True).start()])
    nodes = cluster.start(count, *flags)
    set_groups(nodes, [0], 4)
    return Site(nodes)


def linked(cluster: Cluster, count: int, is_whole: bool, *flags: str) -> tuple[Site, Site]:
    """Starts a source and its standby, each with `count` nodes."""
    source, standby = (Site(start(cluster, count, *flags).nodes, is_whole=is_whole) for _ in range(2))
    standby.follow(source)
    # A switch is refused until the standby has made up for the time of its first copy.
    until("the standby has caught up", 60, lambda: float(standby.status()["lag_seconds"]) < 2, explain=standby.status)
    return source, standby


def run_in(site: Site, namespace: Word, *commands: Command) -> list[Any]:
    """Returns the replies to commands in a namespace, including errors."""
    with site.node.connect(60) as connection:
        connection.call("SELECT", namespace)
        return [connection.pipeline(command)[0] for command in commands]


def await_error(site: Site, text: str) -> None:
    until(f"the error says: {text}", 60, lambda: text in str(site.status()["error"]), explain=site.status)


def assert_refuses_write(site: Site, key: str) -> None:
    """A write that waits while a former primary steps down has its connection closed, and the next one is refused."""

    def is_refused() -> bool:
        reply = site.node.attempt("SET", key, 1)
        assert reply != "OK"
        return bool(reply.code == "READONLY")

    until("the write is refused", 30, is_refused)
    assert site.call("EXISTS", key) == 0


def has_copied_again(site: Site) -> bool:
    return any("must copy" in node.log.read_text() for node in site.nodes)


def lose(site: Site) -> None:
    site.cut()
    for node in site.nodes:
        node.kill()


def bring_back(site: Site) -> None:
    site.cut(False)
    start_together(site.nodes)


def write(site: Site, writes: Writes, count: int = 150) -> None:
    """Sends random requests, some of them in one pipeline, so that they share a commit."""
    with site.node.connect(60) as connection:
        for request in writes.large():
            send(connection, *request)
        for _ in range(count):
            commands: list[Command] = [command for _ in range(writes.random.choice([1, 1, 8])) for command in writes.request()]
            send(connection, *commands, *(writes.draw(TRIMS) if writes.random.random() < 0.1 else []))


def assert_same(source: Site, standby: Site) -> None:
    standby.catch_up()
    with source.node.connect(60) as one, standby.node.connect(60) as other:
        assert_equal("the standby", read_all(other), read_all(one))
        dumps = [["DUMP", key] for key in KEYS]
        assert send(one, *dumps) == send(other, *dumps)


def kvorum(site: Site, *words: str, status: int = 0) -> str:
    result = subprocess.run([site.node.program, *words, "--server", site.node.resp], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
    assert result.returncode == status, result.stdout
    return result.stdout

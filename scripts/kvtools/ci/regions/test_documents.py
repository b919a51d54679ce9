"""JSON documents and Bloom filters in the history, at a standby, and after a crash."""

from typing import Any

import pytest

from kvtools.ci.regions.rig import bring_back, kvorum, linked, lose, run_in
from kvtools.harness.cluster import Cluster
from kvtools.harness.regions import Site
from kvtools.harness.resp import Command

KEYS = ["order", "seen", "large", "moved"]


def contents(site: Site, *before: Command) -> list[Any]:
    return run_in(site, 0, *before, *(["DUMP", key] for key in KEYS))[len(before) :]


@pytest.mark.parametrize("count", [1, 3])
def test_documents(cluster: Cluster, count: int) -> None:
    """Both types reach a standby, survive kill -9, can be read in the past, and are restored by a rewind."""
    source, standby = linked(cluster, count, False)
    source.call("JSON.SET", "order", "$", '{"items":[],"total":0}')
    source.call("BF.MADD", "seen", *range(500))
    source.call("BF.INSERT", "large", "CAPACITY", 1_000_000, "ITEMS", *range(3000))
    source.call("COPY", "large", "moved")
    earlier = contents(source)
    cursor = source.call("CHANGES", "$")[0]

    transaction: list[Command] = [["MULTI"], ["JSON.ARRAPPEND", "order", "$.items", '"tea"'], ["JSON.NUMINCRBY", "order", "$.total", 2.5], ["BF.ADD", "seen", "tea"], ["EXEC"]]
    assert run_in(source, 0, *transaction)[-1] == [[1], "[2.5]", 1]
    script = "return {redis.call('JSON.TYPE', KEYS[1], '.total'), redis.call('BF.ADD', KEYS[2], 'tea')}"
    assert source.call("EVAL", script, 2, "order", "large") == ["number", 1]
    source.call("RENAME", "seen", "moved")
    later = contents(source)
    assert contents(source, ["ASOF", "CURSOR", cursor]) == earlier != later

    standby.catch_up()
    assert contents(standby) == later
    assert ": 0 differ" in kvorum(standby, "standby", "verify", "0")

    lose(source)
    bring_back(source)
    assert contents(source) == later
    kvorum(source, "rewind", "0", "--to", cursor, "--yes")
    standby.catch_up()
    assert contents(source) == contents(standby) == earlier

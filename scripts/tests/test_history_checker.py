"""Histories with known verdicts. A checker that accepted everything would otherwise go unnoticed."""

from dataclasses import replace

import pytest

from kvtools.torture.history import Outcome, Transaction, find_anomalies


def _transaction(name: str, appends: str = "", start: int = 0, outcome: Outcome = Outcome.COMMITTED, **reads: str) -> Transaction:
    """Keys and values are single characters: "x1 y2" appends 1 to x and 2 to y."""
    written = [(append[0], append[1]) for append in appends.split()]
    return Transaction(name, start, start + 1, outcome, written, [(key, list(values)) for key, values in reads.items()])


PIPELINE = [_transaction("a", "x1"), replace(_transaction("b", "y2"), follows="a")]
# The expected kind of anomaly, the history, and the final lists.
CASES: list[tuple[str | None, list[Transaction], dict[str, str]]] = [
    (None, [_transaction("a", "x1", x="1"), _transaction("b", x=""), _transaction("c", "x2", 2, x="1")], {"x": "12"}),
    (None, [_transaction("a", "x1", 0, Outcome.UNKNOWN), _transaction("b", "", 2, x="")], {"x": "1"}),
    ("lost", [_transaction("a", "x1")], {"x": ""}),
    ("duplicated", [_transaction("a", "x1")], {"x": "11"}),
    ("phantom", [], {"x": "1"}),
    ("aborted", [_transaction("a", "x1", 0, Outcome.ABORTED)], {"x": "1"}),
    ("partial", [_transaction("a", "x1 y1", 0, Outcome.UNKNOWN)], {"x": "1", "y": ""}),
    ("divergent", [_transaction("a", "x1"), _transaction("b", "x2", x="2")], {"x": "12"}),
    # A write cycle, circular information flow, write skew, a stale read, and writes against real time.
    ("cycle", [_transaction("a", "x1 y1"), _transaction("b", "x2 y2")], {"x": "12", "y": "21"}),
    ("cycle", [_transaction("a", "x1", y="2"), _transaction("b", "y2", x="1")], {"x": "1", "y": "2"}),
    ("cycle", [_transaction("a", "x1", y=""), _transaction("b", "y2", x="")], {"x": "1", "y": "2"}),
    ("cycle", [_transaction("a", "x1"), _transaction("b", "", 2), _transaction("c", "", 4, x="")], {"x": "1"}),
    ("cycle", [_transaction("a", "x1"), _transaction("b", "x2", 2)], {"x": "21"}),
    # A reader may see the first write of a pipeline without the second, but not the reverse.
    (None, [*PIPELINE, _transaction("c", x="1", y="")], {"x": "1", "y": "2"}),
    ("cycle", [*PIPELINE, _transaction("c", x="", y="2")], {"x": "1", "y": "2"}),
]


@pytest.mark.parametrize(("expected", "history", "contents"), CASES)
def test_verdict(expected: str | None, history: list[Transaction], contents: dict[str, str]) -> None:
    anomalies = find_anomalies(history, {key: list(values) for key, values in contents.items()})
    assert [anomaly.split()[0] for anomaly in anomalies] == ([expected] if expected else [])

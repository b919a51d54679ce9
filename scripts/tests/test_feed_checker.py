"""A correct feed with planted faults. A checker that accepted everything would otherwise go unnoticed."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

import pytest

from kvtools.torture.feed import Change, Delivery
from kvtools.torture.feed_checker import (
    Copy,
    Data,
    Period,
    Write,
    check_balances,
    check_consumer,
    check_copy,
    check_data,
    check_order,
    check_writes,
)
from kvtools.torture.history import Outcome

# The expected kind of anomaly, and the anomalies that a check finds.
Case = tuple[str | None, Iterable[str]]

WRITES = [
    Write({"x": "1"}, Outcome.COMMITTED, Period(0, 1)),
    Write({"x": "2", "y": "2"}, Outcome.COMMITTED, Period(2, 3)),
    Write({"x": "3"}, Outcome.ABORTED, Period(4, 5)),
    Write({"y": None}, Outcome.COMMITTED, Period(6, 7)),
    Write({"x": "4", "y": "4"}, Outcome.UNKNOWN, Period(8, 9)),
]
CORRECT = "x1 x2 y2 y-"


def _feed(text: str) -> list[Change]:
    """Keys and values are single characters: "x1 y- !" writes 1 to x, deletes y, and flushes."""

    def change(word: str) -> Change:
        if word == "!":
            return Change(word, 0, "flush", None, "none", None, None)
        if word[1] == "-":
            return Change(word, 0, "delete", word[0], "none", "0", None)
        return Change(word, 0, "write", word[0], "string", "1", None, word[1])

    return [change(word) for word in text.split()]


def _write_cases() -> Iterator[Case]:
    for expected, text in [
        (None, CORRECT), (None, "x1 y2 y- x2"), (None, f"{CORRECT} x4 y4"),
        ("missing", "x2 y2 y-"), ("missing", "x1 x2 y-"), ("missing", "x1 x2 y2"),
        ("repeated", "x1 x1 x2 y2 y-"), ("repeated", f"{CORRECT} y-"), ("repeated", f"{CORRECT} x1"),
        ("reordered", "x2 x1 y2 y-"), ("reordered", "x1 x2 y- y2"), ("reordered", "x1 x4 x2 y2 y- y4"),
        ("phantom", f"{CORRECT} x9"), ("phantom", f"{CORRECT} z1"), ("phantom", f"{CORRECT} x-"),
        ("aborted", f"{CORRECT} x3"), ("partial", f"{CORRECT} x4"), ("flushes", f"{CORRECT} !"),
    ]:
        yield expected, check_writes(_feed(text), WRITES, [], "")
    # A flush excuses only the writes that it overlaps.
    for expected, text in [(None, "! x2 y2 y-"), ("missing", "x1 ! y2 y-"), ("flushes", CORRECT)]:
        yield expected, check_writes(_feed(text), WRITES, [Period(0.5, 1.5)], "")


def _consumer_cases() -> Iterator[Case]:
    feed = _feed("x1 y2 ! x2")
    for expected, prefix, text in [
        (None, "", "x1 y2 ! x2"), (None, "y", "y2 !"), ("divergent", "y", "y2"), ("divergent", "y", "x1 y2 !"),
        ("divergent", "", "x1 ! x2"), ("divergent", "", "y2 x1 ! x2"), ("divergent", "", "x1 y2 ! x2 x2"),
    ]:
        yield expected, check_consumer(feed, [Delivery(change, True) for change in _feed(text)], prefix)
    for expected, with_values in [(None, False), ("divergent", True)]:
        yield expected, check_consumer(feed, [Delivery(replace(change, value=None), with_values) for change in feed], "")
    yield None, check_order(feed)
    yield "ambiguous", check_order(feed + feed[:1])
    yield "backwards", check_order([replace(feed[0], time=1), *feed[1:]])


def _data_cases() -> Iterator[Case]:
    yield None, check_data({}, _feed("z1 ! x1 y1 x2 y-"), {"x": "2"})
    wrong: list[Data] = [{}, {"x": "1"}, {"x": "2", "y": "2"}]
    for data in wrong:
        yield "unequal", check_data({}, _feed(CORRECT), data)
    copies: list[tuple[str | None, Data, str]] = [
        (None, {"x": "1"}, "x2 y2 y-"), ("unequal", {"x": "2"}, "x2 y2 y-"), ("divergent", {"x": "1"}, "x2 y-"),
        ("stale", {}, CORRECT), ("skipped", {"x": "2"}, "y2 y-"),
    ]
    for expected, data, rest in copies:
        yield expected, check_copy({}, _feed(CORRECT), WRITES, Copy("c", Period(1.2, 1.8), data), _feed(rest))


def _past_cases() -> Iterator[Case]:
    yield None, check_balances({"x": "3", "y": "7"}, 10, {"x": "3"})
    yield "partial", check_balances({"x": "3", "y": "5"}, 10, {})
    yield "partial", check_balances({"x": "10", "y": None}, 10, {})
    yield "unstable", check_balances({"x": "3", "y": "7"}, 10, {"x": "5", "y": "5"})


@pytest.mark.parametrize(("expected", "anomalies"), [*_write_cases(), *_consumer_cases(), *_data_cases(), *_past_cases()])
def test_verdict(expected: str | None, anomalies: Iterable[str]) -> None:
    assert [anomaly.split()[0] for anomaly in anomalies] == ([expected] if expected else [])

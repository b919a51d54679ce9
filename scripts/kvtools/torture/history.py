"""Checks a history of list-append transactions for strict serializability.

Appended values are unique, so the final contents of a list give the order of its writes, and each read gives
its own position in that order. The history is valid if these dependencies, real time and the order within
pipelines form no cycle.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise


class Outcome(Enum):
    COMMITTED = auto()
    ABORTED = auto()
    UNKNOWN = auto()


@dataclass
class Transaction:
    name: str
    start: float
    end: float
    outcome: Outcome
    appends: list[tuple[str, str]] = field(default_factory=list)
    reads: list[tuple[str, list[str]]] = field(default_factory=list)
    # The name of the acknowledged command that precedes this one in its pipeline.
    follows: str | None = None
    # Describes the request for the reader of a failed history.
    request: str = ""


Lists = dict[str, list[str]]
# The source, the target and the kind of a dependency. Integer vertices are points in time.
Edge = tuple[str | int, str | int, str]


def find_anomalies(history: list[Transaction], final: Lists) -> list[str]:
    """Returns a description of each anomaly, starting with the word for its kind."""
    # The dependencies are defined only if all reads and writes agree with the final lists.
    return [*_write_anomalies(history, final), *_read_anomalies(history, final)] or list(_cycle(history, final))


def _write_anomalies(history: list[Transaction], final: Lists) -> Iterator[str]:
    present = Counter((key, value) for key, values in final.items() for value in values)
    attempted = {append for transaction in history for append in transaction.appends}
    for append, times in present.items():
        if times > 1:
            yield f"duplicated append {append}"
        if append not in attempted:
            yield f"phantom append {append}"
    for transaction in history:
        missing = [append for append in transaction.appends if append not in present]
        visible = len(missing) < len(transaction.appends)
        if transaction.outcome is Outcome.COMMITTED and missing:
            yield f"lost appends {missing} of acknowledged {transaction.name}"
        elif transaction.outcome is Outcome.ABORTED and visible:
            yield f"aborted transaction {transaction.name} is visible: {transaction.appends}"
        elif visible and missing:
            yield f"partial transaction {transaction.name} lacks {missing}"


def _read_anomalies(history: list[Transaction], final: Lists) -> Iterator[str]:
    for transaction in history:
        for key, values in transaction.reads:
            if values != final[key][: len(values)]:
                yield f"divergent read of {key} by {transaction.name}: {values} is no prefix of {final[key]}"


def _data_edges(history: list[Transaction], final: Lists) -> Iterator[Edge]:
    writer = {append: transaction.name for transaction in history for append in transaction.appends}
    for key, values in final.items():
        for earlier, later in pairwise(values):
            yield writer[key, earlier], writer[key, later], "ww"
    for transaction in history:
        for key, values in transaction.reads:
            if values:
                yield writer[key, values[-1]], transaction.name, "wr"
            if len(values) < len(final[key]):
                yield transaction.name, writer[key, final[key][len(values)]], "rw"


def _time_edges(history: list[Transaction]) -> Iterator[Edge]:
    # A chain of commit times needs a linear number of edges; linking the transactions would need a quadratic one.
    committed = sorted((each for each in history if each.outcome is Outcome.COMMITTED), key=lambda each: each.end)
    ends = [transaction.end for transaction in committed]
    for point, transaction in enumerate(committed):
        yield transaction.name, point, "real-time"
        yield point, point + 1, "real-time"
    for transaction in history:
        if earlier := bisect_left(ends, transaction.start):
            yield earlier - 1, transaction.name, "real-time"


def _cycle(history: list[Transaction], final: Lists) -> Iterator[str]:
    pipelined: list[Edge] = [(each.follows, each.name, "pipeline") for each in history if each.follows]
    edges = [*_time_edges(history), *pipelined, *_data_edges(history, final)]
    kinds = {(source, target): kind for source, target, kind in edges if source != target}
    graph: TopologicalSorter[str | int] = TopologicalSorter()
    for source, target in kinds:
        graph.add(target, source)
    try:
        graph.prepare()
    except CycleError as error:
        steps = [f"{source} -{kinds[source, target]}->" for source, target in pairwise(error.args[1]) if isinstance(source, str)]
        yield f"cycle {' '.join(steps)} (back to the first)"

"""Compares the change feed and reads of the past with what clients wrote. Each anomaly begins with its kind."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise, zip_longest

from kvtools.torture.feed import Change, Delivery
from kvtools.torture.history import Outcome

# The feed has no elements of collections, so a write is identified by the value of a string, or else by a unique
# deadline. None stands for a deletion.
Mark = str | int | None
Data = dict[str, Mark]


@dataclass(frozen=True)
class Period:
    start: float
    end: float

    def overlaps(self, other: "Period") -> bool:
        return self.start <= other.end and other.start <= self.end


@dataclass(frozen=True)
class Write:
    """One request. Its keys have no other writer, and are never written again if its outcome is unknown."""

    marks: Data
    outcome: Outcome
    period: Period


@dataclass(frozen=True)
class Copy:
    """The data as of a cursor that `CHANGES $` returned during `period`."""

    cursor: str
    period: Period
    data: Data


def mark_of(change: Change) -> Mark:
    return change.expires_at if change.value is None else change.value


def check_writes(feed: Sequence[Change], writes: Sequence[Write], flushes: Sequence[Period], prefix: str) -> Iterator[str]:
    """Checks that the changes of the keys with `prefix` are exactly the committed writes, in order for each key."""
    by_key: dict[str, list[int]] = defaultdict(list)
    for index, write in enumerate(writes):
        for key in write.marks:
            by_key[key].append(index)
    # The writes that have appeared so far, in the order of the feed.
    seen: dict[str, list[int]] = defaultdict(list)
    for change in feed:
        if change.key is None or not change.key.startswith(prefix):
            continue
        if anomaly := _match(change, change.key, writes, by_key[change.key], seen[change.key]):
            yield anomaly
    for index, write in enumerate(writes):
        absent = [key for key in write.marks if index not in seen[key]]
        # A flush in the same commit leaves no net result of the write.
        if not absent or any(write.period.overlaps(flush) for flush in flushes):
            continue
        if write.outcome is Outcome.COMMITTED:
            yield f"missing {absent} of {write}"
        elif len(absent) < len(write.marks):
            yield f"partial without {absent}: {write}"
    if (count := sum(change.event == "flush" for change in feed)) != len(flushes):
        yield f"flushes {count} instead of {len(flushes)}"


def _match(change: Change, key: str, writes: Sequence[Write], candidates: list[int], seen: list[int]) -> str | None:
    """Adds the write that caused the change to `seen`, and returns the anomaly if there is one."""
    mark, latest = mark_of(change), max(seen, default=-1)
    matching = [index for index in candidates if writes[index].marks[key] == mark]
    if not matching or change.event != ("delete" if mark is None else "write"):
        return f"phantom {change}"
    # Only deletions have more than one match.
    if not (possible := [index for index in matching if writes[index].outcome is not Outcome.ABORTED]):
        return f"aborted {change}"
    if not (unseen := [index for index in possible if index not in seen]):
        return f"repeated {change}"
    seen.append(next((index for index in unseen if index > latest), unseen[-1]))
    return f"reordered {change} follows {writes[latest]}" if seen[-1] < latest else None


def check_order(feed: Sequence[Change]) -> Iterator[str]:
    for cursor, count in Counter(change.cursor for change in feed).items():
        if count > 1:
            yield f"ambiguous cursor {cursor} names {count} changes"
    for earlier, later in pairwise(feed):
        if earlier.time is None or later.time is None or later.time < earlier.time:
            yield f"backwards time from {earlier} to {later}"


def check_consumer(feed: Sequence[Change], deliveries: Sequence[Delivery], prefix: str) -> Iterator[str]:
    """Checks that a consumer of `prefix` received exactly its part of the feed."""
    wanted = [change for change in feed if change.key is None or change.key.startswith(prefix)]
    for index, (change, delivery) in enumerate(zip_longest(wanted, deliveries)):
        if not (change and delivery and delivery.change == (change if delivery.with_values else replace(change, value=None))):
            yield f"divergent at change {index} of the prefix {prefix!r}: {delivery} instead of {change}"
            return


def check_data(initial: Data, feed: Sequence[Change], data: Data) -> Iterator[str]:
    """Checks that applying the feed to the initial data gives `data`."""
    applied = dict(initial)
    for change in feed:
        if change.key is None:
            applied.clear()
        elif change.event == "delete":
            applied.pop(change.key, None)
        else:
            applied[change.key] = mark_of(change)
    for key in sorted(applied.keys() | data.keys()):
        if applied.get(key, "absent") != data.get(key, "absent"):
            yield f"unequal {key} is {data.get(key, 'absent')}, but {applied.get(key, 'absent')} according to the feed"


def check_copy(initial: Data, feed: Sequence[Change], writes: Sequence[Write], copy: Copy, rest: Sequence[Change]) -> Iterator[str]:
    """Checks that the copy and the changes after its cursor, `rest`, have neither a gap nor an overlap."""
    count = len(feed) - len(rest)
    if count < 0 or feed[count:] != rest:
        yield f"divergent changes after {copy.cursor} are not the end of the feed"
        return
    yield from (f"{anomaly}, as of {copy.cursor}" for anomaly in check_data(initial, feed[:count], copy.data))
    positions = {(change.key, mark_of(change)): index for index, change in enumerate(feed) if change.event == "write"}
    for write in writes:
        for position in (positions[entry] for entry in write.marks.items() if entry in positions):
            if position < count and write.period.start > copy.period.end:
                yield f"skipped {write}, which began after CHANGES $ had returned {copy.cursor}"
            if position >= count and write.outcome is Outcome.COMMITTED and write.period.end < copy.period.start:
                yield f"stale cursor {copy.cursor} from CHANGES $ is before the acknowledged {write}"


def check_balances(balances: Mapping[str, str | None], total: int, known: Mapping[str, str | None]) -> Iterator[str]:
    """Checks one read of all accounts. `known` has the balances that were reported before for the same cursor."""
    if None in balances.values() or sum(int(balance or 0) for balance in balances.values()) != total:
        yield f"partial transaction: the balances {balances} must total {total}"
    elif any(balances.get(account) != balance for account, balance in known.items()):
        yield f"unstable past: the balances are {balances}, but were {known}"

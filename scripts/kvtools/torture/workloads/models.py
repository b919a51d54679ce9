"""Exact models of the data types. Each generates commands together with the replies that they must get."""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from itertools import chain, count
from random import Random
from typing import Any

from kvtools.harness.resp import Command


@dataclass(frozen=True)
class Expectation:
    command: Command
    reply: Any
    # If not 0, the reply consists of groups of this many items, and the groups may come in any order.
    unordered: int = 0

    def normalize(self, reply: Any) -> Any:
        if not self.unordered or not isinstance(reply, list):
            return reply
        return sorted(reply[start : start + self.unordered] for start in range(0, len(reply), self.unordered))


class Model(ABC):
    """Every generated write changes the value, and is applied to the model when it is generated."""

    # Maps each element to its value, score or fields. A list and a string keep their own state.
    items: Any

    def __init__(self, key: str, large: bool, rng: Random) -> None:
        self.key, self.large, self.rng = key, large, rng
        self._serials = count(1)
        self.clear()

    def clear(self) -> None:
        self.items = {}

    def write(self) -> Expectation:
        # A large collection crosses the limit of the packed encoding on its way to this size.
        target = 300 if self.large else 12
        if not self.items or self.rng.random() < (0.6 if len(self.items) < target else 0.1):
            return self.add(self._batch_size())
        if self.rng.random() < 0.5:
            return self.update()
        return self.remove(min(len(self.items), self._batch_size()))

    def _batch_size(self) -> int:
        return self.rng.randint(1, 60 if self.large else 3)

    def fresh(self) -> str:
        return f"{self.rng.randrange(1000)}e{next(self._serials)}" + "x" * self.rng.randrange(30 if self.large else 3)

    def existing(self, number: int) -> list[str]:
        return self.rng.sample(list(self.items), number)

    def probed(self) -> str:
        """Returns an element to look up, which is sometimes absent."""
        return self.existing(1)[0] if self.items and self.rng.random() < 0.9 else "absent"

    def remove_with(self, verb: str, number: int) -> Expectation:
        elements = self.existing(number)
        for element in elements:
            del self.items[element]
        return Expectation([verb, self.key, *elements], number)

    @abstractmethod
    def add(self, number: int) -> Expectation: ...

    @abstractmethod
    def remove(self, number: int) -> Expectation: ...

    def update(self) -> Expectation:
        return self.remove(1)

    @abstractmethod
    def lookups(self) -> list[Expectation]: ...

    @abstractmethod
    def read_all(self) -> Expectation: ...


class StringModel(Model):
    def clear(self) -> None:
        self.items = ""

    def add(self, number: int) -> Expectation:
        suffix = self.fresh() * number
        self.items += suffix
        return Expectation(["APPEND", self.key, suffix], len(self.items))

    def update(self) -> Expectation:
        old, self.items = self.items, self.fresh() * (self.rng.choice([1, 100, 1000]) if self.large else 1)
        return Expectation(["SET", self.key, self.items, "GET"], old)

    def remove(self, number: int) -> Expectation:
        old, self.items = self.items, ""
        return Expectation(["GETDEL", self.key], old)

    def lookups(self) -> list[Expectation]:
        start = self.rng.randrange(len(self.items) or 1)
        return [
            Expectation(["STRLEN", self.key], len(self.items)),
            Expectation(["GETRANGE", self.key, start, start + 9], self.items[start : start + 10]),
        ]

    def read_all(self) -> Expectation:
        return Expectation(["GET", self.key], self.items or None)


class ListModel(Model):
    def clear(self) -> None:
        self.items = []

    def add(self, number: int) -> Expectation:
        elements, verb = [self.fresh() for _ in range(number)], self.rng.choice(["LPUSH", "RPUSH"])
        self.items = elements[::-1] + self.items if verb == "LPUSH" else self.items + elements
        return Expectation([verb, self.key, *elements], len(self.items))

    def update(self) -> Expectation:
        index, element = self.rng.randrange(len(self.items)), self.fresh()
        match self.rng.randrange(3):
            case 0:
                self.items[index] = element
                return Expectation(["LSET", self.key, index, element], "OK")
            case 1:
                self.items.insert(index, element)
                return Expectation(["LINSERT", self.key, "BEFORE", self.items[index + 1], element], len(self.items))
        return Expectation(["LREM", self.key, 1, self.items.pop(index)], 1)

    def remove(self, number: int) -> Expectation:
        verb, end = self.rng.choice([("LPOP", 0), ("RPOP", -1)])
        return Expectation([verb, self.key, number], [self.items.pop(end) for _ in range(number)])

    def lookups(self) -> list[Expectation]:
        index = self.rng.randrange(len(self.items) + 1)
        return [
            Expectation(["LLEN", self.key], len(self.items)),
            Expectation(["LINDEX", self.key, index], [*self.items, None][index]),
        ]

    def read_all(self) -> Expectation:
        return Expectation(["LRANGE", self.key, 0, -1], list(self.items))


class HashModel(Model):
    def add(self, number: int) -> Expectation:
        fields = {self.fresh(): self.fresh() for _ in range(number)}
        self.items |= fields
        return Expectation(["HSET", self.key, *chain(*fields.items())], number)

    def update(self) -> Expectation:
        field = self.existing(1)[0]
        self.items[field] = self.fresh()
        return Expectation(["HSET", self.key, field, self.items[field]], 0)

    def remove(self, number: int) -> Expectation:
        return self.remove_with("HDEL", number)

    def lookups(self) -> list[Expectation]:
        field = self.probed()
        return [Expectation(["HLEN", self.key], len(self.items)), Expectation(["HGET", self.key, field], self.items.get(field))]

    def read_all(self) -> Expectation:
        return Expectation(["HGETALL", self.key], list(chain(*self.items.items())), unordered=2)


class SetModel(Model):
    def add(self, number: int) -> Expectation:
        members = [self.fresh() for _ in range(number)]
        self.items |= dict.fromkeys(members)
        return Expectation(["SADD", self.key, *members], number)

    def remove(self, number: int) -> Expectation:
        return self.remove_with("SREM", number)

    def lookups(self) -> list[Expectation]:
        member = self.probed()
        return [
            Expectation(["SCARD", self.key], len(self.items)),
            Expectation(["SISMEMBER", self.key, member], int(member in self.items)),
        ]

    def read_all(self) -> Expectation:
        return Expectation(["SMEMBERS", self.key], list(self.items), unordered=1)


class SortedSetModel(Model):
    def _ranked(self) -> list[str]:
        return sorted(self.items, key=lambda member: (self.items[member], member))

    def _with_scores(self, members: list[str]) -> list[str]:
        return [word for member in members for word in (member, str(self.items[member]))]

    def add(self, number: int) -> Expectation:
        members = [self.fresh() for _ in range(number)]
        self.items |= {member: self.rng.randrange(200) for member in members}
        return Expectation(["ZADD", self.key, *reversed(self._with_scores(members))], number)

    def update(self) -> Expectation:
        member, increment = self.existing(1)[0], self.rng.randint(1, 50)
        self.items[member] += increment
        return Expectation(["ZINCRBY", self.key, increment, member], str(self.items[member]))

    def remove(self, number: int) -> Expectation:
        if self.rng.random() < 0.5:
            return self.remove_with("ZREM", number)
        reply = self._with_scores(self._ranked()[:number])
        for member in reply[::2]:
            del self.items[member]
        return Expectation(["ZPOPMIN", self.key, number], reply)

    def lookups(self) -> list[Expectation]:
        member = self.probed()
        present = member in self.items
        return [
            Expectation(["ZCARD", self.key], len(self.items)),
            Expectation(["ZRANK", self.key, member], self._ranked().index(member) if present else None),
            Expectation(["ZSCORE", self.key, member], str(self.items[member]) if present else None),
        ]

    def read_all(self) -> Expectation:
        return Expectation(["ZRANGE", self.key, 0, -1, "WITHSCORES"], self._with_scores(self._ranked()))


class StreamModel(Model):
    def add(self, number: int) -> Expectation:
        # XADD adds one entry, so the batch size sets the length of its value instead.
        entry, fields = f"{next(self._serials)}-1", ["field", self.fresh() * number]
        self.items[entry] = fields
        return Expectation(["XADD", self.key, entry, *fields], entry)

    def update(self) -> Expectation:
        del self.items[next(iter(self.items))]
        return Expectation(["XTRIM", self.key, "MAXLEN", len(self.items)], 1)

    def remove(self, number: int) -> Expectation:
        return self.remove_with("XDEL", 1)

    def lookups(self) -> list[Expectation]:
        entry = self.probed().replace("absent", "0-1")
        return [
            Expectation(["XLEN", self.key], len(self.items)),
            Expectation(["XRANGE", self.key, entry, entry], [[entry, self.items[entry]]] if entry in self.items else []),
        ]

    def read_all(self) -> Expectation:
        return Expectation(["XRANGE", self.key, "-", "+"], [list(entry) for entry in self.items.items()])


MODELS: list[type[Model]] = [StringModel, ListModel, HashModel, SetModel, SortedSetModel, StreamModel]

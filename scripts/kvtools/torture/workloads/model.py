"""The workload that compares every reply with an exact model."""

from itertools import product
from random import Random

from kvtools.torture.client import Client
from kvtools.torture.report import brief
from kvtools.torture.workloads.base import Workload
from kvtools.torture.workloads.models import MODELS, Expectation, Model

# Leaves the value unchanged. For a large collection, the copy is a long command whose result is staged.
REPLACE_WITH_COPY = "local copied = redis.call('COPY', KEYS[1], KEYS[2]) redis.call('RENAME', KEYS[2], KEYS[1]) return copied"


class ModelWorkload(Workload):
    """One writer per key, with an exact model of every data type, packed and large."""

    name = "model"
    thread_count = 2

    def prepare(self, client: Client) -> None:
        self._models = [
            [
                kind(f"{kind.__name__}:{'large' if large else 'packed'}:{index}", large, Random(client.rng.random()))
                for kind, large in product(MODELS, (False, True))
            ]
            for index in range(self.thread_count)
        ]
        # After one mismatch the model no longer describes the key.
        self._diverged: set[Model] = set()

    def step(self, client: Client, index: int) -> None:
        model, choice = client.rng.choice(self._models[index]), client.rng.random()
        if choice < 0.01 and model.items:
            self._discard(client, model)
        elif choice < 0.06 and model.items:
            self._write(client, model, Expectation(["EVAL", REPLACE_WITH_COPY, 2, model.key, f"{model.key}:copy"], 1))
        elif choice < 0.1 and model.items:
            self._rename(client, model)
        elif choice < 0.6:
            self._write(client, model, model.write())
        elif choice < 0.9:
            self._read(client, model, client.rng.choice(model.lookups()))
        else:
            self._read(client, model, model.read_all())

    def check(self, client: Client) -> None:
        for models in self._models:
            for model in models:
                for expectation in [model.read_all(), *(lookup for _ in range(5) for lookup in model.lookups())]:
                    self._read(client, model, expectation)

    def _rename(self, client: Client, model: Model) -> None:
        """Alternates between two keys, so that elements which were left under the earlier one would reappear."""
        source = model.key
        model.key = source.removesuffix(":renamed") if source.endswith(":renamed") else f"{source}:renamed"
        self._write(client, model, Expectation(["RENAME", source, model.key], "OK"))

    def _discard(self, client: Client, model: Model) -> None:
        """Deletes the key, which leaves the elements of a large collection to the orphan sweep."""
        if client.rng.random() < 0.5:
            value = client.unique()
            self._write(client, model, Expectation(["SET", model.key, value], "OK"))
            self._read(client, model, Expectation(["GET", model.key], value))
        self._write(client, model, Expectation(["DEL", model.key], 1))
        model.clear()

    def _write(self, client: Client, model: Model, expectation: Expectation) -> None:
        if model not in self._diverged:
            self._compare(client, model, expectation, client.write_once(expectation.command))

    def _read(self, client: Client, model: Model, expectation: Expectation) -> None:
        if model not in self._diverged:
            self._compare(client, model, expectation, client.retry(expectation.command))

    def _compare(self, client: Client, model: Model, expectation: Expectation, reply: object) -> None:
        actual, expected = expectation.normalize(reply), expectation.normalize(expectation.reply)
        if actual != expected:
            self._diverged.add(model)
            self.violation(f"{brief(expectation.command)} at {client.node.name} returned {brief(actual)} instead of {brief(expected)}")
            self.report.note(f"returned in full: {actual}\nexpected in full: {expected}", quiet=True)

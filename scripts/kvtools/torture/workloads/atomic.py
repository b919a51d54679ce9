"""The workload for single commands over many keys."""

from kvtools.harness.resp import Command
from kvtools.torture.client import Client
from kvtools.torture.cluster import FLUSHED_DATABASE, Backup
from kvtools.torture.workloads.base import Workload

KEYS = [f"atomic:{number}" for number in range(8)]


class AtomicWorkload(Workload):
    """Keys that MSET, DEL and FLUSHDB change together are always equal for MGET, EXISTS and DBSIZE in MULTI."""

    name = "atomic"
    thread_count = 3
    database = FLUSHED_DATABASE
    spans_shards = True

    def prepare(self, client: Client) -> None:
        """The keys begin equal, because none of them exists."""

    def step(self, client: Client, index: int) -> None:
        keys, value = client.rng.sample(KEYS, len(KEYS)), client.unique()
        verbs = {"MSET": 6, "MSETNX": 1, "FLUSHDB": 0.3, "DEL": 1, "UNLINK": 1, "EXISTS": 3, "TOUCH": 1, "DBSIZE": 1, "MGET": 8}
        match verb := client.rng.choices(list(verbs), list(verbs.values()))[0]:
            case "MSET" | "MSETNX":
                client.attempt([verb, *(word for key in keys for word in (key, value))])
            case "FLUSHDB":
                client.attempt([verb])
            case "MGET":
                self.check(client)
            case "DBSIZE":
                self._count(client, ["MULTI"], [verb], ["EXEC"])
            case _:
                self._count(client, [verb, *keys])

    def _count(self, client: Client, *commands: Command) -> None:
        if (replies := client.succeed(*commands)) and replies[-1] not in (0, len(KEYS), [0], [len(KEYS)]):
            self.violation(f"{client.last_request} at {client.node.name} counted {replies[-1]} of {len(KEYS)} keys")

    def check(self, client: Client) -> None:
        if len(set(values := client.retry(["MGET", *KEYS]))) != 1:
            self.violation(f"MGET at {client.node.name} returned different values: {values}")

    def check_backup(self, client: Client, backup: Backup) -> None:
        self.check(client)

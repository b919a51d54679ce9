"""The workload that checks invalidations for client-side caching."""

from contextlib import suppress

from kvtools.harness.resp import Connection, Error, Push
from kvtools.torture.client import Client
from kvtools.torture.node import TortureNode
from kvtools.torture.workloads.base import Workload

# Longer than any pause or partition.
INVALIDATION_SECONDS = 60


class TrackingWorkload(Workload):
    """A client that tracks a key gets an invalidation, or is disconnected, after the key is written."""

    name = "tracking"
    thread_count = 2
    pause = (0.05, 0.2)

    def prepare(self, client: Client) -> None:
        """Each step uses a new key and a new connection."""

    def step(self, client: Client, index: int) -> None:
        key, node, delay = client.unique(), client.any_node(), client.rng.uniform(0, 1)
        # A client discards its cache when its connection breaks.
        with suppress(OSError), node.connect() as reader:
            replies = reader.pipeline(["HELLO", 3], ["CLIENT", "TRACKING", "ON"], ["GET", key])
            if any(isinstance(reply, Error | Push) for reply in replies):
                return
            # Faults get a chance to strike between the read and the write.
            self.report.sleep(delay)
            client.write_once(["SET", key, "new"])
            self._await_invalidation(reader, node, key)

    def _await_invalidation(self, reader: Connection, node: TortureNode, key: str) -> None:
        reader.socket.settimeout(INVALIDATION_SECONDS)
        try:
            message = reader.read()
        except TimeoutError:
            self.violation(f"{node.name} did not invalidate {key} within {INVALIDATION_SECONDS} s of its write")
            return
        if message not in (Push(["invalidate", [key]]), Push(["invalidate", None])):
            self.violation(f"{node.name} sent {message} instead of an invalidation of {key}")

    def check(self, client: Client) -> None:
        """Each step has checked its own key."""

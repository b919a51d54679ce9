"""The workload for the available namespace, over HTTP."""

from kvtools.torture.client import Client
from kvtools.torture.workloads.base import Workload

# No response, not executed, and too few replicas.
INCONCLUSIVE = {0: "unknown", 503: "refused", 504: "unknown"}


class EntityWorkload(Workload):
    """Keys of an available namespace that are written once with ack 2 of 3 can always be read."""

    name = "entity"
    pause = (0.03, 0.09)

    def prepare(self, client: Client) -> None:
        self._acknowledged: list[str] = []

    def step(self, client: Client, index: int) -> None:
        choice, position = client.rng.random(), client.rng.random()
        if choice < 0.3 and self._acknowledged:
            self._verify(client, self._acknowledged[int(position * len(self._acknowledged))])
        elif self._request(client, "PUT", key := client.unique(), {201}):
            self._acknowledged.append(key)

    def check(self, client: Client) -> None:
        for key in self._acknowledged:
            while not self._verify(client, key):
                self.report.sleep(0.1)

    def _verify(self, client: Client, key: str) -> bool:
        """Returns whether the read was conclusive."""
        response = self._request(client, "GET", key, {200, 404})
        if response and response != (200, key):
            self.violation(f"{client.node.name} returned {response} for the acknowledged key {key}")
        return response is not None

    def _request(self, client: Client, method: str, key: str, conclusive: set[int]) -> tuple[int, str] | None:
        node = client.node = client.any_node()
        status, body = node.request(method, f"/v0/entity?id={key}&ack=2&from=3", key if method == "PUT" else "")
        if status in conclusive:
            client.outcomes["acknowledged"] += 1
            return status, body
        client.outcomes[INCONCLUSIVE.get(status, "refused")] += 1
        # A cluster that is still growing from one node rejects the quorum.
        if status not in INCONCLUSIVE and (status != 400 or self._acknowledged):
            self.violation(f"{node.name} returned {status} to {method} {key}: {body}")
        return None

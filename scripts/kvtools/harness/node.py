"""One process of Kvorum."""

import json
import re
from pathlib import Path
from typing import Any

from kvtools.harness.network import Net, free_ports
from kvtools.harness.resp import TIMEOUT
from kvtools.harness.server import Server
from kvtools.harness.web import Request

RESP, HTTP, PEER = 6379, 8379, 7379


class Node(Server):
    """A node on free local ports or, with `net`, on the default ports of its own network namespace."""

    def __init__(self, program: str, directory: Path, number: int, net: Net | None = None) -> None:
        port, self.http_port, self.peer_port = [RESP, HTTP, PEER] if net else free_ports(3)
        super().__init__(directory, f"n{number}", net.address(number) if net else "127.0.0.1", port)
        self.program, self.number, self._net = program, number, net
        self.http = f"{self.host}:{self.http_port}"
        # The flags that tell the node how to find its cluster. Without any, it founds one that others may join.
        self.bootstrap: list[str] = []
        # A standalone node has no cluster settings at all.
        self.is_standalone = False
        self._secret = directory / "secret"

    @property
    def peer(self) -> str:
        return f"{self.host}:{self.peer_port}"

    def command(self) -> list[str]:
        words = [self.program, "serve", "--data", str(self.data), "--resp", self.resp, "--http", self.http, "--log", "warn"]
        if not self.is_standalone:
            words += ["--name", self.name, "--peer", self.peer, *self.bootstrap]
            words += ["--cluster-secret-file", str(self._secret)] if self._net else ["--memory", "256MiB"]
        if self._net:
            # `ip netns exec` execs the program, so the process is the node itself.
            return ["ip", "netns", "exec", self._net.space(self.number), *words, "--memory", "64MiB", "--protected-mode", "no"]
        return words

    def launch(self, *flags: str) -> None:
        names_others = any(flag.startswith(("--peers", "--join")) for flag in (*self.bootstrap, *self.flags, *flags))
        founding = [] if self.is_standalone or names_others else ["--peers", f"{self.name}={self.peer}"]
        super().launch(*founding, *flags)

    def is_ready(self) -> bool:
        return "\nstop with" in self.output()

    def listener(self, name: str) -> str:
        """Returns the address that the node printed for an optional listener, such as `sentinel`."""
        found = re.search(rf"^{name} (\S*:\d+)", self.output(), re.MULTILINE)
        assert found, f"{self.name} printed no address for {name}"
        return found[1]

    def request(self, method: str, path: str, body: str = "", timeout: float = TIMEOUT) -> tuple[int, str]:
        """Returns the HTTP status and body, or 0 and the reason if there was no response."""
        return Request(self.http, method, path, body.encode()).attempt(timeout)

    def get(self, path: str, **headers: str) -> str:
        """Returns the body of a request that must succeed."""
        response = Request(self.http, "GET", path, headers=headers).send()
        assert response.status == 200, f"{self.name}: {path} returned {response}"
        return response.body.decode()

    def get_json(self, path: str, timeout: float = TIMEOUT) -> Any:
        status, body = self.request("GET", path, timeout=timeout)
        return json.loads(body) if status == 200 else None

    def view(self, timeout: float = 10) -> dict[str, Any]:
        """Returns the cluster's status according to this node, without removed nodes. Empty without a response."""
        view: dict[str, Any] = {"control": None, "nodes": [], "shards": [], "groups": []}
        view |= self.get_json("/v1/cluster", timeout) or {}
        view["nodes"] = [row for row in view["nodes"] if row["state"] != "left"]
        return view

    def shards(self) -> dict[tuple[str, int], Any]:
        """Returns the shards by namespace and index."""
        return {(shard["namespace"], shard["place"]): shard for shard in self.view()["shards"]}

    def groups(self, database: int = 0, timeout: float = 10) -> list[dict[str, Any]]:
        return [group for group in self.view(timeout)["groups"] if str(group["namespace"]) == str(database)]

    def leaders(self, database: int = 0) -> list[str]:
        """Returns the name of the leader of each group that has one and is not sealed."""
        return [group["leader"] for group in self.groups(database) if group["led"] and not group["sealed"]]

"""Connects a namespace or a cluster with its standby, over links that delay their data and can be cut."""

import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from queue import SimpleQueue
from typing import Any

from kvtools.harness.node import Node
from kvtools.harness.resp import Word
from kvtools.harness.wait import until


class Relay:
    """Forwards connections to a node. A request waits for its reply, so the queues hold one message at most."""

    def __init__(self, node: Node, round_trip: float) -> None:
        self._node, self._delay, self._listener = node, round_trip / 2, socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.is_cut, self.bytes = False, 0
        # The relay replaces the first of these with the second, and delays its data to stay below this rate.
        self.corruption: Sequence[Any] = ()
        self.bytes_per_second = float("inf")
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            client = self._listener.accept()[0]
            try:
                server = socket.create_connection((self._node.host, self._node.port))
            except OSError:
                client.close()
                continue
            for sender, receiver in ((client, server), (server, client)):
                receiver.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                queue: SimpleQueue[tuple[float, bytes]] = SimpleQueue()
                threading.Thread(target=self._read, args=(sender, queue), daemon=True).start()
                threading.Thread(target=self._write, args=(receiver, queue), daemon=True).start()

    def _read(self, sender: socket.socket, queue: SimpleQueue[tuple[float, bytes]]) -> None:
        with suppress(OSError):
            while (data := sender.recv(1 << 20)) and not self.is_cut:
                self.bytes += len(data)
                time.sleep(len(data) / self.bytes_per_second)
                queue.put((time.monotonic() + self._delay, data.replace(*self.corruption) if self.corruption else data))
        queue.put((0, b""))

    def _write(self, receiver: socket.socket, queue: SimpleQueue[tuple[float, bytes]]) -> None:
        with suppress(OSError), receiver:
            for due, data in iter(queue.get, (0, b"")):
                time.sleep(max(0, due - time.monotonic()))
                receiver.sendall(data)
            receiver.shutdown(socket.SHUT_RDWR)


class Site:
    """Some nodes. Their link is that of database 0, or with `is_whole` that of their cluster."""

    def __init__(self, nodes: Sequence[Node], round_trip: float = 0, is_whole: bool = False) -> None:
        self.nodes = nodes
        self.relays = [Relay(node, round_trip) for node in nodes]
        self.is_whole = is_whole
        self.url = f"redis://{','.join(relay.address for relay in self.relays)}{'' if is_whole else '/0'}"

    @property
    def traffic(self) -> int:
        return sum(relay.bytes for relay in self.relays)

    @property
    def node(self) -> Node:
        return next(node for node in self.nodes if node.is_running())

    def call(self, *words: Word) -> Any:
        return self.node.call(*words)

    def act(self, *words: Word) -> Any:
        """Sends a subcommand of STANDBY for the link of this site."""
        return self.call("STANDBY", *(["CLUSTER"] if self.is_whole else []), *words)

    def cut(self, is_cut: bool = True) -> None:
        for relay in self.relays:
            relay.is_cut = is_cut

    def status(self) -> dict[str, Any]:
        reply = self.node.attempt("STANDBY", "STATUS")
        return dict(zip(reply[::2], reply[1::2])) if isinstance(reply, list) else {"role": None, "error": reply.text}

    def await_role(self, role: str) -> None:
        until(f"the role is {role}", 120, lambda: self.status()["role"] == role, explain=self.status)

    def follow(self, source: "Site") -> None:
        source.act("ADD", self.url)
        self.act("FOLLOW", source.url)
        self.await_role("standby")

    def catch_up(self) -> None:
        """Waits until the lag says that the standby has every earlier write."""
        begun = time.monotonic() + 0.005
        until("the standby has caught up", 120, lambda: time.monotonic() - float(self.status().get("lag_seconds") or "inf") > begun, explain=self.status)

"""Provides addresses for servers: free ports on loopback, or network namespaces whose links can be cut."""

import itertools
import os
import socket

from kvtools.harness.processes import run

# No interface has this MAC address. A neighbour entry with it drops packets in one direction, and needs no
# kernel module.
NOWHERE = "02:00:00:00:00:01"
RESERVATIONS: list[socket.socket] = []


def free_ports(count: int) -> list[int]:
    """Returns unused ports, which stay reserved until this process ends.

    A socket that is bound but does not listen keeps the kernel from giving its port to any other socket, even while
    the server is down. The server can still listen there, because both set `SO_REUSEADDR`.
    """
    sockets = [socket.socket() for _ in range(count)]
    for reservation in sockets:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
    RESERVATIONS.extend(sockets)
    return [reservation.getsockname()[1] for reservation in sockets]


class Net:
    """A bridge with one network namespace for each node."""

    # Successive networks get different names, because the kernel dismantles a deleted namespace asynchronously.
    SLOTS = itertools.count(os.getpid() * 101)

    def __init__(self, nodes: int) -> None:
        self.numbers = range(1, nodes + 1)
        self.claim_slot()
        run("ip", "addr", "add", f"{self.subnet}.254/24", "dev", self.bridge)
        run("ip", "link", "set", self.bridge, "up")
        for number in self.numbers:
            space, link = self.space(number), f"{self.tag}v{number}"
            run("ip", "netns", "add", space)
            run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", space)
            run("ip", "link", "set", link, "master", self.bridge, "up")
            run("ip", "-n", space, "addr", "add", f"{self.address(number)}/24", "dev", "eth0")
            run("ip", "-n", space, "link", "set", "eth0", "up")
            run("ip", "-n", space, "link", "set", "lo", "up")

    def claim_slot(self) -> None:
        """Chooses unused names and an unused subnet. Creating the bridge claims them atomically."""
        while True:
            slot = next(Net.SLOTS) % (50 * 250)
            self.tag, self.subnet = f"kv{slot}", f"10.{200 + slot // 250}.{slot % 250}"
            self.bridge = f"{self.tag}br"
            try:
                run("ip", "link", "add", self.bridge, "type", "bridge")
                return
            except AssertionError as error:
                if "File exists" not in str(error):
                    raise

    def space(self, number: int) -> str:
        return f"{self.tag}n{number}"

    def address(self, number: int) -> str:
        return f"{self.subnet}.{number}"

    def cut(self, sender: int, receiver: int) -> None:
        """Drops the packets from `sender` to `receiver`. The other direction stays open."""
        run("ip", "-n", self.space(sender), "neigh", "replace", self.address(receiver), "lladdr", NOWHERE, "nud", "permanent", "dev", "eth0")

    def mend(self, sender: int, receiver: int) -> None:
        """Undoes `cut`."""
        run("ip", "-n", self.space(sender), "neigh", "del", self.address(receiver), "dev", "eth0", check=False)

    def part(self, left: list[int], right: list[int]) -> None:
        """Partitions the nodes `left` from the nodes `right`. Clients still reach both sides."""
        for a in left:
            for b in right:
                self.cut(a, b)
                self.cut(b, a)

    def heal(self) -> None:
        for a in self.numbers:
            for b in self.numbers:
                if a != b:
                    self.mend(a, b)

    def close(self) -> None:
        for number in self.numbers:
            run("ip", "link", "del", f"{self.tag}v{number}", check=False)
            run("ip", "netns", "del", self.space(number), check=False)
        # The bridge goes last, because deleting it releases the names.
        run("ip", "link", "del", self.bridge, check=False)

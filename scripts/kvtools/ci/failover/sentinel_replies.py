"""Reduces the replies of a sentinel to their types and field names, so that two servers can be compared."""

from dataclasses import dataclass
from typing import BinaryIO

from kvtools.harness.resp import Connection


@dataclass
class Reply:
    # The first byte of the reply. For the nulls of RESP2, the whole line.
    kind: str
    text: str
    items: list["Reply"]


def read(stream: BinaryIO) -> Reply:
    """Unlike `Connection.read`, keeps the type of each part."""
    line = stream.readline().decode().rstrip()
    kind, rest = line[0], line[1:]
    if line in ("$-1", "*-1"):
        return Reply(line, "", [])
    if kind in "$=":
        return Reply(kind, stream.read(int(rest) + 2)[:-2].decode(), [])
    if kind in "*%~":
        return Reply(kind, "", [read(stream) for _ in range(int(rest) * (2 if kind == "%" else 1))])
    return Reply(kind, rest, [])


def ask(address: str, protocol: int, command: str) -> Reply:
    host, port = address.split(":")
    with Connection(host, int(port), timeout=60) as connection:
        connection.send(["HELLO", protocol], command.split())
        read(connection.input)
        return read(connection.input)


def shape(reply: Reply, path: str = "") -> set[str]:
    """Returns the type of each part of a reply, with its path. Elements of a list of any length share one path."""
    found = {f"{path} {reply.kind}"}
    items = reply.items
    if reply.kind == "%" or items and items[0].text == "name":
        for name, value in zip(items[::2], items[1::2], strict=True):
            found |= shape(value, f"{path}/{name.kind}{name.text}")
    else:
        # The lists are those of records, and that of service names inside the reply to ROLE.
        is_list = bool(path) or all(item.items for item in items)
        for index, item in enumerate(items):
            found |= shape(item, f"{path}/{'each' if is_list else index}")
    return found

"""Writes data of all kinds that no workload changes, and reads the contents of a node for comparisons."""

from typing import Any

from kvtools.harness.resp import Command, Connection, errors_in
from kvtools.torture.client import Client
from kvtools.torture.node import TortureNode
from kvtools.torture.report import Report, brief

PREFIX = "fixed:"
STRINGS = 100
# Well above the limit of the packed encodings.
ELEMENTS = 600
READ_SECONDS = 60

Contents = dict[str, Any]


def write_fixed(client: Client) -> Contents:
    """Returns the contents that `read_contents` must find under PREFIX."""
    elements = [f"element{number:04}" for number in range(ELEMENTS)]
    numbered = [(element, str(number)) for number, element in enumerate(elements)]
    strings = {f"{PREFIX}{number}": f"value{number}." * (8000 if number % 25 == 0 else 1) for number in range(STRINGS)}
    for key, value in strings.items():
        client.retry(["SET", key, value])
    client.write_once(["RPUSH", f"{PREFIX}list", *elements])
    client.retry(["SADD", f"{PREFIX}set", *elements])
    client.retry(["HSET", f"{PREFIX}hash", *(word for pair in numbered for word in pair)])
    client.retry(["ZADD", f"{PREFIX}zset", *(word for pair in numbered for word in reversed(pair))])
    collections = {"list": elements, "set": elements, "hash": dict(numbered), "zset": dict(numbered)}
    return strings | {PREFIX + kind: value for kind, value in collections.items()}


def read_contents(report: Report, node: TortureNode, prefix: str = "") -> Contents:
    """Returns the keys that begin with `prefix`, with their values. Nothing may write to them meanwhile."""
    contents: Contents = {}

    def obstacle() -> str | None:
        try:
            with node.connect() as connection:
                contents.update(_read(connection, prefix))
        except OSError as error:
            return repr(error)
        return None

    report.wait_until(f"{node.name} returns its contents", READ_SECONDS, obstacle)
    return contents


def difference(actual: Contents, expected: Contents) -> str | None:
    keys = sorted(key for key in actual.keys() | expected.keys() if actual.get(key) != expected.get(key))
    if not keys:
        return None
    return f"{len(keys)} keys differ; {keys[0]} is {brief(actual.get(keys[0]))} instead of {brief(expected.get(keys[0]))}"


def _read(connection: Connection, prefix: str) -> Contents:
    def call(*commands: Command) -> list[Any]:
        replies = connection.pipeline(*commands)
        if errors := errors_in(replies):
            raise OSError(errors[0].text)
        return replies

    contents: Contents = {}
    cursor = "0"
    while True:
        cursor, keys = call(["SCAN", cursor, "MATCH", f"{prefix}*", "COUNT", 100])[0]
        kinds = call(*(["TYPE", key] for key in keys))
        values = call(*map(_read_command, keys, kinds))
        contents.update(zip(keys, map(_normalize, kinds, values)))
        if cursor == "0":
            return contents


def _read_command(key: str, kind: str) -> Command:
    commands: dict[str, Command] = {
        "string": ["GET", key],
        "list": ["LRANGE", key, 0, -1],
        "set": ["SMEMBERS", key],
        "hash": ["HGETALL", key],
        "zset": ["ZRANGE", key, 0, -1, "WITHSCORES"],
        "stream": ["XRANGE", key, "-", "+"],
    }
    return commands[kind]


def _normalize(kind: str, value: Any) -> Any:
    if kind in ("hash", "zset"):
        return dict(zip(value[::2], value[1::2]))
    return sorted(value) if kind == "set" else value

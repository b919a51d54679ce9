"""Compares `kvorum import` with `redis-cli --pipe`. Each run loads the same keys into new nodes."""

import argparse
import os
import statistics
import subprocess
import time
from pathlib import Path

from kvtools.harness.local_nodes import Machine
from kvtools.harness.peers import Server, encode


def pipe(address: str, commands: Path) -> None:
    with commands.open("rb") as file:
        subprocess.run(["redis-cli", "-u", f"redis://{address}", "--pipe"], stdin=file, check=True, capture_output=True)


def make_files(directory: str, kind: str, keys: int) -> tuple[Path, Path]:
    """Returns a file of commands, and the snapshot of a Redis that has executed them."""
    commands = Path(directory, "keys.resp")
    with commands.open("wb") as file:
        for index in range(keys):
            key, text = os.urandom(8).hex(), os.urandom(32).hex()
            file.write(encode(("SET", key, text) if kind == "strings" else ("HSET", key, "id", str(index), "name", text[:12], "token", text)))
    redis = Server("redis", directory, "--appendonly", "no")
    try:
        pipe(redis.resp, commands)
        redis.call("SAVE")
    finally:
        redis.end()
    return commands, Path(redis.data, "dump.rdb")


def measure(nodes: int, file: Path, uses_pipe: bool) -> float:
    with Machine() as machine:
        node = machine.three()[0] if nodes == 3 else machine.node("n1")
        if nodes == 1:
            node.start()
        began = time.monotonic()
        if uses_pipe:
            pipe(node.resp, file)
        else:
            subprocess.run([machine.program, "import", file, "--resp", node.resp], check=True, stdout=subprocess.DEVNULL)
        return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    print("| median seconds | `redis-cli --pipe` | import of RDB | import of RESP |\n| --- | --- | --- | --- |")
    for kind in ("strings", "hashes"):
        with Machine() as scratch:
            commands, snapshot = make_files(scratch.dir, kind, options.keys)
            rounds = [[measure(options.nodes, *run) for run in ((commands, True), (snapshot, False), (commands, False))] for _ in range(options.rounds)]
        print(f"| {options.keys:,} {kind} |", *(f"{statistics.median(times):.2f} |" for times in zip(*rounds)), flush=True)


if __name__ == "__main__":
    main()

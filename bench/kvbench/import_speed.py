"""Compares `kvorum import` with `redis-cli --pipe`. Each run loads the same keys into new nodes."""

import os
import statistics
import subprocess
import time
from pathlib import Path

from kvbench.tables import heading
from kvtools.harness.cluster import Cluster
from kvtools.harness.options import argument_parser
from kvtools.harness.resp import encode


def pipe(address: str, commands: Path) -> None:
    with commands.open("rb") as file:
        subprocess.run(["redis-cli", "-u", f"redis://{address}", "--pipe"], stdin=file, check=True, capture_output=True)


def make_files(cluster: Cluster, kind: str, keys: int) -> tuple[Path, Path]:
    """Returns a file of commands, and the snapshot of a Redis that has executed them."""
    commands = cluster.directory / "keys.resp"
    with commands.open("wb") as file:
        for index in range(keys):
            key, text = os.urandom(8).hex(), os.urandom(32).hex()
            file.write(encode(("SET", key, text) if kind == "strings" else ("HSET", key, "id", str(index), "name", text[:12], "token", text)))
    redis = cluster.start_peer("redis-server")
    pipe(redis.resp, commands)
    redis.call("SAVE")
    redis.kill()
    return commands, Path(redis.data, "dump.rdb")


def measure(nodes: int, file: Path, uses_pipe: bool) -> float:
    with Cluster() as cluster:
        node = cluster.start(nodes)[0]
        began = time.monotonic()
        if uses_pipe:
            pipe(node.resp, file)
        else:
            subprocess.run([cluster.program, "import", file, "--resp", node.resp], check=True, stdout=subprocess.DEVNULL)
        return time.monotonic() - began


def main() -> None:
    parser = argument_parser(__doc__, keys=1_000_000, rounds=3)
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    options = parser.parse_args()
    heading("median seconds", "`redis-cli --pipe`", "import of RDB", "import of RESP")
    for kind in ("strings", "hashes"):
        with Cluster() as scratch:
            commands, snapshot = make_files(scratch, kind, options.keys)
            rounds = [[measure(options.nodes, *run) for run in ((commands, True), (snapshot, False), (commands, False))] for _ in range(options.rounds)]
        print(f"| {options.keys:,} {kind} |", *(f"{statistics.median(times):.2f} |" for times in zip(*rounds)), flush=True)


if __name__ == "__main__":
    main()

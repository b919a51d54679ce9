"""Counts the instructions, cache misses, atomic instructions and copied bytes that a server spends on a command.

    scripts/bench/with-peers scripts/bench/counts [ROW…] [--peer valkey] [--functions 40] [--check]

A row is LOAD:DEPTH for a load of `scripts/bench/mix` in pipelines of that depth, or LOAD:DEPTH:COMMAND for one of its
commands. Unlike times, the counts hardly depend on the machine or on what else it does. They cover the thread that serves
the clients, without the kernel. Copied bytes are those of all threads. With --check, the run fails if a row has more
instructions than its budget in budgets.toml. Needs valgrind and a C compiler. KVORUM names the binary.
"""

import ctypes
import mmap
import os
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import islice
from pathlib import Path

from kvtools.bench.callgrind import Callgrind, Profile
from kvtools.bench.mix import build_generator
from kvtools.bench.tables import heading, row
from kvtools.harness.cluster import Cluster
from kvtools.harness.options import Options, argument_parser
from kvtools.harness.peer import Peer
from kvtools.harness.processes import run
from kvtools.harness.resp import errors_in
from kvtools.harness.server import Server

BUDGETS: dict[str, float] = tomllib.loads(Path(__file__).with_name("budgets.toml").read_text())
CLIENTS = 50
SHAPE = ["--keys", "5000"]
# The commands before the measurement, which fill the server's caches, and then the simulated ones.
WARM_UP_COMMANDS = 16_000
SIMULATED_WARM_UP_COMMANDS = 1_600
MEASURED_COMMANDS = 3_200
# The rarest command is a tenth of its load.
PRINTED_COMMANDS = 12 * (2 * WARM_UP_COMMANDS + SIMULATED_WARM_UP_COMMANDS + MEASURED_COMMANDS)


class Clients:
    """Sends the commands of a row so that the server always finds the same batches."""

    def __init__(self, stack: ExitStack, server: Server, generator: str, name: str) -> None:
        load, depth, *only = name.split(":")
        self._server, self._depth = server, int(depth)
        self._connections = [stack.enter_context(server.connect(timeout=300)) for _ in range(CLIENTS)]
        printed = subprocess.check_output([generator, load, *SHAPE, "--print", str(PRINTED_COMMANDS), server.resp])
        self._commands = (command for command in split(printed) if not only or command.split(b"\r\n", 3)[2].decode() == only[0])

    def send(self, count: int) -> None:
        for _ in range(count // (CLIENTS * self._depth)):
            self._server.signal(signal.SIGSTOP)
            os.waitid(os.P_PID, self._server.process.pid, os.WSTOPPED)
            for connection in self._connections:
                connection.socket.sendall(b"".join(islice(self._commands, self._depth)))
            self._server.signal(signal.SIGCONT)

            for connection in self._connections:
                if errors := errors_in([connection.read() for _ in range(self._depth)]):
                    sys.exit(f"a command failed: {errors[0].text}")


def split(printed: bytes) -> Iterator[bytes]:
    at = 0
    while at < len(printed):
        end = at + 4 + int.from_bytes(printed[at : at + 4])
        yield printed[at + 4 : end]
        at = end


def add_server(cluster: Cluster, peer: str) -> Server:
    if not peer:
        return cluster.add("--threads", "1", "--memory", "256MiB", "--durability", "written", standalone=True)

    server = Peer(f"{peer}-server", cluster.directory, peer)
    server.flags = ["--appendonly", "yes", "--appendfsync", "everysec"]
    cluster.cleanup.callback(server.kill)
    return server


def prepare(stack: ExitStack, server: Server, generator: str, name: str) -> Clients:
    """Starts a server, and fills it with the data of a row."""
    server.start(seconds=300)
    server.call("CONFIG", "SET", "slowlog-log-slower-than", -1)
    load, _, *only = name.split(":")
    run(generator, load, *SHAPE, "--fill", server.resp, timeout=600)

    clients = Clients(stack, server, generator, name)
    # A queue would be empty before the measurement.
    clients.send(0 if only == ["RPOP"] else WARM_UP_COMMANDS)
    # Otherwise a periodic flush would happen at some point of the measurement.
    server.call("SAVE")
    clients.send(0 if only == ["RPOP"] else WARM_UP_COMMANDS)
    return clients


def profile(generator: str, name: str, options: Options) -> Profile:
    with ExitStack() as stack:
        server = add_server(stack.enter_context(Cluster()), options.peer)
        callgrind = Callgrind(server)
        clients = prepare(stack, server, generator, name)
        with callgrind.instrumented():
            clients.send(SIMULATED_WARM_UP_COMMANDS)
            callgrind.reset()
            clients.send(MEASURED_COMMANDS)
            found = callgrind.profile()

        for figures, function in found.functions(options.functions) if options.functions else []:
            print(*(f"{figure / MEASURED_COMMANDS:8.1f}" for figure in figures), function)
        return found


def copied_bytes(generator: str, name: str, options: Options) -> int:
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster())
        library, counter = cluster.directory / "copies.so", cluster.directory / "copied"
        run("cc", "-O2", "-Wall", "-fno-builtin", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("copies.c"), "-ldl")
        counter.write_bytes(bytes(8))
        with counter.open("r+b") as file:
            total = ctypes.c_uint64.from_buffer(mmap.mmap(file.fileno(), 0))

        server = add_server(cluster, options.peer)
        server.environment |= {"LD_PRELOAD": str(library), "COPIED_BYTES": str(counter)}
        clients = prepare(stack, server, generator, name)
        before = total.value
        clients.send(MEASURED_COMMANDS)
        return total.value - before


def main() -> None:
    parser = argument_parser(__doc__, peer="", functions=0)
    parser.add_argument("rows", nargs="*", default=list(BUDGETS), metavar="ROW")
    parser.add_argument("--check", action="store_true", help="compare the instructions with their budgets")
    options = parser.parse_args()
    generator = os.environ.get("LOAD_GENERATOR") or build_generator()

    heading("for each command", "instructions", "budget", "instruction misses", "misses of 1 MiB", "atomic instructions", "bytes copied")
    exceeding = []
    for name in options.rows:
        events = profile(generator, name, options).events
        last_level = events["ILmr"] + events["DLmr"] + events["DLmw"]
        totals = events["Ir"], events["I1mr"], last_level, events["Ge"], copied_bytes(generator, name, options)
        instructions, *others = (total / MEASURED_COMMANDS for total in totals)

        budget = None if options.peer else BUDGETS.get(name)
        row(name, f"{instructions:,.0f}", f"{budget:,}" if budget else "–", *(f"{figure:,.1f}" for figure in others))
        if budget and instructions > budget:
            exceeding.append(name)

    if options.check and exceeding:
        sys.exit(f"over their budgets: {', '.join(exceeding)}")


if __name__ == "__main__":
    main()

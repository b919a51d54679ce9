"""Counts the instructions, cache misses, atomic instructions and copied bytes that a server spends on a command.

    scripts/bench/with-peers scripts/bench/counts [ROW…] [--peer valkey] [--functions 40] [--check]
        [--synced] [--three] [--clients 50]

A row is LOAD:DEPTH for a load of `scripts/bench/mix` in pipelines of that depth, or LOAD:DEPTH:COMMAND for one of its
commands. Unlike times, the counts hardly depend on the machine or on what else it does. They cover the thread that serves
the clients, without the kernel. Copied bytes are those of all threads. With --check, the run fails if a row has more
instructions than its budget in budgets.toml. Needs valgrind and a C compiler. KVORUM names the binary.

With --clients 1, commands share no work, as under a light load. With --three, the counts are those of the leader of three nodes,
over which the clients are spread. They vary by a few percent, because the batches do.
"""

import ctypes
import mmap
import os
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import cycle, islice
from pathlib import Path

from kvbench.callgrind import Callgrind, Profile
from kvbench.mix import build_generator
from kvbench.tables import heading, row
from kvtools.harness.cluster import Cluster, leader_first, start_together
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

    def __init__(self, stack: ExitStack, servers: Sequence[Server], generator: str, name: str, count: int) -> None:
        load, depth, *only = name.split(":")
        server = servers[0]
        self._servers = servers
        self._depth = int(depth)
        self._connections = [stack.enter_context(each.connect(timeout=300)) for each in islice(cycle(servers), count)]
        printed = subprocess.check_output([generator, load, *SHAPE, "--print", str(PRINTED_COMMANDS), server.resp])
        self._commands = (command for command in split(printed) if not only or command.split(b"\r\n", 3)[2].decode() == only[0])

    def send(self, count: int) -> None:
        for _ in range(count // (len(self._connections) * self._depth)):
            for server in self._servers:
                server.signal(signal.SIGSTOP)
                os.waitid(os.P_PID, server.process.pid, os.WSTOPPED)
            for connection in self._connections:
                connection.socket.sendall(b"".join(islice(self._commands, self._depth)))
            for server in self._servers:
                server.signal(signal.SIGCONT)

            for connection in self._connections:
                if errors := errors_in([connection.read() for _ in range(self._depth)]):
                    sys.exit(f"a command failed: {errors[0].text}")


def split(printed: bytes) -> Iterator[bytes]:
    at = 0
    while at < len(printed):
        end = at + 4 + int.from_bytes(printed[at : at + 4])
        yield printed[at + 4 : end]
        at = end


def add_servers(cluster: Cluster, options: Options) -> Sequence[Server]:
    if options.peer:
        server = Peer(f"{options.peer}-server", cluster.directory, options.peer)
        server.flags = ["--appendonly", "yes", "--appendfsync", "always" if options.synced else "everysec"]
        cluster.cleanup.callback(server.kill)
        return [server]

    flags = ["--threads", "1", "--memory", "256MiB", "--durability", "synced" if options.synced else "written"]
    return cluster.add_founders(3, *flags) if options.three else [cluster.add(*flags, standalone=True)]


def start(cluster: Cluster, servers: Sequence[Server]) -> None:
    """Starts the servers, and makes the first one the leader if there are several."""
    if len(servers) == 1:
        servers[0].start(seconds=300)
        return

    first, *others = cluster.nodes
    start_together(cluster.nodes)
    for node in others:
        run(cluster.program, "cluster", "drain", node.name, "--http", first.http)
    assert leader_first(cluster.nodes)[0] is first


def prepare(stack: ExitStack, servers: Sequence[Server], generator: str, name: str, options: Options) -> Clients:
    """Fills the servers with the data of a row."""
    server = servers[0]
    server.call("CONFIG", "SET", "slowlog-log-slower-than", -1)
    load, _, *only = name.split(":")
    run(generator, load, *SHAPE, "--fill", *(each.resp for each in servers), timeout=600)

    clients = Clients(stack, servers, generator, name, options.clients)
    # A queue would be empty before the measurement.
    clients.send(0 if only == ["RPOP"] else WARM_UP_COMMANDS)
    # Otherwise a periodic flush would happen at some point of the measurement.
    server.call("SAVE")
    clients.send(0 if only == ["RPOP"] else WARM_UP_COMMANDS)
    return clients


def profile(generator: str, name: str, options: Options) -> Profile:
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster())
        servers = add_servers(cluster, options)
        callgrind = Callgrind(servers[0])
        start(cluster, servers)
        clients = prepare(stack, servers, generator, name, options)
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

        servers = add_servers(cluster, options)
        servers[0].environment |= {"LD_PRELOAD": str(library), "COPIED_BYTES": str(counter)}
        start(cluster, servers)
        clients = prepare(stack, servers, generator, name, options)
        before = total.value
        clients.send(MEASURED_COMMANDS)
        return total.value - before


def main() -> None:
    parser = argument_parser(__doc__, peer="", functions=0, clients=CLIENTS)
    parser.add_argument("--synced", action="store_true", help="use `synced`, or `appendfsync always`")
    parser.add_argument("--three", action="store_true", help="count at the leader of three nodes")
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

        is_varied = options.peer or options.synced or options.three or options.clients != CLIENTS
        budget = None if is_varied else BUDGETS.get(name)
        row(name, f"{instructions:,.0f}", f"{budget:,}" if budget else "–", *(f"{figure:,.1f}" for figure in others))
        if budget and instructions > budget:
            exceeding.append(name)

    if options.check and exceeding:
        sys.exit(f"over their budgets: {', '.join(exceeding)}")


if __name__ == "__main__":
    main()

"""Runs a queue and a delayed sorted set for so long that popped elements must be reclaimed under load.

    scripts/ci/queue-load [MINUTES] [--nodes 1] [--backlog 200000] [--bytes 100] [--clients 8] [--rate 0]

Both collections always hold `--backlog` elements of `--bytes` bytes: clients push as many as they pop, and
add members that are due at random later times. `--rate` limits the elements per second; 0 means no limit.
KVORUM names the binary.

Every minute the script prints the rate, the nodes' CPU time per element, the size of the first node's tables
relative to the live elements, and the memory usage of that node, which runs with `--memory 256MiB`.

The speed of a shared machine varies by more than the slowdown that this test looks for. At the end, the old
nodes therefore run for one more minute, alternating every second with fresh nodes. The exit status is 1 if
the old nodes reach less than 0.9 times the speed of the fresh ones (with `--rate`: measured by CPU time), or
if the tables end up more than twice as large as the live elements.
"""
import argparse
import random
import re
import selectors
import socket
import sys
import time
import urllib.request

from kvtools.harness.local_nodes import Machine, Node

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("minutes", type=float, nargs="?", default=60)
for name, default in [("nodes", 1), ("backlog", 200_000), ("bytes", 100), ("clients", 8), ("rate", 0)]:
    parser.add_argument(f"--{name}", type=int, default=default, choices=(1, 3) if name == "nodes" else None)
options = parser.parse_args()

QUEUE, DELAYED = b"jobs", b"delayed"
# The commands of each kind in one pipeline, and the elements per command during the initial fill.
BATCH, FILL_BATCH = 25, 1000
RATE_MIN, DISK_MAX = 0.9, 2.0
TURNS = 60
# The bytes of an element's key in a tree, not counting the member. A sorted set has two entries per member.
LIST_KEY, MEMBER_KEY, SCORE = 20, 18, 8
END = b"+PONG\r\n"


def command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


class Load:
    """A set of connections, each with at most one pipeline in flight."""

    def __init__(self, nodes: list[Node]):
        self.nodes = nodes
        self.rng = random.Random(1)
        self.now = 0
        self.next_at = 0.0
        self.connections = [socket.create_connection(("127.0.0.1", int(nodes[index % len(nodes)].resp.rpartition(":")[2]))) for index in range(options.clients)]
        self.selector = selectors.DefaultSelector()
        for connection in self.connections:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def element(self) -> bytes:
        """Returns a unique, random element, in which compression finds no repetitions."""
        return self.rng.randbytes(options.bytes // 2).hex().encode()

    def due(self) -> bytes:
        """Returns a random due time, on average `backlog` steps ahead."""
        self.now += 1
        return b"%d" % (self.now + self.rng.randrange(2 * options.backlog))

    def call(self, connection: socket.socket, *words: bytes) -> bytes:
        connection.sendall(command(*words) + command(b"PING"))
        reply = b""
        while not reply.endswith(END):
            reply += connection.recv(65536)
        if reply.startswith(b"-"):
            sys.exit(f"{words[0].decode()}: {reply[:300].decode(errors='replace')}")
        return reply

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.nodes)

    def fill(self) -> None:
        for _ in range(0, options.backlog, FILL_BATCH):
            self.call(self.connections[0], b"RPUSH", QUEUE, *(self.element() for _ in range(FILL_BATCH)))
            self.call(self.connections[0], b"ZADD", DELAYED, *(word for _ in range(FILL_BATCH) for word in (self.due(), self.element())))

    def buffer(self) -> bytes:
        pushes = (command(b"RPUSH", QUEUE, self.element()) + command(b"LPOP", QUEUE) for _ in range(BATCH))
        delays = (command(b"ZADD", DELAYED, self.due(), self.element()) for _ in range(BATCH))
        return b"".join(pushes) + b"".join(delays) + command(b"ZPOPMIN", DELAYED, b"%d" % BATCH) + command(b"PING")

    def run(self, until: float) -> int:
        """Keeps all connections as busy as the rate allows. Returns the number of elements processed."""
        done, idle = 0, list(self.connections)
        waiting: dict[socket.socket, bytearray] = {}
        self.next_at = time.monotonic()
        while (now := time.monotonic()) < until or waiting:
            while idle and self.next_at <= now < until:
                connection = idle.pop()
                connection.sendall(self.buffer())
                waiting[connection] = bytearray()
                self.selector.register(connection, selectors.EVENT_READ)
                self.next_at += 2 * BATCH / options.rate if options.rate else 0
            pause = max(0.0, min(self.next_at, until) - now) if idle and now < until else None
            for key, _ in self.selector.select(pause):
                assert isinstance(key.fileobj, socket.socket)
                ready = key.fileobj
                reply = waiting[ready]
                reply += ready.recv(1 << 16)
                if not reply.endswith(END):
                    continue
                if b"\r\n-" in reply or reply.startswith(b"-"):
                    sys.exit(f"error reply: {bytes(reply[-300:])!r}")
                done += 2 * BATCH
                self.selector.unregister(ready)
                del waiting[ready]
                idle.append(ready)
        return done


def table_bytes(node: Node) -> int:
    with urllib.request.urlopen(f"http://{node.http}/metrics", timeout=10) as answer:
        text = answer.read().decode()
    return sum(int(float(found)) for found in re.findall(r'^kvorum_storage_bytes\{kind="(?:tables|blobs)"\} (\S+)', text, re.MULTILINE))


def memory_bytes(node: Node) -> int:
    """Returns the resident memory of the process, without mapped files."""
    with open(f"/proc/{node.process.pid}/status") as status:
        return int(re.findall(r"^RssAnon:\s+(\d+) kB", status.read(), re.MULTILINE)[0]) * 1024


def start_nodes(machine: Machine) -> list[Node]:
    if options.nodes == 3:
        return machine.three()
    node = machine.node("alone")
    node.start()
    return [node]


def speed_relative_to_fresh(old: Load) -> float:
    """Returns the speed of the old nodes relative to fresh ones that are measured at the same time."""
    with Machine() as machine:
        loads = [old, Load(start_nodes(machine))]
        loads[1].fill()
        used, done, took = [load.cpu_seconds() for load in loads], [0, 0], [0.0, 0.0]
        for turn in range(2 * TURNS):
            begun = time.monotonic()
            done[turn % 2] += loads[turn % 2].run(begun + 1)
            took[turn % 2] += time.monotonic() - begun
        rates = [count / seconds for count, seconds in zip(done, took)]
        costs = [(load.cpu_seconds() - before) / count * 1e6 for load, before, count in zip(loads, used, done)]
    print(f"alternating between old and new nodes: {rates[0]:.0f} and {rates[1]:.0f} elements/s, {costs[0]:.1f} and {costs[1]:.1f} µs each")
    return costs[1] / costs[0] if options.rate else rates[0] / rates[1]


def main() -> None:
    live = options.backlog * (LIST_KEY + options.bytes + 2 * (MEMBER_KEY + options.bytes) + SCORE)
    with Machine() as machine:
        nodes = start_nodes(machine)
        load = Load(nodes)
        load.fill()
        rates, costs, ratio = [], [], 0.0
        end = time.monotonic() + options.minutes * 60
        print(f"{options.backlog} elements in each; they take {live / 1e6:.0f} MB\nminute  elements/s  CPU µs each  tables MB  tables to live  memory MB", flush=True)
        while (begun := time.monotonic()) < end - 1:
            used = load.cpu_seconds()
            done = load.run(min(end, begun + 60))
            rates.append(done / (time.monotonic() - begun))
            costs.append((load.cpu_seconds() - used) / done * 1e6)
            disk = table_bytes(nodes[0])
            ratio = disk / live
            print(f"{len(rates):6}  {rates[-1]:10.0f}  {costs[-1]:11.1f}  {disk / 1e6:9.0f}  {ratio:14.2f}  {memory_bytes(nodes[0]) / 1e6:9.0f}", flush=True)
        relative_to_fresh = speed_relative_to_fresh(load)
    relative_to_start = costs[0] / costs[-1] if options.rate else rates[-1] / rates[0]
    by = ", by CPU time" if options.rate else ""
    print(f"the last minute was {relative_to_start:.2f} times as fast as the first one, and {relative_to_fresh:.2f} times as fast as fresh nodes{by}")
    sys.exit(relative_to_fresh < RATE_MIN or ratio > DISK_MAX)


main()

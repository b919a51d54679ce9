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
import random
import re
import selectors
import socket
import sys
import time

from kvtools.harness.cluster import Cluster
from kvtools.harness.node import Node
from kvtools.harness.options import argument_parser
from kvtools.harness.resp import PONG, encode
from kvtools.harness.usage import cpu_us, memory_mb

parser = argument_parser(__doc__, backlog=200_000, bytes=100, clients=8, rate=0)
parser.add_argument("minutes", type=float, nargs="?", default=60)
parser.add_argument("--nodes", type=int, default=1, choices=(1, 3))
options = parser.parse_args()

QUEUE, DELAYED = b"jobs", b"delayed"
# The commands of each kind in one pipeline, and the elements per command during the initial fill.
BATCH, FILL_BATCH = 25, 1000
RATE_MIN, DISK_MAX = 0.9, 2.0
TURNS = 60
# The bytes of an element's key in a tree, not counting the member. A sorted set has two entries per member.
LIST_KEY, MEMBER_KEY, SCORE = 20, 18, 8


class Load:
    """A set of connections, each with at most one pipeline in flight."""

    def __init__(self, nodes: list[Node]):
        self.nodes = nodes
        self.rng = random.Random(1)
        self.now = 0
        self.next_at = 0.0
        self.connections = [nodes[index % len(nodes)].connect(timeout=600) for index in range(options.clients)]
        self.selector = selectors.DefaultSelector()

    def element(self) -> bytes:
        """Returns a unique, random element, in which compression finds no repetitions."""
        return self.rng.randbytes(options.bytes // 2).hex().encode()

    def due(self) -> bytes:
        """Returns a random due time, on average `backlog` steps ahead."""
        self.now += 1
        return b"%d" % (self.now + self.rng.randrange(2 * options.backlog))

    def fill(self) -> None:
        for _ in range(0, options.backlog, FILL_BATCH):
            self.connections[0].call(b"RPUSH", QUEUE, *(self.element() for _ in range(FILL_BATCH)))
            self.connections[0].call(b"ZADD", DELAYED, *(word for _ in range(FILL_BATCH) for word in (self.due(), self.element())))

    def buffer(self) -> bytes:
        pushes = (words for _ in range(BATCH) for words in ([b"RPUSH", QUEUE, self.element()], [b"LPOP", QUEUE]))
        delays = ([b"ZADD", DELAYED, self.due(), self.element()] for _ in range(BATCH))
        return encode(*pushes, *delays, [b"ZPOPMIN", DELAYED, BATCH], [b"PING"])

    def run(self, until: float) -> int:
        """Keeps all connections as busy as the rate allows. Returns the number of elements processed."""
        done, idle = 0, [connection.socket for connection in self.connections]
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
                if not reply.endswith(PONG):
                    continue
                if b"\r\n-" in reply or reply.startswith(b"-"):
                    sys.exit(f"error reply: {bytes(reply[-300:])!r}")
                done += 2 * BATCH
                self.selector.unregister(ready)
                del waiting[ready]
                idle.append(ready)
        return done


def table_bytes(node: Node) -> int:
    text = node.get("/metrics")
    return sum(int(float(found)) for found in re.findall(r'^kvorum_storage_bytes\{kind="(?:tables|blobs)"\} (\S+)', text, re.MULTILINE))


def speed_relative_to_fresh(old: Load) -> float:
    """Returns the speed of the old nodes relative to fresh ones that are measured at the same time."""
    with Cluster() as cluster:
        loads = [old, Load(cluster.start(options.nodes))]
        loads[1].fill()
        used, done, took = [cpu_us(*load.nodes) for load in loads], [0, 0], [0.0, 0.0]
        for turn in range(2 * TURNS):
            begun = time.monotonic()
            done[turn % 2] += loads[turn % 2].run(begun + 1)
            took[turn % 2] += time.monotonic() - begun
        rates = [count / seconds for count, seconds in zip(done, took)]
        costs = [(cpu_us(*load.nodes) - before) / count for load, before, count in zip(loads, used, done)]
    print(f"alternating between old and new nodes: {rates[0]:.0f} and {rates[1]:.0f} elements/s, {costs[0]:.1f} and {costs[1]:.1f} µs each")
    return costs[1] / costs[0] if options.rate else rates[0] / rates[1]


def main() -> None:
    live = options.backlog * (LIST_KEY + options.bytes + 2 * (MEMBER_KEY + options.bytes) + SCORE)
    with Cluster() as cluster:
        nodes = cluster.start(options.nodes)
        load = Load(nodes)
        load.fill()
        rates, costs, ratio = [], [], 0.0
        end = time.monotonic() + options.minutes * 60
        print(f"{options.backlog} elements in each; they take {live / 1e6:.0f} MB\nminute  elements/s  CPU µs each  tables MB  tables to live  memory MB", flush=True)
        while (begun := time.monotonic()) < end - 1:
            used = cpu_us(*load.nodes)
            done = load.run(min(end, begun + 60))
            rates.append(done / (time.monotonic() - begun))
            costs.append((cpu_us(*load.nodes) - used) / done)
            disk = table_bytes(nodes[0])
            ratio = disk / live
            print(f"{len(rates):6}  {rates[-1]:10.0f}  {costs[-1]:11.1f}  {disk / 1e6:9.0f}  {ratio:14.2f}  {memory_mb(nodes[0]):9.0f}", flush=True)
        relative_to_fresh = speed_relative_to_fresh(load)
    relative_to_start = costs[0] / costs[-1] if options.rate else rates[-1] / rates[0]
    by = ", by CPU time" if options.rate else ""
    print(f"the last minute was {relative_to_start:.2f} times as fast as the first one, and {relative_to_fresh:.2f} times as fast as fresh nodes{by}")
    sys.exit(relative_to_fresh < RATE_MIN or ratio > DISK_MAX)


main()

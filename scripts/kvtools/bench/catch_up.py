"""Measures how long a node takes to catch up.

    scripts/bench/catch-up [--writes 1000000] [--value-bytes 100,1024] [--rate 2000] [--clients 32]
                           [--seconds 5] [--keys 20000]

One of three nodes is killed, misses a million writes, and is restarted. The other two serve a steady load
meanwhile: open loop, half reads and half writes, on other keys. Namespaces and settings are the defaults
(strong, `synced`, one replica group), and the killed node is a follower. KVORUM names the binary.

For each value size, the script prints:
  - the time from the node's start until it has caught up, which means that each shard has at some point
    held everything that was committed a quarter of a second earlier;
  - the missed keys and values in MB/s, over that time and over the time since the node was ready;
  - the CPU time of the nodes during the catch-up;
  - the load's p50, p99 and maximum latency with three nodes, with two, during the catch-up, and after it;
  - the disk's write throughput in MB/s, for comparison.
"""
import argparse
import collections
import random
import selectors
import socket
import sys
import time
from typing import Any, cast

from kvtools.harness.cluster_net import until
from kvtools.harness.local_nodes import Machine, shards_of, wait_healthy

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--value-bytes", default="100,1024")
for name, default in [("writes", 1_000_000), ("rate", 2000), ("clients", 32), ("seconds", 5), ("keys", 20_000)]:
    parser.add_argument(f"--{name}", type=int, default=default)
options = parser.parse_args()

CONNECTIONS, PIPELINE = 8, 250
KEY_BYTES = len(b"missed:%012d" % 0)
# A node has caught up if it holds everything that was committed this long ago.
BEHIND_SECONDS_MAX = 0.25


def write(nodes, count, value_bytes):
    """Writes every key once. Each connection waits for the replies to one pipeline before it sends the next.
    """
    rng = random.Random(1)
    # These bytes compress about as well as text.
    pool = bytes(rng.choices(b"abcdefghijklmnop", k=4 * value_bytes + 65_536))

    def command(number):
        at = rng.randrange(len(pool) - value_bytes)
        return b"*3\r\n$3\r\nSET\r\n$%d\r\nmissed:%012d\r\n$%d\r\n%b\r\n" % (KEY_BYTES, number, value_bytes, pool[at:at + value_bytes])

    selector, next_key = selectors.DefaultSelector(), 0
    left: dict[Any, int] = {}
    for index in range(CONNECTIONS):
        host, port = nodes[index % len(nodes)].resp.split(":")
        selector.register(socket.create_connection((host, int(port))), selectors.EVENT_READ)
    for key in list(selector.get_map().values()):
        left[key.fileobj] = 0
    idle = list(left)
    while next_key < count or any(left.values()):
        for connection in idle:
            numbers = range(next_key, min(next_key + PIPELINE, count))
            if numbers:
                connection.sendall(b"".join(map(command, numbers)))
                left[connection], next_key = 5 * len(numbers), numbers.stop
        idle = []
        for key, _ in selector.select():
            connection = cast(socket.socket, key.fileobj)
            reply = connection.recv(65536)
            if not reply or reply.strip(b"+OK\r\n"):
                sys.exit(f"unexpected reply to a write: {reply[:200]!r}")
            left[connection] -= len(reply)
            if left[connection] == 0:
                idle.append(connection)
    for connection in left:
        connection.close()


def position(text):
    """Parses a position in a shard's order of writes into its epoch and serial."""
    epoch, _, serial = text.partition(".")
    return int(epoch), int(serial)


def committed_by(leaders):
    """Returns the commit position of each shard, according to its leader."""
    led = [(name, shard["here"]) for node in leaders for name, shard in shards_of(node).items() if shard["here"] and shard["here"]["role"] == "leader"]
    return {name: position(here["committed"]) for name, here in led}


def catches_up(node, others):
    """Returns a condition to poll: whether every shard of `node` has caught up at some point.

    The comparison uses a slightly older commit position, because under load the newest items are always in
    flight.
    """
    samples: collections.deque[tuple[float, dict[Any, Any]]] = collections.deque()
    done = set()

    def condition():
        samples.append((time.monotonic(), committed_by(others)))
        while len(samples) > 1 and samples[1][0] <= time.monotonic() - BEHIND_SECONDS_MAX:
            samples.popleft()
        committed, own = samples[0][1], shards_of(node)
        for name, shard in own.items():
            here = shard["here"]
            if here and here["readable"] and not here["receiving"] and (here["role"] == "leader" or name in committed and position(here["checkpoint"]) >= committed[name]):
                done.add(name)
        return own and len(done) == len(own)
    return condition


def row(name, load):
    remarks = f"  ({load['remarks']})" if load["remarks"] else ""
    print(f"  {name:<12} {load['rate']:7.0f} op/s  p50 {load['p50']:8.2f}  p99 {load['p99']:8.2f}  longest {load['max']:8.1f} ms{remarks}", flush=True)


def measure(value_bytes):
    steady = ["--rate", options.rate, "--clients", options.clients, "--keys", options.keys, "--value-bytes", value_bytes]
    with Machine() as machine:
        nodes = machine.three()
        leader = shards_of(nodes[0])["0", 0]["leader"]
        *survivors, victim = sorted(nodes, key=lambda node: node.name != leader)
        machine.load(survivors, "--get", 0, "--clients", 64, "--keys", options.keys, "--requests", options.keys, "--value-bytes", value_bytes).result()
        megabytes = options.writes * (KEY_BYTES + value_bytes) / 1e6
        print(f"{options.writes} writes of {value_bytes} B, {megabytes:.0f} MB with their keys; the disk writes {machine.disk_mb_per_second():.0f} MB/s", flush=True)
        row("three nodes", machine.load(survivors, *steady, "--seconds", options.seconds).result())
        victim.kill()
        until("the others lead all shards", 30, lambda: (shards := shards_of(survivors[0])) and all(shard["led"] and shard["leader"] != victim.name for shard in shards.values()))
        begun = time.monotonic()
        write(survivors, options.writes, value_bytes)
        wrote = time.monotonic() - begun
        row("two nodes", machine.load(survivors, *steady, "--seconds", options.seconds).result())
        load = machine.load(survivors, *steady, "--seconds", 3600)
        cpu = [node.cpu_seconds() for node in survivors]
        begun = time.monotonic()
        victim.start()
        ready = time.monotonic() - begun
        until("the node has caught up", 600, catches_up(victim, survivors), every=0.02)
        took = time.monotonic() - begun
        cpu = [node.cpu_seconds() - before for node, before in zip(survivors, cpu)] + [victim.cpu_seconds()]
        row("catching up", load.end())
        wait_healthy(nodes)
        row("three again", machine.load(survivors, *steady, "--seconds", options.seconds).result())
        print(f"  ready {ready:.2f} s after its start, caught up after {took:.2f} s: {megabytes / took:.1f} MB/s, {megabytes / max(took - ready, 0.001):.1f} MB/s since it was ready; "
              f"CPU meanwhile: {', '.join(f'{node.name} {seconds:.1f} s' for node, seconds in zip([*survivors, victim], cpu))}; two nodes had taken {wrote:.1f} s for the writes", flush=True)


for size in options.value_bytes.split(","):
    measure(int(size))

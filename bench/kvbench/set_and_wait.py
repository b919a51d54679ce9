"""Sends pipelines of SETs on many connections, each followed by WAIT, which redis-benchmark cannot do.

    scripts/bench/set-and-wait PORT… [--clients 64] [--pipeline 1] [--requests 60000] [--bytes 100]
                                     [--keys 20000] [--wait 'WAIT 1 0']

The clients are spread over the ports. Without `--wait`, only SETs are sent. Prints the SETs per second, and the
50th and 99th percentile of the time from sending a pipeline to its last reply, in milliseconds. Fails on an
error reply, or if the wait reports no replica.
"""
import random
import selectors
import sys
import time

from kvtools.harness.options import argument_parser
from kvtools.harness.resp import Connection, encode

parser = argument_parser(__doc__, wait="", clients=64, pipeline=1, requests=60000, bytes=100, keys=20000)
parser.add_argument("ports", type=int, nargs="+")
options = parser.parse_args()


value = b"v" * options.bytes
wait = encode(options.wait.split()) if options.wait else b""
# The reply to WAITAOF is an array of two numbers.
expected = options.pipeline + (3 if options.wait.startswith("WAITAOF") else bool(wait))


class Client(Connection):
    def send_pipeline(self) -> None:
        keys = (b"key:%012d" % random.randrange(options.keys) for _ in range(options.pipeline))
        self.sent_at, self.reply = time.monotonic(), b""
        self.socket.sendall(encode(*((b"SET", key, value) for key in keys)) + wait)


random.seed(1)
selector = selectors.DefaultSelector()
left = -(-options.requests // options.pipeline)
busy, buffers, times = 0, left, []
begun = time.monotonic()
for client in range(min(options.clients, left)):
    connection = Client("127.0.0.1", options.ports[client % len(options.ports)])
    # With a timeout, each call would need another system call.
    connection.socket.settimeout(None)
    selector.register(connection.socket, selectors.EVENT_READ, connection)
    connection.send_pipeline()
    left, busy = left - 1, busy + 1
while busy:
    for key, _ in selector.select():
        connection = key.data
        connection.reply += connection.socket.recv(65536)
        lines = connection.reply.split(b"\r\n")
        if len(lines) <= expected:
            if connection.reply[:1] == b"" or b"-" in {line[:1] for line in lines}:
                sys.exit(f"unexpected reply: {connection.reply[:200]!r}")
            continue
        if any(line != b"+OK" for line in lines[: options.pipeline]) or lines[expected - 1] == b":0":
            sys.exit(f"unexpected reply: {connection.reply[:200]!r}")
        times.append(time.monotonic() - connection.sent_at)
        if left:
            connection.send_pipeline()
            left -= 1
        else:
            selector.unregister(connection.socket)
            busy -= 1
took = time.monotonic() - begun
times.sort()
print(f"{buffers * options.pipeline / took:.0f} {times[len(times) // 2] * 1e3:.2f} {times[len(times) * 99 // 100] * 1e3:.2f}")

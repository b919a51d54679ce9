"""Regression tests of switches that were declined for ever, or that succeeded with a wrong copy."""

import contextlib
import os
import select
import socket
import socketserver
import threading

from kvtools.ci.transfer.live import await_target
from kvtools.ci.transfer.rig import Client, Rig, assert_contents, contents
from kvtools.harness.processes import kill
from kvtools.harness.resp import Command
from kvtools.harness.wait import until


def keep_sending(rig: Rig, server: Client, *commands: Command) -> None:
    stop, client = threading.Event(), Client(server.address)

    def run() -> None:
        # The source refuses the commands after the switch.
        with contextlib.suppress(AssertionError, OSError):
            while not stop.wait(0.001):
                client.pipeline(commands)
    threading.Thread(target=run, daemon=True).start()
    rig.cleanup.callback(stop.set)


def large_busy_key(rig: Rig) -> None:
    """A key that is too large to compare in the pause was left out, although it had missed a write."""
    source = rig.redis()
    source.pipeline([("SELECT", 3), *(("RPUSH", "queue", os.urandom(100_000)) for _ in range(350)), ("SELECT", 0)])
    await_target(rig, source, rig.start("migrate", f"redis://{source.address}"))
    keep_sending(rig, source, ("RPUSH", "queue", "x"))
    source("SWAPDB", 0, 3)
    rig.run("migrate", "--switch")
    assert rig.target()("LLEN", "queue") == source("LLEN", "queue")


def full_target(rig: Rig) -> None:
    source, target = rig.redis(), rig.target()
    target("NAMESPACE", "CREATE", "small", "max-size", "1MiB")
    rig.cleanup.callback(rig.target(), "NAMESPACE", "DROP", "small")
    words = "migrate", f"redis://{source.address}/0", "--into", "small"
    process = rig.start(*words)
    until("the snapshot is copied", 120, lambda: "following" in rig.log())
    until("the migration stops", 180, lambda: source("RPUSH", "list", os.urandom(50_000)) and process.poll() is not None, every=0.05)
    assert process.poll() == 1 and "max-size" in rig.log()
    target.pipeline([("NAMESPACE", "SET", "small", "max-size", "off"), ("SELECT", "small")])
    rig.start(*words)
    rig.run("migrate", "--switch")
    assert target("LRANGE", "list", 0, -1) == source("LRANGE", "list", 0, -1)


def lost_refusal(rig: Rig) -> None:
    """The migration never sees that the target has refused a write."""
    source, target, lost = rig.redis(), rig.target(), threading.Event()

    class Relay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", int(target.address.rpartition(":")[2]))) as node:
                other = {node: self.request, self.request: node}
                while data := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                    if b"WRONGTYPE" in data and not lost.is_set():
                        return lost.set()
                    other[ready].sendall(data)
    proxy = rig.cleanup.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay))
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    rig.cleanup.callback(proxy.shutdown)
    words = [rig.nodes[0].program, "migrate", f"redis://{source.address}", "--resp", f"127.0.0.1:{proxy.server_address[1]}"]
    await_target(rig, source, rig.spawn(words, "background.log"))
    target.pipeline([("CLIENT", "IMPORT-SOURCE", "ON"), ("SET", "list", "text")])
    source("RPUSH", "list", 1)
    assert lost.wait(60)
    rig.run("migrate", "--switch")
    assert_contents(target, contents(source))


def obsolete_library(rig: Rig) -> None:
    def load(server: Client, name: str, function: str) -> None:
        server("FUNCTION", "LOAD", f"#!lua name={name}\nredis.register_function('{function}', function() return '{name}' end)")
    source, target = rig.redis(), rig.target()
    load(source, "first", "f")
    load(target, "own", "g")
    await_target(rig, source, process := rig.start("migrate", f"redis://{source.address}"))
    kill(process)
    source("FUNCTION", "DELETE", "first")
    load(source, "second", "f")
    rig.start("migrate", f"redis://{source.address}", "--recopy")
    rig.run("migrate", "--switch")
    assert target.pipeline([("FCALL", "f", 0), ("FCALL", "g", 0)]) == [b"second", b"own"]


def other_databases(rig: Rig) -> None:
    source = rig.redis("--notify-keyspace-events", "EA", "--databases", "32")
    source.pipeline([("SELECT", 20), *(("SET", number, 1) for number in range(2000))])
    assert "`databases`" in rig.run("migrate", f"redis://{source.address}", status=1)
    keep_sending(rig, source, ("FLUSHDB",))
    rig.start("migrate", f"redis://{source.address}/20", "--into", "0", "--scan")
    until("the keys are copied", 120, lambda: "compared all" in rig.log())
    rig.run("migrate", "--switch")
    assert rig.target()("DBSIZE") == 2000


def consumer_groups(rig: Rig) -> None:
    """Redis does not replicate all that a read changes in a group."""
    source = rig.redis()
    await_target(rig, source, rig.start("migrate", f"redis://{source.address}"))
    source.pipeline([*(("XADD", "s", number, "a", 1) for number in range(1, 9)), ("XGROUP", "CREATE", "s", "g", 0)])
    source.pipeline([("XREADGROUP", "GROUP", "g", name, "COUNT", 3, "STREAMS", "s", start) for name, start in [("busy", ">"), ("busy", "0"), ("idle", "0")]])
    rig.run("migrate", "--switch")
    assert rig.target()("XINFO", "GROUPS", "s") == source("XINFO", "GROUPS", "s")
    assert rig.target()("XPENDING", "s", "g", "-", "+", 1)[0][3] == 2


def source_shutdown(rig: Rig) -> None:
    """A source waits for its replicas before it stops."""
    source = rig.redis("--shutdown-timeout", "900")
    await_target(rig, source, rig.start("migrate", f"redis://{source.address}"))
    with contextlib.suppress(ConnectionError):
        source("SHUTDOWN", "NOSAVE")
    until("the link has ended", 60, lambda: "reconnecting" in rig.log())


TESTS = [large_busy_key, full_target, lost_refusal, obsolete_library, other_databases, consumer_groups, source_shutdown]

"""Starts Kvorum and the servers that it is compared with, and measures one command at a time."""

import os
import re
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterable

from kvtools.harness.cluster_net import until
from kvtools.harness.local_nodes import free_ports, program

Words = tuple[bytes | str, ...]
# The number of commands that are sent before their replies are read.
PIPELINE = 500


def peers() -> list[str]:
    """Returns the servers to compare: Kvorum, Redis, and kvrocks if it is on the PATH."""
    for tool in ("redis-server", "redis-benchmark"):
        if not shutil.which(tool):
            sys.exit(f"{tool} is missing: apt-get install redis-server redis-tools")
    return ["kvorum", "redis", *filter(shutil.which, ["kvrocks"])]


def encode(words: Words) -> bytes:
    parts = [word if isinstance(word, bytes) else word.encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


class Server:
    """A running server, with a connection for single commands."""

    def __init__(self, name: str, folder: str, *flags: str):
        self.name, self.port, self.data = name, free_ports(1)[0], os.path.join(folder, name)
        os.mkdir(self.data)
        port, self.resp = str(self.port), f"127.0.0.1:{self.port}"
        with_aof = ["--port", port, "--bind", "127.0.0.1", "--dir", self.data, "--save", "", "--appendonly", "yes", "--appendfsync", "everysec"]
        words = {
            "kvorum": lambda: [program(), "serve", "--data", f"{self.data}/data", "--resp", f"127.0.0.1:{port}", "--http", "127.0.0.1:0", "--durability", "written"],
            "redis": lambda: ["redis-server", *with_aof],
            "valkey": lambda: ["valkey-server", *with_aof],
            # The default configuration: the log is written for each command, and the operating system syncs
            # it.
            "kvrocks": lambda: ["kvrocks", "--port", port, "--bind", "127.0.0.1", "--dir", self.data, "--log-dir", self.data, "--pidfile", f"{self.data}/pid"],
        }[name]()
        self.process = subprocess.Popen([*words, *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        until(f"{name} is ready", 60, self.is_ready, every=0.05)
        self.connection = self.connect()

    def is_ready(self) -> bool:
        if self.process.poll() is not None:
            sys.exit(f"{self.name} exited with status {self.process.returncode}")
        try:
            self.connect().close()
            return True
        except OSError:
            return False

    def end(self) -> None:
        self.process.kill()
        self.process.wait()

    def connect(self) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.port))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def call(self, *words: bytes | str) -> float:
        """Executes a command that has a short reply, and returns its latency in ms."""
        begun = time.perf_counter()
        self.connection.sendall(encode(words))
        reply = self.connection.recv(4096)
        if reply.startswith(b"-"):
            sys.exit(f"{self.name}: {words[0]!r}: {reply.decode()}")
        return (time.perf_counter() - begun) * 1e3

    def fill(self, commands: Iterable[Words]) -> None:
        """Executes commands whose replies are integers."""
        buffer, count = bytearray(), 0
        for words in commands:
            buffer += encode(words)
            count += 1
            if count == PIPELINE or len(buffer) > 1 << 20:
                self.flush(buffer, count)
                buffer, count = bytearray(), 0
        self.flush(buffer, count)

    def flush(self, buffer: bytearray, count: int) -> None:
        self.connection.sendall(buffer)
        while count > 0:
            output = self.connection.recv(1 << 16)
            if not output or b"-" in output:
                sys.exit(f"{self.name} refuses data: {output[:200].decode()}")
            count -= output.count(b"\n")

    def cpu_us(self) -> float:
        with open(f"/proc/{self.process.pid}/stat") as stat:
            fields = stat.read().rpartition(")")[2].split()
        # Fields 13 and 14 are the time of child processes, such as the one in which Redis rewrites its AOF.
        return sum(map(int, fields[11:15])) * 1e6 / os.sysconf("SC_CLK_TCK")

    def measure(self, command: str, pipeline: int, count: int, keys: int) -> tuple[float, float]:
        """Returns the operations per second and the CPU µs per operation. `keys` is the range of the
        command's random arguments.
        """
        before = self.cpu_us()
        words = ["redis-benchmark", "-p", str(self.port), "-c", "50", "-P", str(pipeline), "-n", str(count), "-r", str(keys), "--csv", *command.split()]
        output = subprocess.run(words, capture_output=True, text=True, check=True).stdout
        # CPU time has a resolution of 10 ms, so the difference can be zero.
        return float(re.findall(r'","([\d.]+)"', output)[0]), max(1, self.cpu_us() - before) / count

    def memory_mb(self) -> float:
        """Returns the resident memory, without mapped files."""
        with open(f"/proc/{self.process.pid}/status") as status:
            found = re.search(r"^RssAnon:\s+(\d+) kB", status.read(), re.MULTILINE)
        return int(found[1]) * 1024 / 1e6 if found else 0

    def disk_mb(self) -> float:
        """Returns the disk usage of the data directory."""
        files = [os.path.join(folder, name) for folder, _, names in os.walk(self.data) for name in names]
        return sum(os.stat(file).st_blocks * 512 for file in files if os.path.exists(file)) / 1e6


def settle(servers: list[Server]) -> None:
    """Waits up to a minute for the servers to finish their background work."""
    for _ in range(120):
        before = sum(server.cpu_us() for server in servers)
        time.sleep(0.5)
        if sum(server.cpu_us() for server in servers) - before <= 30_000:
            return

"""Runs nodes on free local ports, and loads them with `kvorum bench`."""

import http.client
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from kvtools.harness.cluster_net import until

ROOT = str(Path(__file__).resolve().parents[3])
RESERVATIONS: list[socket.socket] = []


def program():
    """Returns the binary in KVORUM, or else that of scripts/release/dist, which is built if it is missing."""
    text = os.environ.get("KVORUM")
    built = text or os.path.join(os.environ.get("CARGO_TARGET_DIR", os.path.join(ROOT, "target")), "dist", "kvorum")
    if not os.access(built, os.X_OK):
        if text:
            sys.exit(f"KVORUM={text} is not an executable")
        if not shutil.which("cargo"):
            sys.exit(f"{built} is missing and cargo is not installed: set KVORUM=path")
        subprocess.run([os.path.join(ROOT, "scripts", "release", "dist")], cwd=ROOT, check=True)
    return built


def free_ports(count: int) -> list[int]:
    """Returns unused ports, which stay reserved until this process ends.

    A socket that is bound but does not listen keeps the kernel from giving its port to any other socket, even while
    the server is down. The server can still listen there, because both set `SO_REUSEADDR`.
    """
    sockets = [socket.socket() for _ in range(count)]
    for reservation in sockets:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
    RESERVATIONS.extend(sockets)
    return [reservation.getsockname()[1] for reservation in sockets]


class Node:
    """A node that keeps its ports and data across restarts."""

    def __init__(self, machine, name, *flags):
        self.name, self.program, self.flags = name, machine.program, flags
        self.data, self.log = os.path.join(machine.dir, name), os.path.join(machine.dir, f"{name}.log")
        ports = free_ports(3)
        self.resp, self.http, self.peer = (f"127.0.0.1:{port}" for port in ports)
        self.http_port = ports[1]
        self.process: Any = None

    def begin(self, *flags):
        """Starts the process without waiting for it. Poll `is_ready` to wait."""
        out = open(self.log, "ab")
        self.begun = out.tell()
        words = [self.program, "serve", "--name", self.name, "--data", self.data, "--resp", self.resp, "--http", self.http, "--peer", self.peer, "--memory", "256MiB", "--log", "warn"]
        self.process = subprocess.Popen([*words, *self.flags, *flags], stdout=out, stderr=out)

    def is_ready(self):
        with open(self.log, "rb") as log:
            log.seek(self.begun)
            text = log.read()
        if self.process.poll() is not None:
            sys.exit(f"{self.name} exited: {text[-2000:].decode(errors='replace')}")
        return b"\nstop with" in text

    def start(self, *flags):
        self.begin(*flags)
        until(f"{self.name} is ready", 60, self.is_ready, every=0.01)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def status(self):
        """Returns the node's view of the cluster, as for `kvorum cluster status`, or `None` without a
        response.
        """
        connection = http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=10)
        try:
            connection.request("GET", "/v1/cluster")
            answer = connection.getresponse()
            return json.loads(answer.read()) if answer.status == 200 else None
        except OSError:
            return None
        finally:
            connection.close()

    def cpu_seconds(self):
        with open(f"/proc/{self.process.pid}/stat") as stat:
            fields = stat.read().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Machine:
    """A temporary directory with nodes. On exit the nodes are killed and the directory is removed."""

    def __init__(self):
        self.program = program()
        self.dir = tempfile.mkdtemp(prefix="kvorum-")
        self.nodes, self.loads = [], []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for load in self.loads:
            load.process.kill()
        for node in self.nodes:
            if node.process and node.process.poll() is None:
                node.kill()
        shutil.rmtree(self.dir)

    def node(self, name, *flags):
        self.nodes.append(Node(self, name, *flags))
        return self.nodes[-1]

    def three(self, *flags):
        """Starts a cluster of three nodes, and waits until every shard has a leader and three members."""
        nodes = [self.node(f"n{number}", *flags) for number in (1, 2, 3)]
        peers = ",".join(f"{node.name}={node.peer}" for node in nodes)
        for node in nodes:
            node.flags = (*node.flags, "--peers", peers)
            node.begin()
        for node in nodes:
            until(f"{node.name} is ready", 60, node.is_ready)
        wait_healthy(nodes)
        return nodes

    def load(self, nodes, *flags):
        self.loads.append(Load(self.program, nodes, *flags))
        return self.loads[-1]

    def disk_mb_per_second(self, mb=256):
        """Returns the disk's throughput for one file that is written in chunks of 1 MB and then synced."""
        piece = os.urandom(1_000_000)
        path = os.path.join(self.dir, "pace")
        with open(path, "wb", buffering=0) as file:
            begun = time.monotonic()
            for _ in range(mb):
                file.write(piece)
            os.fdatasync(file.fileno())
            took = time.monotonic() - begun
        os.remove(path)
        return mb / took


def shards_of(node):
    """Returns the shards by namespace and index, or nothing if the node does not respond."""
    status = node.status()
    return {(shard["namespace"], shard["place"]): shard for shard in status["shards"]} if status else {}


def wait_healthy(nodes, seconds=120):
    """Waits until each of `nodes` reports that every shard has a leader and is replicated on all of them."""
    def whole():
        views = [shards_of(node) for node in nodes]
        return all(shards and all(shard["led"] and len(shard["members"]) == len(nodes) and not shard["learners"] for shard in shards.values()) for shards in views)
    until("every shard is led and has all members", seconds, whole)


class Load:
    """A run of `kvorum bench` against some nodes."""

    def __init__(self, program, nodes, *flags):
        words = [program, "bench", "--nodes", ",".join(node.resp for node in nodes), *map(str, flags)]
        self.process = subprocess.Popen(words, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout
        # This line is printed before the first operation.
        self.process.stdout.readline()

    def end(self):
        """Interrupts the run and returns its result."""
        self.process.send_signal(signal.SIGINT)
        return self.result()

    def result(self):
        """Waits for the run to finish. Returns `operations`, `rate`, the latencies `p50`, `p99` and `max` in
        ms, and `remarks`, which lists any errors.
        """
        assert self.process.stdout
        text = self.process.stdout.read()
        found = re.search(r"^all +(\d+) +(\d+) +([\d.]+) +[\d.]+ +([\d.]+) +[\d.]+ +([\d.]+)$", text, re.MULTILINE)
        if self.process.wait() != 0 or not found:
            sys.exit(f"kvorum bench failed: {text}")
        numbers = dict(zip(["operations", "rate", "p50", "p99", "max"], map(float, found.groups())))
        return numbers | {"remarks": "; ".join(line for line in text.splitlines() if line.endswith("connections broke") or " errors: " in line)}

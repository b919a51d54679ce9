"""Runs nodes in network namespaces on one bridge, and injects faults into them."""

import http.client
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from typing import Any

RESP, HTTP, PEER = 6379, 8379, 7379
# No interface has this MAC address. A neighbour entry with it drops packets in one direction, and needs no
# kernel module.
NOWHERE = "02:00:00:00:00:01"

# Whether pauses are compared with their limits. They depend on the machine, so otherwise they are only printed.
TIMED = os.environ.get("TIMED") == "1"


def run(*words, check=True):
    done = subprocess.run(words, capture_output=True, text=True)
    if check and done.returncode != 0:
        raise RuntimeError(f"{' '.join(words)}: {done.stderr.strip()}")
    return done.stdout


def until(what, seconds, condition, every=0.05):
    """Polls `condition` until its result is truthy, and returns that result."""
    deadline = time.monotonic() + seconds
    while True:
        answer = condition()
        if answer:
            return answer
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out after {seconds} s waiting until: {what}")
        time.sleep(every)


class Net:
    """A bridge with one network namespace for each node."""

    # Successive networks get different names, because the kernel dismantles a deleted namespace asynchronously.
    SLOTS = itertools.count(os.getpid() * 101)

    def __init__(self, nodes):
        self.numbers = range(1, nodes + 1)
        self.claim_slot()
        run("ip", "addr", "add", f"{self.subnet}.254/24", "dev", self.bridge)
        run("ip", "link", "set", self.bridge, "up")
        for number in self.numbers:
            space, link = self.space(number), f"{self.tag}v{number}"
            run("ip", "netns", "add", space)
            run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", space)
            run("ip", "link", "set", link, "master", self.bridge, "up")
            run("ip", "-n", space, "addr", "add", f"{self.address(number)}/24", "dev", "eth0")
            run("ip", "-n", space, "link", "set", "eth0", "up")
            run("ip", "-n", space, "link", "set", "lo", "up")

    def claim_slot(self):
        """Chooses unused names and an unused subnet. Creating the bridge claims them atomically."""
        while True:
            slot = next(Net.SLOTS) % (50 * 250)
            self.tag, self.subnet = f"kv{slot}", f"10.{200 + slot // 250}.{slot % 250}"
            self.bridge = f"{self.tag}br"
            try:
                run("ip", "link", "add", self.bridge, "type", "bridge")
                return
            except RuntimeError as error:
                if "File exists" not in str(error):
                    raise

    def space(self, number):
        return f"{self.tag}n{number}"

    def address(self, number):
        return f"{self.subnet}.{number}"

    def cut(self, sender, receiver):
        """Drops the packets from `sender` to `receiver`. The other direction stays open."""
        run("ip", "-n", self.space(sender), "neigh", "replace", self.address(receiver), "lladdr", NOWHERE, "nud", "permanent", "dev", "eth0")

    def mend(self, sender, receiver):
        """Undoes `cut`."""
        run("ip", "-n", self.space(sender), "neigh", "del", self.address(receiver), "dev", "eth0", check=False)

    def part(self, left, right):
        """Partitions the nodes `left` from the nodes `right`. Clients still reach both sides."""
        for a in left:
            for b in right:
                self.cut(a, b)
                self.cut(b, a)

    def heal(self):
        for a in self.numbers:
            for b in self.numbers:
                if a != b:
                    self.mend(a, b)

    def close(self):
        for number in self.numbers:
            run("ip", "link", "del", f"{self.tag}v{number}", check=False)
            run("ip", "netns", "del", self.space(number), check=False)
        # The bridge goes last, because deleting it releases the names.
        run("ip", "link", "del", self.bridge, check=False)


class Node:
    def __init__(self, cluster, number):
        self.cluster, self.number = cluster, number
        self.data = os.path.join(cluster.dir, f"n{number}")
        self.log = os.path.join(cluster.dir, f"n{number}.log")
        self.process: Any = None
        self.mounted = False
        self.is_paused = False
        # Additional flags and environment variables.
        self.flags, self.environment = [], {}

    @property
    def address(self):
        return self.cluster.net.address(self.number)

    @property
    def resp(self):
        return f"{self.address}:{RESP}"

    def start(self, join=None, alone=False, apart=False, seconds=60):
        """Starts the node and waits until it is ready.

        With `alone`, it starts a single-node cluster that others may join. With `apart`, it has no cluster
        settings.
        """
        ready = self.launch(join, alone, apart)
        until(f"n{self.number} is ready", seconds, ready)

    def launch(self, join=None, alone=False, apart=False):
        """Starts the node. Returns a function that checks whether it is ready, and raises if it has exited.
        """
        how = [] if alone or apart else ["--join", self.cluster.peer(join)] if join else ["--peers", self.cluster.peers()]
        words = ["ip", "netns", "exec", self.cluster.net.space(self.number), self.cluster.program, "serve",
                 "--data", self.data, "--memory", "64MiB", "--protected-mode", "no", "--resp", self.resp, "--http", f"{self.address}:{HTTP}",
                 "--log", "warn"]
        if not apart:
            words += ["--name", f"n{self.number}", "--peer", f"{self.address}:{self.cluster.port}",
                      "--cluster-secret-file", self.cluster.secret, *how, *self.flags]
        out = open(self.log, "ab")
        begun = out.tell()
        self.process = subprocess.Popen(words, stdout=out, stderr=out, env=os.environ | self.environment)

        def ready():
            if self.process.poll() is not None:
                raise RuntimeError(f"n{self.number} exited: {self.tail()}")
            with open(self.log, "rb") as log:
                log.seek(begun)
                return b"\nstop with" in log.read()

        return ready

    def tail(self):
        with open(self.log, "rb") as log:
            return log.read()[-3000:].decode(errors="replace")

    def send(self, number):
        # `ip netns exec` execs the program, so this process is the node itself.
        os.kill(self.process.pid, number)

    def kill(self):
        self.send(signal.SIGKILL)
        self.process.wait()

    def pause(self):
        self.is_paused = True
        self.send(signal.SIGSTOP)

    def resume(self):
        self.send(signal.SIGCONT)
        self.is_paused = False

    def stop(self):
        """Shuts the node down cleanly."""
        self.send(signal.SIGTERM)
        self.process.wait(timeout=60)

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def wipe(self):
        shutil.rmtree(self.data)

    def mount(self, megabytes):
        """Mounts a small tmpfs as the node's data directory."""
        os.makedirs(self.data, exist_ok=True)
        run("mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", self.data)
        self.mounted = True

    def unmount(self):
        if self.mounted:
            run("umount", self.data, check=False)
            self.mounted = False

    def call(self, *words, timeout=2.0):
        """Sends one RESP command. Returns the body of a bulk string, the first line of any other reply, or
        `None` if the connection fails.
        """
        try:
            with socket.create_connection((self.address, RESP), timeout=timeout) as stream:
                stream.settimeout(timeout)
                parts = [f"${len(word.encode())}\r\n{word}\r\n" for word in words]
                stream.sendall((f"*{len(words)}\r\n" + "".join(parts)).encode())
                answer = stream.makefile("rb")
                line = answer.readline().decode().rstrip()
                if line.startswith("$") and line != "$-1":
                    return answer.read(int(line[1:])).decode()
                return line or None
        except OSError:
            return None


class Cluster:
    """The nodes of one cluster, in a temporary directory. `later` more nodes can be added."""

    def __init__(self, program, sim, nodes, later=0):
        self.program, self.sim = program, sim
        self.dir = tempfile.mkdtemp(prefix="kvorum-faults-")
        self.secret = os.path.join(self.dir, "secret")
        with open(self.secret, "w") as secret:
            secret.write(os.urandom(24).hex())
        os.chmod(self.secret, 0o600)
        self.net = Net(nodes + later)
        self.founders = range(1, nodes + 1)
        self.nodes = [Node(self, number) for number in self.founders]
        # The peer port of every node.
        self.port = PEER
        # The number of replica groups that `start` asks for. By default there is one, with a single leader.
        self.groups: int | None = None

    def node(self, number):
        return self.nodes[number - 1]

    def peer(self, number):
        return f"{self.net.address(number)}:{self.port}"

    def peers(self):
        return ",".join(f"n{number}={self.peer(number)}" for number in self.founders)

    def add(self):
        """Adds a node without starting it."""
        self.nodes.append(Node(self, len(self.nodes) + 1))
        return self.nodes[-1]

    def start(self):
        for node in self.nodes:
            node.start()
        self.wait_healthy()
        if self.groups:
            self.regroup(self.groups)

    def regroup(self, count: int) -> None:
        """Divides namespace 0 into `count` replica groups, and waits until as many nodes as possible lead one."""
        until(f"groups {count} is accepted", 60, lambda: self.nodes[0].call("NAMESPACE", "SET", "0", "groups", str(count)) == "+OK")

        def spread() -> bool:
            status = self.status() or {"groups": []}
            groups = [group for group in status["groups"] if group["namespace"] == "0" and group["led"] and not group["sealed"]]
            return len(groups) == count and len({group["leader"] for group in groups}) == min(count, len(self.nodes))

        until(f"there are {count} groups, and their leaders are spread", 120, spread, every=0.2)
        self.wait_healthy()

    def status(self, ask=None):
        """Returns the cluster status according to a running node, or `None` if no node responds."""
        for node in ([ask] if ask else self.nodes):
            if not node.is_running() or node.is_paused:
                continue
            try:
                connection = http.client.HTTPConnection(node.address, HTTP, timeout=2)
                # Without a password, a node accepts only requests with a local Host header.
                connection.request("GET", "/v1/cluster", headers={"Host": f"127.0.0.1:{HTTP}"})
                answer = connection.getresponse()
                if answer.status == 200:
                    return json.loads(answer.read())
            except OSError:
                pass
        return None

    def wait_healthy(self, seconds=60, members=None):
        """Waits until every shard has a leader, all its members and no learners.

        A store that has left is listed by its id instead of a name, and does not count as a member.
        """
        wanted = min(3, len(self.nodes)) if members is None else members

        def whole():
            status = self.status()
            shards = status and status["shards"]
            names = {node["name"] for node in status["nodes"]} if status else set()
            return shards and all(node["reachable"] for node in status["nodes"]) and all(
                shard["leader"] is not None and shard["led"] and len(shard["members"]) == wanted and names.issuperset(shard["members"])
                and not shard["learners"]
                for shard in shards) and status

        return until(f"every shard has a leader and {wanted} members", seconds, whole, every=0.2)

    def leaders(self):
        """Returns the number of shards that each node leads."""
        counts = {node.number: 0 for node in self.nodes}
        for shard in self.status()["shards"]:
            # A node that has left is listed by its store id.
            if shard["leader"] and shard["leader"].startswith("n"):
                counts[int(shard["leader"][1:])] += 1
        return counts

    def busiest(self):
        """Returns the node that leads the most shards."""
        counts = self.leaders()
        return self.node(max(counts, key=lambda number: counts[number]))

    def wait_writable(self, without: list[int]) -> None:
        """Waits until all shards accept writes through a node whose number is not in `without`."""
        node = next(node for node in self.nodes if node.number not in without)
        # This many keys cover all 16 shards.
        for number in range(100):
            until(f"a write is accepted without nodes {without}", 60, lambda: node.call("SET", f"probe:{number}", "1") == "+OK")

    def torture(self, seconds, *flags, nodes=None, gap_max_ms=None):
        """Starts clients of `nodes` in the background. `check_history` waits for their verdict."""
        nodes = ",".join(node.resp for node in nodes or self.nodes)
        name = f"t{time.monotonic_ns()}"
        if TIMED and gap_max_ms:
            flags = (*flags, "--gap-max-ms", str(gap_max_ms))
        return subprocess.Popen([self.sim, "torture", "--nodes", nodes, "--seconds", str(seconds), "--run", name, *flags],
                                stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def close(self, keep):
        for node in self.nodes:
            if node.is_running():
                node.send(signal.SIGCONT)
                node.kill()
            node.unmount()
        self.net.close()
        if keep:
            print(f"  logs and data are kept in {self.dir}")
        else:
            shutil.rmtree(self.dir)

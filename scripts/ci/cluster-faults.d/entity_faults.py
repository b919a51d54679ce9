"""Fault scenarios for entities with `ack=2` and `from=3`.

Every later quorum read must see an acknowledged write, as long as only one node fails at a time.
"""

import http.client
import random
import subprocess
import threading
import time

from cluster_net import HTTP, TIMED, until

WRITERS, KEYS_EACH = 6, 8
# A paused node must not slow down the others. This limit is well below the 2 s timeout for a replica's reply.
QUORUM_MAX_SECONDS = 1.5


def request_entity(node, method, key, value=None, quorum="ack=2&from=3", timeout=6):
    """Sends an entity request. Returns the status and body, or `None` if the node does not respond."""
    connection = http.client.HTTPConnection(node.address, HTTP, timeout=timeout)
    try:
        connection.request(method, f"/v0/entity?id={key}&{quorum}", body=value, headers={"Host": f"127.0.0.1:{HTTP}"})
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    except (TimeoutError, OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


class Writer(threading.Thread):
    """The only writer of its keys, so it knows which values they may have."""

    def __init__(self, cluster, number):
        super().__init__(daemon=True)
        self.cluster, self.number = cluster, number
        self.rng = random.Random(number)
        # The values that a read of each key may return: the last acknowledged one, and all attempted since.
        self.possible = {f"w{number}k{key}": [None] for key in range(KEYS_EACH)}
        self.ended = threading.Event()
        self.wrong = []
        self.acknowledged = self.refused = self.reads = 0
        self.slowest = 0.0
        # Set while a node is paused, which is when latency is measured.
        self.is_timed = False

    def node(self):
        available = [node for node in self.cluster.nodes if node.is_running() and not node.is_paused]
        # Use the same node for as long as it is available.
        return available[self.number % len(available)] if available else None

    def run(self):
        count = 0
        while not self.ended.is_set():
            node = self.node()
            if node is None:
                continue
            count += 1
            key = self.rng.choice(list(self.possible))
            begun, was_timed = time.monotonic(), self.is_timed
            good = self.read(node, key) if self.rng.random() < 0.4 else self.write(node, key, f"{self.number}-{count}")
            if good and was_timed and self.is_timed:
                self.slowest = max(self.slowest, time.monotonic() - begun)

    def write(self, node, key, value):
        method, value = ("DELETE", None) if self.rng.random() < 0.2 else ("PUT", value)
        self.possible[key].append(value)
        answer = request_entity(node, method, key, value)
        if answer and answer[0] in (201, 202):
            self.possible[key] = [value]
            self.acknowledged += 1
            return True
        if answer and answer[0] != 504:
            self.wrong.append(f"{method} {key}: {answer}")
        self.refused += 1
        return False

    def read(self, node, key):
        answer = request_entity(node, "GET", key)
        if not answer or answer[0] == 504:
            self.refused += 1
            return False
        self.reads += 1
        found = answer[1] if answer[0] == 200 else None
        if answer[0] not in (200, 404) or found not in self.possible[key]:
            self.wrong.append(f"GET {key} through n{node.number}: {answer}, expected one of {self.possible[key]}")
        return True


def keep_running(seconds):
    deadline = time.monotonic() + seconds
    until("time", seconds + 5, lambda: time.monotonic() >= deadline)


def wait_reachable(cluster):
    """Waits until every node has a session with every other node."""
    def all_meet():
        statuses = [cluster.status(node) for node in cluster.nodes]
        return all(status and all(node["reachable"] for node in status["nodes"]) for status in statuses)
    until("all nodes reach each other", 60, all_meet, every=0.2)


def start_writers(cluster):
    """Starts writers that run in the background until `verify_writers`."""
    writers = [Writer(cluster, number) for number in range(WRITERS)]
    for writer in writers:
        writer.start()
    return writers


def verify_writers(cluster, writers):
    """Stops the load. Checks that no reply was wrong, no acknowledged write is lost, and replicas converge.
    """
    for writer in writers:
        writer.ended.set()
    for writer in writers:
        writer.join(timeout=20)
    wrong = [text for writer in writers for text in writer.wrong]
    for writer in writers:
        for key, possible in writer.possible.items():
            answer = until(f"{key} is read", 30, lambda: next(filter(lambda got: got and got[0] != 504, [request_entity(cluster.nodes[-1], "GET", key, quorum="ack=3&from=3")]), None))
            if (answer[1] if answer[0] == 200 else None) not in possible:
                wrong.append(f"at the end {key} is {answer}, expected one of {possible}")
    total = [sum(getattr(writer, name) for writer in writers) for name in ("acknowledged", "reads", "refused")]
    print(f"  {total[0]} writes acknowledged, {total[1]} reads, {total[2]} refused or unanswered")
    if wrong:
        raise AssertionError(f"{len(wrong)} replies are wrong: " + "; ".join(wrong[:5]))
    if min(total[:2]) < 100:
        raise AssertionError(f"too few requests succeeded: {total}")

    def equal():
        result = subprocess.run([cluster.program, "cluster", "verify", "--http", f"{cluster.nodes[0].address}:{HTTP}"], capture_output=True, text=True)
        print("  " + (result.stdout + result.stderr).strip().replace("\n", "\n  "))
        return result.returncode == 0 and " 0 unknown" in result.stdout
    until("all replicas are equal", 120, equal, every=2)


def wait_rebuilt(cluster):
    """Waits until no replica is rebuilding."""
    def rebuilding(node):
        connection = http.client.HTTPConnection(node.address, HTTP, timeout=4)
        try:
            connection.request("GET", "/metrics", headers={"Host": f"127.0.0.1:{HTTP}"})
            lines = connection.getresponse().read().decode().splitlines()
            return next(int(float(line.split()[-1])) for line in lines if line.startswith("kvorum_available_namespaces_rebuilding"))
        except (TimeoutError, OSError, http.client.HTTPException, StopIteration):
            return None
        finally:
            connection.close()
    until("no replica is rebuilding", 120, lambda: all(rebuilding(node) == 0 for node in cluster.nodes), every=0.3)


def entities(cluster):
    """Entities, 2 of 3: nodes are paused, killed, isolated and wiped, and all lose power. No acknowledged
    write is lost, and replicas converge.
    """
    cluster.start()
    writers = start_writers(cluster)
    keep_running(2)
    cluster.node(3).pause()
    keep_running(0.5)
    for writer in writers:
        writer.is_timed = True
    keep_running(4)
    for writer in writers:
        writer.is_timed = False
    cluster.node(3).resume()
    slowest = max(writer.slowest for writer in writers)
    print(f"  while n3 was paused, the slowest request to another node took {slowest * 1000:.0f} ms")
    cluster.node(1).kill()
    keep_running(3)
    cluster.node(1).start()
    wait_reachable(cluster)
    print("  n2 is cut off")
    cluster.net.part([2], [1, 3])
    keep_running(4)
    cluster.net.heal()
    wait_reachable(cluster)
    print("  all lose power")
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.start()
    cluster.wait_healthy()
    keep_running(2)
    print("  n3 loses its disk")
    cluster.node(3).kill()
    cluster.node(3).wipe()
    cluster.node(3).start(join=1)
    cluster.wait_healthy(seconds=90)
    keep_running(3)
    verify_writers(cluster, writers)
    if TIMED and slowest > QUORUM_MAX_SECONDS:
        raise AssertionError(f"a paused node slowed a request down to {slowest:.1f} s")


def growth(cluster):
    """Entities, 2 of 3: a fourth node joins, unknown to a paused node, and serves at once. Another node loses
    its disk and is replaced. No acknowledged write is lost, and replicas converge.
    """
    cluster.start()
    writers = start_writers(cluster)
    keep_running(3)
    print("  n3 is paused, n4 joins")
    cluster.node(3).pause()
    keep_running(1)
    cluster.add().start(join=1)
    joined = time.monotonic()

    def serves():
        answers = [request_entity(cluster.node(4), "GET", key) for writer in writers for key in list(writer.possible)]
        return all(answer and answer[0] in (200, 404) for answer in answers)
    until("every key is read through n4 while n3 is paused", 60, serves, every=0.2)
    print(f"  {time.monotonic() - joined:.1f} s later every key is read through n4, while n3 is paused")
    keep_running(4)
    cluster.node(3).resume()
    wait_reachable(cluster)
    cluster.wait_healthy(seconds=90)
    wait_rebuilt(cluster)
    keep_running(2)
    print("  n2 loses its disk, and is replaced")
    cluster.node(2).kill()
    cluster.node(2).wipe()
    cluster.node(2).start(join=1)
    wait_reachable(cluster)
    cluster.wait_healthy(seconds=90)
    wait_rebuilt(cluster)
    keep_running(2)
    print("  kill -9 of n1 and n4, one after the other")
    for number, others in [(1, 2), (4, 1)]:
        cluster.node(number).kill()
        keep_running(2)
        cluster.node(number).start(join=others)
        wait_reachable(cluster)
    cluster.wait_healthy(seconds=90)
    wait_rebuilt(cluster)
    verify_writers(cluster, writers)

"""Scenarios with full disks. Reads and deletes keep working, and writes resume when space is freed."""

import http.client
import os

from kvtools.harness.cluster_net import HTTP, run, until

# The time allowed for reclaiming the space of deleted values while there are no writes.
FREED_SECONDS = 60
# This many consecutive keys very likely cover all shards.
REFUSED_IN_A_ROW = 64
# The errors during a change of leadership, after which a command is retried.
RETRYABLE = ("-TRYAGAIN", "-UNKNOWN", "-CLUSTERDOWN", "-NOREPLICAS", "-BUSY")


def call(node, *words):
    """Like `Node.call`, but retries until the outcome is known."""
    def answered():
        answer = node.call(*words, timeout=20)
        return None if answer is None or answer.startswith(RETRYABLE) else answer
    return until(f"n{node.number} answers {words[0]}", 60, answered, every=0.2)


def expect(what, answer, *allowed):
    if answer not in allowed:
        raise AssertionError(f"{what}: {answer}")


def readiness(node):
    """Returns the status and body of `/readyz`."""
    connection = http.client.HTTPConnection(node.address, HTTP, timeout=5)
    connection.request("GET", "/readyz", headers={"Host": f"127.0.0.1:{HTTP}"})
    answer = connection.getresponse()
    return answer.status, answer.read().decode()


def expect_full(node):
    """Asserts that the node refuses writes that add data, and reports this in `/readyz`."""
    # A node checks its free space twice a second, and only then notices what other programs have written.
    until("SET is refused", 5, lambda: "disk full" in call(node, "SET", "more", "x" * 9000))
    status, text = until("the node is not ready", 5, lambda: (response := readiness(node))[0] == 503 and response)
    if "rejects writes" not in text:
        raise AssertionError(f"/readyz on a full disk: {status} {text}")


def fill(nodes):
    """Writes until every shard refuses. Returns the number of attempted writes."""
    count = refused = 0
    # Random bytes in hexadecimal compress poorly.
    value = os.urandom(128 << 10).hex()
    while refused < REFUSED_IN_A_ROW:
        answer = call(nodes[count % len(nodes)], "SET", f"large:{count}", value)
        if answer != "+OK" and "disk full" not in answer:
            raise AssertionError(f"SET on a full disk: {answer}")
        refused = 0 if answer == "+OK" else refused + 1
        count += 1
    return count


def fill_by_others(node):
    """Fills the rest of the node's disk, as another program might."""
    run("dd", "if=/dev/zero", f"of={os.path.join(node.data, 'others')}", "bs=4K", "oflag=append", "conv=notrunc", check=False)


def takes_writes(node):
    return call(node, "SET", "more", "x" * 9000) == "+OK" and readiness(node)[0] == 200


def used(node):
    """Returns the used bytes of the node's disk."""
    disk = os.statvfs(node.data)
    return (disk.f_blocks - disk.f_bfree) * disk.f_frsize


def full_alone(cluster):
    """A single node's disk is filled completely, by the node and then by another program. The node deletes a
    key, restarts several times, and accepts writes again after FLUSHALL.
    """
    node = cluster.node(1)
    node.mount(256)
    node.start(alone=True)
    expect("SET", call(node, "SET", "small", "value"), "+OK")
    count = fill([node])
    fill_by_others(node)
    print(f"  {count} values were written; the disk is full")
    expect_full(node)
    expect("DEL", call(node, "DEL", "large:0"), ":1")
    node.stop()
    expect("the exit status", node.process.returncode, 0)
    for _ in range(3):
        node.start(alone=True)
        expect("GET of a stored key", call(node, "GET", "small"), "value")
        expect("GET of a deleted key", call(node, "GET", "large:0"), "$-1")
        expect_full(node)
        node.stop()
        fill_by_others(node)
    node.start(alone=True)
    expect("FLUSHALL", call(node, "FLUSHALL"), "+OK")
    until("writes are accepted again", FREED_SECONDS, lambda: takes_writes(node), every=0.5)
    node.stop()
    expect("the exit status", node.process.returncode, 0)


def full_together(cluster):
    """All disks fill up together, because they hold the same data. Reads and deletes work through every node,
    and writes resume after the deletes.
    """
    for node in cluster.nodes:
        node.mount(192)
    cluster.start()
    count = fill(cluster.nodes)
    print(f"  {count} values were written")
    for number, node in enumerate(cluster.nodes):
        expect_full(node)
        expect("DEL", call(node, "DEL", f"large:{number}"), ":1", ":0")
        expect("GET of a deleted key", call(node, "GET", f"large:{number}"), "$-1")
    full = used(cluster.node(1))
    for number in range(count):
        call(cluster.nodes[number % 3], "DEL", f"large:{number}")
    for node in cluster.nodes:
        until(f"n{node.number} accepts writes again", FREED_SECONDS, lambda: takes_writes(node), every=0.5)
    print(f"  {(full - used(cluster.node(1))) >> 20} MiB of a disk are free again")
    cluster.wait_healthy()

"""Scenarios with wrong clocks, set through libfaketime.

Expiry must follow a clock that has been corrected, and in a cluster no single wrong clock may expire a key.
"""

import glob
import os
import subprocess
import time

from kvtools.harness.cluster_net import until

HOUR = 3600
KEYS = 200
LIBRARY = "/usr/lib/*/faketime/libfaketimeMT.so.1"


def library():
    """Returns the path of libfaketime, and installs it if necessary."""
    if not glob.glob(LIBRARY):
        subprocess.run(["apt-get", "update", "-qq"], check=False)
        subprocess.run(["apt-get", "install", "-y", "-qq", "faketime"], check=True, stdout=subprocess.DEVNULL)
    return glob.glob(LIBRARY)[0]


def give_clock(node):
    """Gives the node a wall clock that can be set, from its next start on."""
    node.clock = os.path.join(node.cluster.dir, f"n{node.number}.clock")
    set_clock(node, 0)
    node.environment = {"LD_PRELOAD": library(), "FAKETIME_TIMESTAMP_FILE": node.clock, "FAKETIME_NO_CACHE": "1",
                        "FAKETIME_DONT_FAKE_MONOTONIC": "1", "DONT_FAKE_MONOTONIC": "1"}


def set_clock(node, ahead):
    """Sets the node's clock `ahead` seconds ahead of the real time."""
    fresh = f"{node.clock}.new"
    with open(fresh, "w") as clock:
        clock.write(f"{ahead:+d}")
    os.replace(fresh, node.clock)


def expect(node, wanted, *words):
    """Asserts the reply to a command, and retries while leadership changes."""
    def answered():
        answer = node.call(*words, timeout=5)
        return answer if answer is not None and not answer.startswith(("-NOREPLICAS", "-TRYAGAIN", "-CLUSTERDOWN", "-UNKNOWN")) else None
    answer = until(f"n{node.number} answers {words}", 30, answered)
    if answer != wanted:
        raise AssertionError(f"n{node.number}: {' '.join(words)}: {answer} instead of {wanted}")


def clock_alone(cluster):
    """A standalone node runs with its clock a month ahead. After a restart with the correct time, keys expire
    by the correct time.
    """
    node = cluster.node(1)
    give_clock(node)
    set_clock(node, 30 * 24 * HOUR)
    node.start(apart=True)
    expect(node, "+OK", "SET", "before", "v", "EX", "5")
    time.sleep(1.2)
    expect(node, "+OK", "SET", "note", "v")
    node.stop()
    set_clock(node, 0)
    node.start(apart=True)
    tomorrow = str(int(time.time()) + 24 * HOUR)
    expect(node, "+OK", "SET", "k", "v", "EXAT", tomorrow)
    expect(node, "v", "GET", "k")
    expect(node, "+OK", "SET", "lock", "1", "NX", "PX", "2000")
    until("the lock expires", 10, lambda: node.call("SET", "lock", "2", "NX", "PX", "2000") == "+OK")
    # The clock also steps while the node runs: a key that appeared to have expired comes back.
    set_clock(node, 48 * HOUR)
    until("the key seems to have expired", 10, lambda: node.call("GET", "k") == "$-1")
    set_clock(node, 0)
    until("the key is back", 10, lambda: node.call("GET", "k") == "v")
    print("  expiry followed the clock in both directions, and across a restart")


def expect_all_keys(cluster):
    """Asserts that every key still exists. The reads are spread over all nodes."""
    for number in range(KEYS):
        expect(cluster.node(1 + number % 3), "v", "GET", f"clock:{number}")


def is_clock_reported_wrong(cluster, node):
    """Returns whether another node reports that this node's clock is wrong."""
    other = cluster.node(1 + node.number % 3)
    status = cluster.status(other)
    return status and any(row["clock_wrong"] for row in status["nodes"] if row["name"] == f"n{node.number}")


def clock_ahead(cluster):
    """The clock of the busiest leader is set two hours ahead, then two days back, and corrected; a node also
    restarts with a wrong clock. No key expires early, and a node leads no shard while its clock is wrong.
    """
    for node in cluster.nodes:
        give_clock(node)
    cluster.start()
    for number in range(KEYS):
        expect(cluster.node(1 + number % 3), "+OK", "SET", f"clock:{number}", "v", "EX", str(HOUR))
    for ahead in (2 * HOUR, -48 * HOUR):
        victim = cluster.busiest()
        set_clock(victim, ahead)
        print(f"  the clock of n{victim.number} is {ahead} s ahead")
        expect_all_keys(cluster)
        until(f"n{victim.number} leads nothing", 60, lambda: is_clock_reported_wrong(cluster, victim) and cluster.leaders()[victim.number] == 0, every=0.2)
        expect(victim, "+OK", "SET", "written", "v", "EX", str(HOUR))
        left = int((victim.call("TTL", "written") or ":0")[1:])
        if not HOUR - 60 <= left <= HOUR:
            raise AssertionError(f"a key with a TTL of an hour has {left} s left")
        expect_all_keys(cluster)
        set_clock(victim, 0)
        until(f"the clock of n{victim.number} is right", 30, lambda: not is_clock_reported_wrong(cluster, victim), every=0.2)
        expect_all_keys(cluster)
    victim = cluster.busiest()
    victim.stop()
    set_clock(victim, 2 * HOUR)
    victim.start()
    cluster.wait_healthy()
    expect_all_keys(cluster)
    until(f"n{victim.number} leads nothing", 60, lambda: is_clock_reported_wrong(cluster, victim) and cluster.leaders()[victim.number] == 0, every=0.2)
    # After a start, the node waits before it logs problems that may be transient.
    until(f"n{victim.number} logs that its clock is wrong", 60, lambda: "the clock of the node" in victim.tail(), every=0.2)
    set_clock(victim, 0)
    until(f"the clock of n{victim.number} is right", 30, lambda: not is_clock_reported_wrong(cluster, victim), every=0.2)
    expect_all_keys(cluster)
    # All nodes start together. The one with the wrong clock must not lead by it before it has compared
    # clocks.
    for node in cluster.nodes:
        node.stop()
    set_clock(victim, 2 * HOUR)
    cluster.start()
    expect_all_keys(cluster)

"""The scenarios of scripts/ci/cluster-faults, which describes the usage."""

import os
import re
import sys
import time
import traceback

from clock_faults import clock_ahead, clock_alone
from cluster_net import TIMED, Cluster, run, until
from entity_faults import entities, growth
from leave_faults import leave_under_load
from member_faults import moved, renewed, slow_disks, slowest_disks, twin_under_load
from planner_faults import spread
from space_faults import full_alone, full_together

# With TIMED=1, writes must resume within this time after a leader's death.
GAP_MAX_MS = 3000
# Longer than any lease and any timeout of the failure detector.
PAUSE_SECONDS = 6


def check_history(clients):
    """Waits for the clients and returns their output. Fails if they saw a guarantee violated."""
    output, _ = clients.communicate(timeout=240)
    print("  " + output.strip().replace("\n", "\n  "))
    if clients.returncode != 0:
        raise AssertionError("the clients saw a guarantee violated")
    return output


def check_gaps(output, without_majority):
    """Fails if writes paused for too long, not counting the interval `without_majority`.

    The interval is a pair of Unix times: the loss of the majority, and the start of the node that restores
    it.
    """
    begun = int(re.findall(r"begun at (\d+) ms of unix time", output)[0])
    lost, back = (moment * 1000 - begun for moment in without_majority)
    gaps = [(int(since), int(since) + int(length)) for length, since in re.findall(r"no write for (\d+) ms from (\d+) ms on", output)]
    counted = [end - since - max(0, min(end, back) - max(since, lost)) for since, end in gaps]
    recoveries = [end - back for since, end in gaps if since <= back <= end]
    if not recoveries:
        raise AssertionError("no client was waiting when the majority returned")
    print(f"  writes resumed {max(recoveries):.0f} ms after the start of the node that restored the majority; longest gap with a majority: {max(counted, default=0):.0f} ms")
    if TIMED and max(counted, default=0) > GAP_MAX_MS:
        raise AssertionError(f"writes paused for longer than {GAP_MAX_MS} ms although a majority was running")


def keep_running(clients, seconds):
    """Lets the load run for `seconds`, or until the clients exit."""
    deadline = time.monotonic() + seconds
    until("time", seconds + 5, lambda: time.monotonic() >= deadline or clients.poll() is not None)


def kill(cluster):
    """The busiest leader is killed with SIGKILL under load, three times. Each node is restarted before the
    next kill.
    """
    cluster.start()
    clients = cluster.torture(24, gap_max_ms=GAP_MAX_MS)
    keep_running(clients, 2)
    for _ in range(3):
        victim = cluster.busiest()
        print(f"  kill -9 n{victim.number}")
        victim.kill()
        cluster.wait_writable(without=[victim.number])
        keep_running(clients, 2)
        victim.start()
        cluster.wait_healthy()
    check_history(clients)


def pause(cluster):
    """A leader is paused for longer than any lease, and resumes in the belief that it still leads."""
    cluster.start()
    clients = cluster.torture(18)
    keep_running(clients, 2)
    victim = cluster.busiest()
    print(f"  n{victim.number} is paused for {PAUSE_SECONDS} s")
    victim.pause()
    keep_running(clients, PAUSE_SECONDS)
    victim.resume()
    cluster.wait_healthy()
    check_history(clients)


def restart(cluster):
    """The nodes are shut down cleanly and restarted under load, one at a time."""
    cluster.start()
    clients = cluster.torture(18, gap_max_ms=GAP_MAX_MS)
    keep_running(clients, 2)
    for node in cluster.nodes:
        node.stop()
        node.start()
        cluster.wait_healthy()
    check_history(clients)


def minority(cluster):
    """The busiest node is isolated and then reconnected. The majority continues to serve."""
    cluster.start()
    clients = cluster.torture(18, gap_max_ms=GAP_MAX_MS + 2000)
    keep_running(clients, 2)
    alone = cluster.busiest().number
    print(f"  n{alone} is cut off")
    cluster.net.part([alone], [number for number in cluster.net.numbers if number != alone])
    keep_running(clients, 7)
    cluster.wait_writable(without=[alone])
    cluster.net.heal()
    cluster.wait_healthy()
    check_history(clients)


def no_majority(cluster):
    """Every node is isolated from the others, and no write is acknowledged. Then the network heals."""
    cluster.start()
    clients = cluster.torture(18)
    keep_running(clients, 2)
    for number in cluster.net.numbers:
        cluster.net.part([number], [other for other in cluster.net.numbers if other > number])
    keep_running(clients, 4)
    answers = [node.call("SET", "nobody", "hears", timeout=1) for node in cluster.nodes]
    if "+OK" in answers:
        raise AssertionError(f"a write was acknowledged without a majority: {answers}")
    cluster.net.heal()
    cluster.wait_healthy()
    check_history(clients)


def one_way(cluster):
    """Packets from the busiest node are dropped, and then packets to the busiest node."""
    cluster.start()
    clients = cluster.torture(26)
    keep_running(clients, 2)
    victim = cluster.busiest().number
    others = [number for number in cluster.net.numbers if number != victim]
    for other in others:
        cluster.net.cut(victim, other)
    print(f"  packets from n{victim} are dropped")
    keep_running(clients, 6)
    cluster.net.heal()
    cluster.wait_healthy()
    victim = cluster.busiest().number
    for other in cluster.net.numbers:
        if other != victim:
            cluster.net.cut(other, victim)
    print(f"  packets to n{victim} are dropped")
    keep_running(clients, 6)
    cluster.net.heal()
    cluster.wait_healthy()
    check_history(clients)


def full_disk(cluster):
    """The busiest node's disk fills up. The node transfers its leadership and remains a follower. Then space
    is freed.
    """
    for node in cluster.nodes:
        node.mount(192)
    cluster.start()
    clients = cluster.torture(30)
    keep_running(clients, 2)
    victim = cluster.busiest()
    ballast = os.path.join(victim.data, "ballast")
    print(f"  n{victim.number} has no space left")
    run("dd", "if=/dev/zero", f"of={ballast}", "bs=1M", check=False)
    until(f"n{victim.number} leads nothing", 20, lambda: victim.is_running() and cluster.leaders()[victim.number] == 0, every=0.2)
    keep_running(clients, 4)
    if not victim.is_running():
        raise AssertionError(f"n{victim.number} exited: {victim.tail()}")
    os.remove(ballast)
    cluster.wait_healthy()
    check_history(clients)


def wiped(cluster):
    """A node loses its disk, rejoins under the same name and is rebuilt. Then another node is killed."""
    cluster.start()
    clients = cluster.torture(30, gap_max_ms=GAP_MAX_MS)
    keep_running(clients, 3)
    cluster.node(3).kill()
    cluster.node(3).wipe()
    keep_running(clients, 1)
    cluster.node(3).start(join=1)
    cluster.wait_healthy(seconds=90)
    victim = busier_of(cluster, 1, 2)
    print(f"  n3 has been rebuilt; n{victim.number} is killed")
    victim.kill()
    keep_running(clients, 5)
    cluster.wait_writable(without=[victim.number])
    victim.start()
    cluster.wait_healthy()
    check_history(clients)


def transfer(cluster):
    """A leader is killed while it rebuilds an empty node. With two of three members gone, writes wait until
    the leader returns.
    """
    cluster.start()
    fill(cluster, 40)
    clients = cluster.torture(24)
    keep_running(clients, 2)
    cluster.node(3).kill()
    cluster.node(3).wipe()
    cluster.node(3).start(join=1)
    until("n3 is being rebuilt", 60, lambda: any(shard["learners"] for shard in cluster.status()["shards"]), every=0.05)
    victim = busier_of(cluster, 1, 2)
    print(f"  n{victim.number} is killed while n3 is being rebuilt")
    victim.kill()
    killed = time.time()
    keep_running(clients, 3)
    started = time.time()
    victim.start()
    print(f"  n{victim.number} was down for {started - killed:.1f} s and took {time.time() - started:.1f} s to start")
    cluster.wait_healthy(seconds=120)
    check_gaps(check_history(clients), (killed, started))


def join(cluster):
    """Two nodes join a single node under load. The first node is killed during each join."""
    first, *others = cluster.nodes
    first.start(alone=True)
    cluster.wait_healthy(members=1)
    clients = cluster.torture(24, "--timeout-ms", "3000", nodes=[first])
    keep_running(clients, 3)
    for members, other in enumerate(others, start=2):
        other.start(join=1)
        print(f"  n{other.number} joins, n1 is killed")
        first.kill()
        first.start(alone=True)
        cluster.wait_healthy(seconds=90, members=members)
        keep_running(clients, 2)
    check_history(clients)


def busier_of(cluster, one, other):
    """Returns whichever of the two nodes leads more shards."""
    counts = cluster.leaders()
    return cluster.node(one if counts[one] >= counts[other] else other)


def fill(cluster, megabytes):
    """Writes enough data for a transfer to take a while."""
    value = "x" * 65536
    for number in range(megabytes * 16):
        answer = cluster.node(1 + number % len(cluster.nodes)).call("SET", f"fill:{number}", value, timeout=10)
        if answer != "+OK":
            raise AssertionError(f"SET fill:{number}: {answer}")


def power(cluster):
    """All nodes are killed at once and restarted, three times."""
    cluster.start()
    clients = cluster.torture(26)
    for _ in range(3):
        keep_running(clients, 3)
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            node.start()
        cluster.wait_healthy()
    check_history(clients)


def two_of_five(cluster):
    """Five nodes replicate every shard. Two are killed and restarted, and then two others are isolated."""
    cluster.start()
    answer = cluster.node(1).call("NAMESPACE", "SET", "0", "replication", "5", timeout=10)
    if answer != "+OK":
        raise AssertionError(f"NAMESPACE SET: {answer}")
    cluster.wait_healthy(seconds=90, members=5)
    clients = cluster.torture(26, gap_max_ms=GAP_MAX_MS + 2000)
    keep_running(clients, 2)
    victims = sorted(cluster.leaders().items(), key=lambda pair: -pair[1])[:2]
    for number, _ in victims:
        cluster.node(number).kill()
    keep_running(clients, 6)
    cluster.wait_writable(without=list(dict(victims)))
    for number, _ in victims:
        cluster.node(number).start()
    cluster.wait_healthy(members=5)
    others = [number for number in cluster.net.numbers if number not in dict(victims)][:2]
    cluster.net.part(others, [number for number in cluster.net.numbers if number not in others])
    keep_running(clients, 6)
    cluster.wait_writable(without=others)
    cluster.net.heal()
    cluster.wait_healthy(members=5)
    check_history(clients)


def slow_link(cluster):
    """Traffic to and from the busiest node is delayed by 0.2 s in each direction. Then the delay is removed.
    """
    cluster.relay()
    cluster.start()
    clients = cluster.torture(16, "--timeout-ms", "3000")
    keep_running(clients, 2)
    victim = cluster.busiest().number
    print(f"  the link of n{victim} is slow")
    cluster.links.slow(victim, 0.2)
    keep_running(clients, 7)
    cluster.links.slow(victim, 0.0)
    cluster.wait_healthy()
    check_history(clients)


def leave(cluster):
    """Of four nodes under load, the control plane's leader is removed, and another node is drained and
    killed. Writes never pause, and no acknowledged write is lost.
    """
    check_history(leave_under_load(cluster, GAP_MAX_MS))


def twin(cluster):
    """The data directory of the control plane's leader is copied and started as another node: beside the
    original, while the original restarts, and while there is no leader. The copy never participates.
    """
    check_history(twin_under_load(cluster))


SCENARIOS = [(kill, 3), (pause, 3), (restart, 3), (minority, 3), (no_majority, 3), (one_way, 3), (full_disk, 3), (wiped, 3),
             (transfer, 3), (join, 3), (power, 3), (two_of_five, 5), (slow_link, 3), (entities, 3), (growth, 3), (leave, 4), (twin, 3),
             (moved, 3), (renewed, 3), (slow_disks, 3), (slowest_disks, 3), (full_alone, 1), (full_together, 3), (clock_alone, 1), (clock_ahead, 3),
             (spread, 3)]
# The number of nodes that a scenario adds after the start.
LATER = {growth: 1, twin: 1, spread: 6}
# The scenarios that need every node to be a leader. The others run with the default of one replica group.
GROUPS = {restart: 16, two_of_five: 16, leave: 16}


def describe(scenario):
    """Returns the scenario's docstring on one line."""
    return " ".join(scenario.__doc__.split())


def main():
    program, sim, *names = sys.argv[1:]
    if names == ["--list"]:
        for scenario, nodes in SCENARIOS:
            print(f"{scenario.__name__} ({nodes} nodes): {describe(scenario)}")
        return 0
    unknown = set(names) - {scenario.__name__ for scenario, _ in SCENARIOS}
    if unknown:
        print(f"no such scenario: {', '.join(sorted(unknown))}; see --list")
        return 1
    passed = failed = 0
    for scenario, nodes in SCENARIOS:
        if names and scenario.__name__ not in names:
            continue
        print(f"{scenario.__name__}: {describe(scenario)}", flush=True)
        begun = time.monotonic()
        cluster = Cluster(program, sim, nodes, LATER.get(scenario, 0))
        cluster.groups = GROUPS.get(scenario)
        good = False
        try:
            scenario(cluster)
            good = True
            passed += 1
        except Exception as problem:
            failed += 1
            print(f"FAILED: {scenario.__name__}: {problem!r}")
            traceback.print_exc(limit=3, file=sys.stdout)
        finally:
            cluster.close(keep=not good)
        print(f"  {time.monotonic() - begun:.0f} s", flush=True)
    print(f"checks: {passed} passed, {failed} failed")
    return 0 if passed and not failed else 1


sys.exit(main())

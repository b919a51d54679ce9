"""The scenarios of scripts/ci/cluster-faults, which describes the usage."""

import sys
import time
import traceback

from kvtools.ci.cluster_faults.test_clocks import clock_ahead, clock_alone
from kvtools.ci.cluster_faults.test_members import moved, renewed, slow_disks, slowest_disks, twin_under_load
from kvtools.ci.cluster_faults.test_planner import spread
from kvtools.ci.cluster_faults.test_space import full_alone, full_together
from kvtools.harness.cluster_net import Cluster, until

# With TIMED=1, writes must resume within this time after a leader's death.
GAP_MAX_MS = 3000


def check_history(clients):
    """Waits for the clients and returns their output. Fails if they saw a guarantee violated."""
    output, _ = clients.communicate(timeout=240)
    print("  " + output.strip().replace("\n", "\n  "))
    if clients.returncode != 0:
        raise AssertionError("the clients saw a guarantee violated")
    return output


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


def twin(cluster):
    """The data directory of the control plane's leader is copied and started as another node: beside the
    original, while the original restarts, and while there is no leader. The copy never participates.
    """
    check_history(twin_under_load(cluster))


SCENARIOS = [(kill, 3), (two_of_five, 5), (twin, 3), (moved, 3), (renewed, 3), (slow_disks, 3), (slowest_disks, 3),
             (full_alone, 1), (full_together, 3), (clock_alone, 1), (clock_ahead, 3), (spread, 3)]
# The number of nodes that a scenario adds after the start.
LATER = {twin: 1, spread: 6}
# The scenarios that need every node to be a leader. The others run with the default of one replica group.
GROUPS = {two_of_five: 16}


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

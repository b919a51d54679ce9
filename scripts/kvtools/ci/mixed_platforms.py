"""Runs a cluster whose nodes are built for two platforms. Arguments: PROGRAM OTHER_PROGRAM (see scripts/ci/platforms)"""

import sys
from collections.abc import Sequence

from kvtools.harness.checks import Checks
from kvtools.harness.cluster import Cluster, start_together
from kvtools.harness.node import Node
from kvtools.harness.processes import run
from kvtools.harness.resp import errors_in
from kvtools.harness.wait import until

ELEMENTS = 500
LONG_VALUE = "".join(map(str, range(30_000)))
SCRIPT = "return redis.call('SET', KEYS[1], cjson.encode({pcall(error, 'caught'), 2^53, 0.1}))"


def write(node: Node, prefix: str) -> None:
    """Writes values whose encoding involves hashes, floating-point numbers or compression."""
    commands = [["SET", f"{prefix}:long", LONG_VALUE], ["EVAL", SCRIPT, "1", f"{prefix}:script"]]
    for number in range(ELEMENTS):
        commands.append(["HSET", f"{prefix}:hash", f"field{number}", str(number)])
        commands.append(["ZADD", f"{prefix}:scores", str(number / 7), f"member{number}"])
        commands.append(["PFADD", f"{prefix}:visitors", str(number)])
        commands.append(["GEOADD", f"{prefix}:places", str(number / 3), str(number / 9), f"place{number}"])

    with node.connect(timeout=120) as client:
        # The commands are idempotent, so they can be repeated during an election.
        until("the writes succeed", 120, lambda: not errors_in(client.pipeline(*commands)))


def read(node: Node, prefix: str) -> list[object]:
    commands = [
        ["GET", f"{prefix}:long"],
        ["GET", f"{prefix}:script"],
        ["HMGET", f"{prefix}:hash", *(f"field{number}" for number in range(ELEMENTS))],
        ["ZRANGE", f"{prefix}:scores", "0", "-1", "WITHSCORES"],
        ["PFCOUNT", f"{prefix}:visitors"],
        ["ZRANGE", f"{prefix}:places", "0", "-1", "WITHSCORES"],
    ]
    with node.connect(timeout=120) as client:
        until("the reads succeed", 120, lambda: not errors_in(client.pipeline(*commands)))
        return list(client.pipeline(*commands))


def check_same_data(cluster: Cluster, nodes: Sequence[Node]) -> None:
    """All writers have stored the same values, and all replicas are equal."""
    expected = read(nodes[0], "n1")
    assert expected[0] == LONG_VALUE
    for reader in nodes:
        for writer in nodes:
            assert read(reader, writer.name) == expected, f"{reader.name} reads other values of {writer.name}"
    run(cluster.program, "cluster", "verify", "--http", nodes[0].http, timeout=300)


def main(program: str, other_program: str) -> None:
    checks = Checks()
    with Cluster(program) as cluster:
        nodes = cluster.add_founders(3)
        for node in nodes[1:]:
            node.program = other_program

        def replicate() -> None:
            start_together(nodes)
            # With the others drained, a node executes the commands itself, so the two platforms take turns.
            for leader in nodes:
                others = [node for node in nodes if node is not leader]
                for node in others:
                    run(program, "cluster", "drain", node.name, "--http", leader.http, timeout=300)
                assert set(leader.leaders()) == {leader.name}
                write(leader, leader.name)
                for node in others:
                    run(program, "cluster", "drain", "--end", node.name, "--http", leader.http, timeout=300)
            check_same_data(cluster, nodes)

        def exchange_programs() -> None:
            # One store of each platform is read from its tables, and the third from its log.
            for node in nodes[:2]:
                node.call("SAVE")
            for node in nodes:
                node.kill()
                node.program = other_program if node.program == program else program
            start_together(nodes)
            check_same_data(cluster, nodes)

        if checks.run("each platform leads the other", replicate, cluster.logs):
            checks.run("each platform opens the store of the other after a kill", exchange_programs, cluster.logs)
    checks.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])

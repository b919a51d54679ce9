"""Checks that job queues lose no job while their leader is killed and restarted, and while nodes join."""

import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from kvtools.harness.cluster import Cluster, wait_healthy
from kvtools.harness.node import Node
from kvtools.harness.processes import kill_group
from kvtools.harness.wait import until

PROGRAMS = os.path.dirname(os.path.abspath(__file__))
# The database that holds all queues.
DATABASE = "4"
# How often the leader is killed, how long it stays down, and how long the cluster then runs undisturbed.
KILLS = 2
DOWN_SECONDS = 3
CALM_SECONDS = 3
# The time allowed for the remaining jobs. No program waits for them longer than 90 s.
END_SECONDS = 120


def leader_of(nodes: list[Node]) -> Node | None:
    """Returns the leader of the database's first replica group, or `None`."""
    views = [node.shards().get((DATABASE, 0)) for node in nodes if node.is_running()]
    names = {shard["leader"] for shard in views if shard and shard["led"]}
    return next((node for node in nodes if names == {node.name}), None)


class Program:
    """A program that enqueues and runs jobs until its standard input is closed."""

    def __init__(self, name: str, words: list[str], directory: Path) -> None:
        self.name, self.log = name, directory / f"{name}.log"
        with self.log.open("w") as log:
            # Its workers share its process group, so that they do not outlive a failed check.
            self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=log, stderr=log, process_group=0)

    def output(self) -> str:
        return self.log.read_text()

    def works(self) -> bool:
        assert self.process.poll() is None, f"{self.name} exited: {self.output()[-3000:]}"
        return "works\n" in self.output()

    def finish(self) -> None:
        """Makes the program stop enqueuing and finish the remaining jobs."""
        assert self.process.stdin
        self.process.stdin.close()

    def end(self) -> str:
        """Waits for the program to exit, and returns its output, which names any lost or stuck jobs."""
        status = self.process.wait(timeout=END_SECONDS)
        assert status == 0, f"{self.name}: {self.output()[-6000:]}"
        return self.output().removeprefix("works\n").strip()


def python_program(name: str, python: str = sys.executable) -> list[str]:
    return [python, "-m", f"kvtools.ci.software.{name}"]


@contextlib.contextmanager
def queues_running(nodes: list[Node], arq_python: str, modules: str) -> Iterator[None]:
    """Runs all job queues during the block, and then checks that each job has run at least once. The first of
    `nodes` must stay up. Set `SURVIVORS=RQ`, for example, to test only one queue.
    """
    ports = [str(node.port) for node in nodes]
    # Some workers pop a job before they record that they have it, or only recover it after they have exited.
    # With any server, they lose the job if the connection breaks at that moment. Only BullMQ, RQ and asynq's
    # scripts therefore connect to nodes that may be killed.
    commands = {
        "BullMQ": ["node", os.path.join(modules, "bullmq_survival.mjs"), DATABASE, *ports],
        "RQ": [*python_program("rq_survival"), DATABASE, *ports],
        "asynq": [*python_program("asynq_survival"), DATABASE, *ports],
        "Celery": [*python_program("celery_survival"), DATABASE, *[ports[0]] * len(ports)],
        "Sidekiq": ["ruby", os.path.join(PROGRAMS, "sidekiq_survival.rb"), DATABASE, ports[0]],
        "Dramatiq": [*python_program("dramatiq_survival"), DATABASE, ports[0]],
        "arq": [*python_program("arq_survival", arq_python), DATABASE, ports[0]],
        "Bull": ["node", os.path.join(modules, "bull_survival.mjs"), DATABASE, ports[0]],
    }
    chosen = os.environ.get("SURVIVORS", ",".join(commands)).split(",")
    programs = [Program(name, commands[name], nodes[0].data.parent) for name in chosen]
    try:
        for program in programs:
            until(f"{program.name} works", 60, program.works)
        yield
        for program in programs:
            program.finish()
        for program in programs:
            print(f"  {program.end()}", flush=True)
    finally:
        for program in programs:
            kill_group(program.process)


def drain(node: Node) -> None:
    """Drains a node, so that it never leads and so is never killed."""
    node.call("NODE", "DRAIN", node.name)


def kill_leader(nodes: list[Node]) -> None:
    """Kills and restarts the leader of the queues, once that is not the first of `nodes`."""
    leader = until("the queues have a leader that may be killed", 30, lambda: leader_of(nodes[1:]))
    begun = time.monotonic()
    leader.kill()
    until("the queues have another leader", 30, lambda: leader_of(nodes) not in (None, leader))
    print(f"  {leader.name} was killed; another node led after {time.monotonic() - begun:.1f} s", flush=True)
    time.sleep(DOWN_SECONDS)
    leader.start()
    wait_healthy(nodes)
    time.sleep(CALM_SECONDS)


def survive(nodes: list[Node], arq_python: str, modules: str) -> None:
    """Checks that no job is lost while the leaders of a cluster are killed."""
    drain(nodes[0])
    with queues_running(nodes, arq_python, modules):
        for _ in range(KILLS):
            kill_leader(nodes)


def grow(cluster: Cluster, arq_python: str, modules: str) -> None:
    """Checks that no job is lost while two nodes join a single node, and the leader is then killed. All
    clients stay connected to the first node.
    """
    nodes = cluster.start(1)
    wait_healthy(nodes)
    with queues_running(nodes, arq_python, modules):
        for _ in range(2):
            nodes.append(cluster.add())
            begun = time.monotonic()
            nodes[-1].start("--join", nodes[0].peer)
            wait_healthy(nodes)
            print(f"  {nodes[-1].name} joined, and had all replicas after {time.monotonic() - begun:.1f} s", flush=True)
        drain(nodes[0])
        kill_leader(nodes)

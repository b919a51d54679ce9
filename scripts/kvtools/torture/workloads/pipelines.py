"""The workloads that send several writes in one pipeline."""

import itertools
from dataclasses import dataclass, field
from typing import Any

from kvtools.harness.resp import Command, Error
from kvtools.torture.client import Client
from kvtools.torture.workloads.base import Workload

KEYS_PER_THREAD = 3
# The number of increments in a pipeline.
DEPTH = 30


@dataclass
class Register:
    key: str
    acknowledged: str | None = None
    # Writes with an unknown outcome may take effect at any later time.
    uncertain: set[str] = field(default_factory=set)

    def permits(self, reply: Any) -> bool:
        return isinstance(reply, Error) or reply == self.acknowledged or reply in self.uncertain


class PipelineWorkload(Workload):
    """Pipelines of GET, SET and GET. A reply never reflects a later command of its connection."""

    name = "pipelines"
    thread_count = 2
    # A fault must strike while a pipeline is in flight.
    pause = (0.001, 0.004)

    def prepare(self, client: Client) -> None:
        self._registers = [
            [Register(f"pipeline:{index}:{number}") for number in range(KEYS_PER_THREAD)] for index in range(self.thread_count)
        ]

    def step(self, client: Client, index: int) -> None:
        registers, value = self._registers[index], client.unique()
        commands: list[Command] = []
        for register in registers:
            commands += [["GET", register.key], ["SET", register.key, value], ["GET", register.key]]
        replies = client.attempt(*commands)
        if replies is None:
            for register in registers:
                register.uncertain.add(value)
            self.report.sleep(0.02)
            return
        for number, register in enumerate(registers):
            self._judge(client, register, value, replies[3 * number : 3 * number + 3])

    def _judge(self, client: Client, register: Register, value: str, replies: list[Any]) -> None:
        before, written, after = replies
        context = f"GET, SET {value}, GET of {register.key} at {client.node.name} returned {replies}"
        if before == value:
            self.violation(f"the first GET shows the later SET: {context}")
        elif not register.permits(before):
            self.violation(f"the first GET misses {register.acknowledged}: {context}")
        if not isinstance(written, Error):
            register.acknowledged = value
        elif not written.not_executed:
            register.uncertain.add(value)
        if not register.permits(after):
            self.violation(f"the second GET contradicts the SET: {context}")

    def check(self, client: Client) -> None:
        for registers in self._registers:
            for register in registers:
                if not register.permits(reply := client.retry(["GET", register.key])):
                    self.violation(f"{register.key} ends as {reply} instead of {register.acknowledged}")


@dataclass
class Tally:
    key: str
    value: int = 0
    # The number of increments with an unknown outcome that have not been seen yet.
    uncertain: int = 0

    def observe(self, value: int) -> bool:
        """Takes the value that the key had before a command, and returns whether it is possible."""
        unexplained = value - self.value
        is_possible = 0 <= unexplained <= self.uncertain
        self.value, self.uncertain = value, max(0, self.uncertain - unexplained)
        return is_possible


class IncrementWorkload(Workload):
    """Deep pipelines increment a key by commands, scripts and MULTI blocks. None runs twice, out of order, or although it was refused."""

    name = "increments"
    thread_count = 2
    pause = (0.005, 0.02)

    def prepare(self, client: Client) -> None:
        self._tallies = [Tally(f"increments:{index}") for index in range(self.thread_count)]

    def step(self, client: Client, index: int) -> None:
        tally = self._tallies[index]
        ways: list[list[Command]] = [
            [["INCR", tally.key]],
            [["EVAL", "return redis.call('INCR', KEYS[1])", 1, tally.key]],
            [["MULTI"], ["INCR", tally.key], ["EXEC"]],
        ]
        chosen = client.rng.choices(ways, k=DEPTH)
        replies = client.attempt(*itertools.chain.from_iterable(chosen))
        if replies is None:
            tally.uncertain += DEPTH
            self.report.sleep(0.02)
            return
        for end in itertools.accumulate(map(len, chosen)):
            reply = replies[end - 1]
            if isinstance(reply, Error):
                tally.uncertain += not reply.not_executed
                continue
            before = (tally.value, tally.uncertain)
            if not tally.observe((reply[0] if isinstance(reply, list) else reply) - 1):
                self.violation(f"{tally.key} was {before[0]} with {before[1]} uncertain increments, but {client.node.name} returned {replies}")
            tally.value += 1

    def check(self, client: Client) -> None:
        for tally in self._tallies:
            before = tally.value
            if not tally.observe(int(client.retry(["GET", tally.key]) or 0)):
                self.violation(f"{tally.key} ends as {tally.value} after {before} acknowledged increments")

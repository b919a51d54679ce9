"""The workload that mixes reads and writes in one pipeline."""

from dataclasses import dataclass, field
from typing import Any

from client import Client
from resp import Command, Error
from workload import Workload

KEYS_PER_THREAD = 3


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

"""The workload that reads earlier states while money moves between accounts."""

import time
from collections.abc import Mapping

from kvtools.harness.resp import Command, Error
from kvtools.torture.client import Client
from kvtools.torture.cluster import HISTORY_DATABASE, Backup
from kvtools.torture.feed import Consumer, current_cursor, enable_history, read_at, scan_at
from kvtools.torture.feed_checker import check_balances
from kvtools.torture.workloads.bank import OPENING_BALANCE, TRANSFER, UNDECLARED_AUDIT
from kvtools.torture.workloads.base import Workload

PREFIX = "past:"
ACCOUNTS = [f"{PREFIX}{number}" for number in range(6)]
TOTAL = OPENING_BALANCE * len(ACCOUNTS)
OPEN_ACCOUNTS: Command = ["MSET", *(word for account in ACCOUNTS for word in (account, str(OPENING_BALANCE)))]
# The number of cursors that are read once more at the end.
FINAL_READS = 50

Balances = Mapping[str, str | None]


class PastWorkload(Workload):
    """ASOF any time or cursor shows the constant total of running transfers, and a cursor always shows the same."""

    name = "past"
    thread_count = 4
    pause = (0.02, 0.06)
    database = HISTORY_DATABASE
    spans_shards = True

    def prepare(self, client: Client) -> None:
        enable_history(client)
        client.write_once(OPEN_ACCOUNTS)
        self._consumer = Consumer(current_cursor(client), PREFIX)
        self._opened_ms = int(time.time() * 1000) + 1
        self._audited: list[tuple[str, Balances]] = []

    def step(self, client: Client, index: int) -> None:
        if index < 2:
            client.attempt(["EVAL", TRANSFER, 2, *client.rng.sample(ACCOUNTS, 2), client.rng.randint(1, 40)])
        elif client.rng.random() < 0.3 and self._audited:
            self._audit(client, *self._audited[int(client.rng.random() * len(self._audited))])
        elif index == 2:
            self._audit_time(client)
        else:
            self._audit_change(client)

    def _audit_time(self, client: Client) -> None:
        now_ms = int(time.time() * 1000)
        # Transactions of the last moments are still being committed.
        age_ms = client.rng.choice([0, 20, now_ms - self._opened_ms]) * client.rng.random()
        moment = max(self._opened_ms, now_ms - int(age_ms))
        start = time.monotonic()

        def is_clock_behind(error: Error) -> bool:
            texts = ("ERR the time is in the future", "ERR not executed, because the preceding ASOF")
            return error.text.startswith(texts) and start < self.cluster.clocks_right_from

        if replies := client.succeed(["ASOF", moment], ["MGET", *ACCOUNTS], ["ASOF"], ["ASOF", "NOW"], tolerates=is_clock_behind):
            balances, cursor = dict(zip(ACCOUNTS, replies[1], strict=True)), replies[2][replies[2].index("cursor") + 1]
            self._judge(client, f"MGET as of {moment}", balances, {})
            self._audited.append((cursor, self._audit(client, cursor, balances)))

    def _audit_change(self, client: Client) -> None:
        self._consumer.poll(client)
        if deliveries := self._consumer.deliveries:
            change = deliveries[-1].change
            known = {change.key: change.value} if change.key and change.value else {}
            self._audited.append((change.cursor, self._audit(client, change.cursor, known)))
            deliveries.clear()

    def _audit(self, client: Client, cursor: str, known: Balances) -> Balances:
        accounts = ACCOUNTS
        match method := client.rng.choice(["MGET", "GET", "MULTI", "EVAL", "SCAN"]):
            case "GET":
                values = [read_at(client, cursor, ["GET", account])[0] for account in accounts]
            case "MULTI":
                values = read_at(client, cursor, ["MULTI"], *(["GET", account] for account in accounts), ["EXEC"])[-1]
            case "EVAL":
                [values] = read_at(client, cursor, ["EVAL", UNDECLARED_AUDIT, 0, *accounts])
            case _:
                if method == "SCAN":
                    accounts = scan_at(client, cursor, f"{PREFIX}*", 100)
                values = read_at(client, cursor, ["MGET", *accounts])[0] if accounts else []
        balances = dict.fromkeys(ACCOUNTS) | dict(zip(accounts, values, strict=True))
        self._judge(client, f"{method} as of {cursor}", balances, known)
        return balances

    def _judge(self, client: Client, read: str, balances: Balances, known: Balances) -> None:
        for anomaly in check_balances(balances, TOTAL, known):
            self.violation(f"{read} at {client.node.name}: {anomaly}")

    def check(self, client: Client) -> None:
        for cursor, balances in client.rng.sample(self._audited, min(FINAL_READS, len(self._audited))):
            self._audit(client, cursor, balances)
        distinct = len({tuple(balances.values()) for _, balances in self._audited})
        self.report.note(f"{self.name}: {len(self._audited)} cursors and times showed {distinct} different states")
        if distinct < 2:
            self.violation("no transfer was seen in the past, so nothing was checked")

    def check_backup(self, client: Client, backup: Backup) -> None:
        self._judge(client, "MGET", dict(zip(ACCOUNTS, client.retry(["MGET", *ACCOUNTS]), strict=True)), {})

"""The workload that moves money between accounts."""

from kvtools.harness.resp import Command
from kvtools.torture.client import Client
from kvtools.torture.cluster import Backup
from kvtools.torture.workloads.base import Workload

ACCOUNTS = 6
OPENING_BALANCE = 100
TRANSFER = (
    "if tonumber(redis.call('GET', KEYS[1])) < tonumber(ARGV[1]) then return 0 end "
    "redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1]) return 1"
)
# The payee depends on the balances, so a repeated evaluation may need other keys than the first one.
UNDECLARED_TRANSFER = (
    "local balance = tonumber(redis.call('GET', ARGV[2])) if balance < tonumber(ARGV[1]) then return 0 end "
    "redis.call('DECRBY', ARGV[2], ARGV[1]) redis.call('INCRBY', ARGV[3 + balance % (#ARGV - 2)], ARGV[1]) return 1"
)
UNDECLARED_AUDIT = "local balances = {} for index, key in ipairs(ARGV) do balances[index] = redis.call('GET', key) end return balances"


class BankWorkload(Workload):
    """Transfers by WATCH and by scripts, also with undeclared keys. The total is constant and no balance is negative."""

    name = "bank"
    thread_count = 3
    spans_shards = True

    def prepare(self, client: Client) -> None:
        self._accounts = [f"bank:{number}" for number in range(ACCOUNTS)]
        for account in self._accounts:
            client.write_once(["SET", account, OPENING_BALANCE])

    def step(self, client: Client, index: int) -> None:
        (payer, payee), amount = client.rng.sample(self._accounts, 2), client.rng.randint(1, 40)
        match client.rng.randrange(6):
            case 0:
                client.attempt(["EVAL", TRANSFER, 2, payer, payee, amount])
            case 1:
                self._transfer_watched(client, payer, payee, amount)
            case 3:
                declared = client.rng.choice([[], [payer]])
                client.attempt(["EVAL", UNDECLARED_TRANSFER, len(declared), *declared, amount, payer, *self._accounts])
            case 4:
                self._audit(client, ["EVAL", UNDECLARED_AUDIT, 0, *self._accounts])
            case _:
                self.check(client)

    def _transfer_watched(self, client: Client, payer: str, payee: str, amount: int) -> None:
        replies = client.succeed(["WATCH", payer, payee], ["MGET", payer, payee])
        if replies is None:
            return
        debited, credited = (int(balance or 0) for balance in replies[1])
        amount = min(amount, debited)
        # Writing absolute balances turns a missed conflict into a wrong total.
        client.attempt(
            ["MULTI"], ["SET", payer, debited - amount], ["SET", payee, credited + amount], ["EXEC"], node=client.node
        )

    def check(self, client: Client) -> None:
        self._audit(client, ["MGET", *self._accounts])

    def check_backup(self, client: Client, backup: Backup) -> None:
        self.check(client)

    def _audit(self, client: Client, command: Command) -> None:
        reply = client.retry(command)
        balances, total = [int(balance or 0) for balance in reply], OPENING_BALANCE * ACCOUNTS
        if sum(balances) != total or min(balances) < 0:
            self.violation(f"{command[0]!r} at {client.node.name} returned the balances {reply}, which must not be negative and must total {total}")

"""The workload that moves money between accounts."""

from client import Client
from workload import Workload

ACCOUNTS = 6
OPENING_BALANCE = 100
TRANSFER = (
    "if tonumber(redis.call('GET', KEYS[1])) < tonumber(ARGV[1]) then return 0 end "
    "redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1]) return 1"
)


class BankWorkload(Workload):
    """Transfers by script and by WATCH. The total is constant and no balance is negative."""

    name = "bank"
    thread_count = 2

    def prepare(self, client: Client) -> None:
        self._accounts = [self.cluster.key("bank", number) for number in range(ACCOUNTS)]
        for account in self._accounts:
            client.write_once(["SET", account, OPENING_BALANCE])

    def step(self, client: Client, index: int) -> None:
        (payer, payee), amount = client.rng.sample(self._accounts, 2), client.rng.randint(1, 40)
        match client.rng.randrange(3):
            case 0:
                client.attempt(["EVAL", TRANSFER, 2, payer, payee, amount])
            case 1:
                self._transfer_watched(client, payer, payee, amount)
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
        reply = client.retry(["MGET", *self._accounts])
        balances, total = [int(balance or 0) for balance in reply], OPENING_BALANCE * ACCOUNTS
        if sum(balances) != total or min(balances) < 0:
            self.violation(f"{client.node.name} returned the balances {reply}, which must not be negative and must total {total}")

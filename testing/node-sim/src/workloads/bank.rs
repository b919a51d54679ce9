//! Moves money between accounts.

use super::workload::Workload;
use crate::clients::resp::{Command, Reply};
use crate::clients::{Client, words};
use crate::cluster::Backup;
use crate::dice::Dice;

const ACCOUNTS: usize = 6;
const OPENING_BALANCE: i64 = 100;

/// Each reading of the clock takes simulated time, so the loop can make this a long-running script.
const TRANSFER: &str = "local balance = redis.call('GET', KEYS[1]) - ARGV[1] if balance < 0 then return 0 end \
    for _ = 1, ARGV[2] do os.clock() end redis.call('SET', KEYS[1], balance) redis.call('INCRBY', KEYS[2], ARGV[1]) return 1";

/// The payee depends on the balances, so a repeated evaluation may need other keys than the first one.
const UNDECLARED_TRANSFER: &str = "local balance = tonumber(redis.call('GET', ARGV[2])) \
    if balance < tonumber(ARGV[1]) then return 0 end redis.call('DECRBY', ARGV[2], ARGV[1]) \
    redis.call('INCRBY', ARGV[3 + balance % (#ARGV - 2)], ARGV[1]) return 1";

const UNDECLARED_AUDIT: &str = "local balances = {} for index, key in ipairs(ARGV) do balances[index] = redis.call('GET', key) end return balances";

/// Accounts whose total is constant, and none of whose balances is negative.
pub(super) struct Bank {
    pub(super) accounts: Vec<String>,
}

impl Bank {
    pub(super) async fn open(client: &mut Client<'_>) -> Bank {
        let accounts: Vec<_> = (0..ACCOUNTS).map(|number| format!("{}:{number}", client.workload)).collect();
        for account in &accounts {
            client.write_once(&[words!["SET", account, OPENING_BALANCE]]).await;
        }
        Bank { accounts }
    }

    fn with_accounts(&self, command: Command) -> Command {
        [command, self.accounts.clone()].concat()
    }

    /// Returns the commands whose last reply has all balances.
    pub(super) fn audit(&self, client: &mut Client<'_>) -> Vec<Command> {
        let reads = self.accounts.iter().map(|account| words!["GET", account]);
        match client.rng.u8(..4) {
            0 => vec![self.with_accounts(words!["EVAL", UNDECLARED_AUDIT, 0])],
            1 => [words!["MULTI"]].into_iter().chain(reads).chain([words!["EXEC"]]).collect(),
            _ => vec![self.with_accounts(words!["MGET"])],
        }
    }

    pub(super) fn judge(client: &Client<'_>, balances: &Reply) {
        let numbers = balances.items().iter().map(|balance| balance.number().filter(|balance| *balance >= 0));
        let total = OPENING_BALANCE * ACCOUNTS as i64;
        client.require(numbers.sum::<Option<i64>>() == Some(total), || {
            format!("the balances {balances:?} must total {total}")
        });
    }

    pub(super) async fn transfer(&self, client: &mut Client<'_>) {
        let [payer, payee] = &client.rng.sample(&self.accounts, 2)[..] else { return };
        let amount = client.rng.i64(1..=40);
        let readings = if client.rng.chance(0.1) { 1_500 } else { 0 };
        match client.rng.u8(..3) {
            0 => {
                client.attempt(&[words!["EVAL", TRANSFER, 2, payer, payee, amount, readings]]).await;
            }
            1 => {
                let keys = if client.rng.bool() { words![0] } else { words![1, payer] };
                let text = format!("for _ = 1, {readings} do os.clock() end {UNDECLARED_TRANSFER}");
                let script = [words!["EVAL", text], keys, words![amount, payer]].concat();
                client.attempt(&[self.with_accounts(script)]).await;
            }
            _ => {
                let Some(replies) =
                    client.succeed(&[words!["WATCH", payer, payee], words!["MGET", payer, payee]]).await
                else {
                    return;
                };
                let [debited, credited] = [0, 1].map(|index| replies[1].item(index).number().unwrap_or(0));
                let amount = amount.min(debited);
                // Writing absolute balances turns a missed conflict into a wrong total.
                let sets = [words!["SET", payer, debited - amount], words!["SET", payee, credited + amount]];
                client
                    .attempt_at(client.node, &[&[words!["MULTI"]], &sets[..], &[words!["EXEC"]]].concat())
                    .await;
            }
        }
    }
}

impl Workload for Bank {
    const ACTORS: usize = 3;
    const PAUSE: [f64; 2] = [0.0, 0.2];

    async fn prepare(client: &mut Client<'_>) -> Bank {
        Bank::open(client).await
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        if client.rng.chance(0.6) { self.transfer(client).await } else { self.check(client).await }
    }

    async fn check_backup(&self, client: &mut Client<'_>, _: &Backup) {
        self.check(client).await;
    }

    async fn check(&self, client: &mut Client<'_>) {
        let audit = self.audit(client);
        let balances = client.retry(&audit).await;
        Bank::judge(client, &balances);
    }
}

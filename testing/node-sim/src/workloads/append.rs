//! The workloads that record appends and reads for the checker of serializability.

use super::workload::{SECOND_DATABASE, Workload};
use crate::checks::serializability::{self, Fate, Lists, Transaction};
use crate::clients::resp::{Command, Reply};
use crate::clients::{Client, transaction, words};
use crate::cluster::Backup;
use crate::dice::Dice;
use std::cell::RefCell;
use std::time::Duration;

/// Moving on to new keys keeps the lists short, and visits all shards.
const TRANSACTIONS_PER_BATCH: usize = 60;

/// Each argument is a command line, so the script works whether or not its keys are declared.
const RUN_LINES: &str = "local replies = {} for index, line in ipairs(ARGV) do local words = {} \
    for word in string.gmatch(line, '%S+') do words[#words + 1] = word end \
    replies[index] = redis.call(unpack(words)) end return replies";

/// A key that values are appended to. Some are strings, so that `MGET` takes part in the history.
#[derive(Clone)]
struct Log {
    key: String,
    is_string: bool,
    database: &'static str,
}

/// An append of the value, or a read if there is none.
struct Operation {
    log: Log,
    value: Option<String>,
}

impl Operation {
    fn command(&self) -> Command {
        let key = &self.log.key;
        match (&self.value, self.log.is_string) {
            (Some(value), true) => words!["APPEND", key, format!("{value},")],
            (Some(value), false) => words!["RPUSH", key, value],
            (None, true) => words!["GET", key],
            (None, false) => words!["LRANGE", key, 0, -1],
        }
    }
}

fn values(reply: &Reply) -> Vec<String> {
    reply.text().map_or_else(|| reply.texts(), |text| text.split_terminator(',').map(str::to_owned).collect())
}

fn reads(logs: Vec<Log>) -> Vec<Operation> {
    logs.into_iter().map(|log| Operation { log, value: None }).collect()
}

fn draw(client: &mut Client<'_>, logs: &[Log], count_max: usize) -> Vec<Operation> {
    let count = client.rng.usize(1..=count_max);
    (0..count)
        .map(|_| Operation { log: client.rng.pick(logs), value: client.rng.bool().then(|| client.unique()) })
        .collect()
}

struct History {
    prefix: &'static str,
    transactions: RefCell<Vec<Transaction>>,
    /// The databases of the keys in a batch.
    databases: &'static [&'static str],
}

impl History {
    fn batch(&self) -> usize {
        self.transactions.borrow().len() / TRANSACTIONS_PER_BATCH
    }

    fn logs(&self, batch: usize) -> Vec<Log> {
        let log = |(index, &database)| Log {
            key: format!("{}{batch}:{index}", self.prefix),
            is_string: batch % 2 == 1,
            database,
        };
        self.databases.iter().enumerate().map(log).collect()
    }

    /// Adds a transaction, and returns its index. `results` has one reply for each operation if it has committed.
    fn record(&self, mut transaction: Transaction, operations: &[Operation], results: &[Reply]) -> usize {
        for (index, Operation { log, value }) in operations.iter().enumerate() {
            match value {
                Some(value) => transaction.appends.push((log.key.clone(), value.clone())),
                None if transaction.fate == Fate::Committed => {
                    transaction.reads.push((log.key.clone(), values(&results[index])));
                }
                None => {}
            }
        }
        self.transactions.borrow_mut().push(transaction);
        self.transactions.borrow().len() - 1
    }

    /// Sends commands whose last reply has a result for each operation.
    async fn transact(&self, client: &mut Client<'_>, operations: &[Operation], commands: &[Command]) {
        let start = client.now();
        let is_retried =
            client.rng.chance(0.3) && operations.iter().any(|operation| operation.value.is_some());
        let replies = if is_retried {
            Some(vec![client.write_once(commands).await])
        } else {
            client.attempt(commands).await
        };
        let results = replies.iter().flat_map(|replies| replies.last()).flat_map(Reply::items);
        // Only `SELECT` returns `OK`.
        let results: Vec<_> = results.filter(|result| result.text() != Some("OK")).cloned().collect();
        self.record(blank(start, client.now(), Fate::of(replies.as_deref())), operations, &results);
    }

    /// Sends each operation as a command of its own, which must follow the acknowledged ones before it.
    async fn pipeline(&self, client: &mut Client<'_>, operations: &[Operation]) {
        let start = client.now();
        let replies = client.attempt(&Vec::from_iter(operations.iter().map(Operation::command))).await;
        let mut follows = None;
        for index in 0..operations.len() {
            let result = replies.as_ref().map(|replies| &replies[index..=index]);
            let transaction = Transaction { follows, ..blank(start, client.now(), Fate::of(result)) };
            let recorded = self.record(transaction, &operations[index..=index], result.unwrap_or_default());
            if Fate::of(result) == Fate::Committed {
                follows = Some(recorded);
            }
        }
    }

    async fn read_all(&self, client: &mut Client<'_>) -> Lists {
        let operations = reads((0..=self.batch()).flat_map(|batch| self.logs(batch)).collect());
        let results = client
            .read_atomically(operations.iter().map(|read| (read.log.database, read.command())).collect())
            .await;
        operations.into_iter().zip(&results).map(|(read, result)| (read.log.key, values(result))).collect()
    }

    /// A backup must fit into the serial order like a transaction that reads everything.
    async fn check_backup(&self, client: &mut Client<'_>, backup: &Backup) {
        let reads = self.read_all(client).await.into_iter().collect();
        self.transactions
            .borrow_mut()
            .push(Transaction { reads, ..blank(backup.start, backup.end, Fate::Committed) });
    }

    async fn check(&self, client: &mut Client<'_>) {
        let last = self.read_all(client).await;
        if let Err(anomaly) = serializability::check(&self.transactions.borrow(), &last) {
            client.require(false, || anomaly);
        }
    }
}

fn blank(start: Duration, end: Duration, fate: Fate) -> Transaction {
    Transaction { start, end, fate, appends: Vec::new(), reads: Vec::new(), follows: None }
}

pub(super) struct Append(History);

impl Workload for Append {
    const ACTORS: usize = 4;
    const PAUSE: [f64; 2] = [0.0, 0.25];

    async fn prepare(_: &mut Client<'_>) -> Append {
        Append(History {
            prefix: "append",
            transactions: RefCell::default(),
            databases: &["0", "0", "0", SECOND_DATABASE],
        })
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        // Follower reads have the same guarantee, but take another path.
        client.reads_at_followers = actor == 0;
        let logs = self.0.logs(self.0.batch());
        let local = &logs[..3];
        match client.rng.u8(..5) {
            0 => {
                let operations = draw(client, local, 4);
                let declared = &operations[..client.rng.pick(&[0, 1, operations.len(), operations.len()])];
                let mut script = words!["EVAL", RUN_LINES, declared.len()];
                script.extend(declared.iter().map(|operation| operation.log.key.clone()));
                script.extend(operations.iter().map(|operation| operation.command().join(" ")));
                self.0.transact(client, &operations, &[script]).await;
            }
            1 => {
                let operations = draw(client, local, 1);
                self.0.pipeline(client, &operations).await;
            }
            2 if local[0].is_string => {
                let command = [words!["MGET"], local.iter().map(|log| log.key.clone()).collect()].concat();
                self.0.transact(client, &reads(local.to_vec()), &[command]).await;
            }
            _ => {
                let operations = draw(client, &logs, 4);
                let commands = transaction(
                    operations.iter().map(|operation| (operation.log.database, operation.command())),
                );
                self.0.transact(client, &operations, &commands).await;
            }
        }
    }

    async fn check_backup(&self, client: &mut Client<'_>, backup: &Backup) {
        self.0.check_backup(client, backup).await;
    }

    async fn check(&self, client: &mut Client<'_>) {
        self.0.check(client).await;
    }
}

pub(super) struct Order(History);

impl Workload for Order {
    const ACTORS: usize = 3;
    const PAUSE: [f64; 2] = [0.0, 0.01];

    async fn prepare(_: &mut Client<'_>) -> Order {
        Order(History { prefix: "order", transactions: RefCell::default(), databases: &["0"; 3] })
    }

    async fn step(&self, client: &mut Client<'_>, _: usize) {
        // A wrong order shows only while two pipelines are in flight, so all actors send theirs at the same times.
        let period = Duration::from_millis(200);
        let jitter = client.cluster.setup.hardware.network.latency.mul_f64(4.0 * client.rng.f64());
        client
            .sleep(
                period - Duration::from_nanos((client.now().as_nanos() % period.as_nanos()) as u64) + jitter,
            )
            .await;
        // Long pipelines are executed at once, under locks or as a snapshot.
        let count_max = client.rng.pick(&[5, 5, 5, 20]);
        let mut operations = draw(client, &self.0.logs(self.0.batch()), count_max);
        if operations.len() > 5 && client.rng.bool() {
            operations.iter_mut().skip(1).for_each(|operation| operation.value = None);
        }
        self.0.pipeline(client, &operations).await;
    }

    async fn check_backup(&self, client: &mut Client<'_>, backup: &Backup) {
        self.0.check_backup(client, backup).await;
    }

    async fn check(&self, client: &mut Client<'_>) {
        self.0.check(client).await;
    }
}

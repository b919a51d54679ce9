//! The workloads that read earlier states.

use super::bank::Bank;
use super::workload::Workload;
use crate::checks::health::rows;
use crate::clients::resp::{Command, Reply};
use crate::clients::{Client, words};
use crate::cluster::Backup;
use crate::dice::Dice;
use kvorum_sim_machines::protocol::EPOCH;
use std::cell::RefCell;
use std::time::Duration;

/// The number of cursors that are read once more at the end.
const FINAL_READS: usize = 20;

/// Starts the history of the client's namespace, and returns the present cursor. No run lasts as long as the
/// history, so `HISTORYGONE` is always a violation.
pub(super) async fn start_history(client: &mut Client<'_>) -> String {
    client.retry(&[words!["NAMESPACE", "SET", client.namespace, "history", "10d"]]).await;
    current_cursor(client).await
}

pub(super) async fn current_cursor(client: &mut Client<'_>) -> String {
    client.retry(&[words!["CHANGES", "$"]]).await.item(0).text().unwrap_or("-").to_owned()
}

fn as_of(cursor: &str, reads: &[Command]) -> Vec<Command> {
    [&[words!["ASOF", "CURSOR", cursor]], reads, &[words!["ASOF", "NOW"]]].concat()
}

/// Returns the last reply to `reads` as of the cursor.
pub(super) async fn read_at(client: &mut Client<'_>, cursor: &str, reads: &[Command]) -> Reply {
    client.retry_all(&as_of(cursor, reads)).await.swap_remove(reads.len())
}

pub(super) struct Past {
    bank: Bank,
    opened: Duration,
    /// Cursors with the balances that they have shown.
    audited: RefCell<Vec<(String, Reply)>>,
}

impl Past {
    async fn audit_time(&self, client: &mut Client<'_>) {
        let start = client.now();
        // The transactions of the last moments are still being committed.
        let age = client
            .rng
            .pick(&[Duration::ZERO, Duration::from_millis(20), start - self.opened])
            .mul_f64(client.rng.f64());
        let time = (EPOCH + self.opened.max(start - age)).as_millis();
        let commands =
            [&[words!["ASOF", time]], &self.bank.audit(client)[..], &[words!["ASOF"], words!["ASOF", "NOW"]]]
                .concat();
        client.tolerated = &["ERR the time is in the future", "ERR not executed, because the preceding ASOF"];
        let replies = client.attempt(&commands).await;
        client.tolerated = &[];
        match replies.as_deref() {
            Some([first @ Reply::Error(_), ..]) if !first.is_refusal() => {
                let is_explained = start < client.cluster.expectations.wrong_clock_until.get();
                client.require(is_explained, || format!("ASOF {time} returned {first:?}"));
            }
            Some(replies @ [.., balances, moment, _])
                if replies.iter().all(|reply| reply.errors().is_empty()) =>
            {
                Bank::judge(client, balances);
                self.audited
                    .borrow_mut()
                    .push((moment.field("cursor").text().unwrap_or("-").to_owned(), balances.clone()));
            }
            _ => {}
        }
    }

    async fn audit_again(&self, client: &mut Client<'_>) {
        let Some((cursor, known)) = client.rng.choice(self.audited.borrow().iter()).cloned() else { return };
        let audit = self.bank.audit(client);
        let balances = read_at(client, &cursor, &audit).await;
        client.require(balances == known, || {
            format!("the balances as of {cursor} were {known:?}, and are {balances:?}")
        });
    }
}

impl Workload for Past {
    const ACTORS: usize = 4;
    const PAUSE: [f64; 2] = [0.0, 0.3];
    const NAMESPACE: &str = "3";

    async fn prepare(client: &mut Client<'_>) -> Past {
        client
            .retry(&[words!["NAMESPACE", "SET", Self::NAMESPACE, "groups", client.cluster.setup.groups]])
            .await;
        start_history(client).await;
        let bank = Bank::open(client).await;
        client.sleep(Duration::from_millis(5)).await;
        Past { bank, opened: client.now(), audited: RefCell::default() }
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        match actor {
            0 => self.audit_time(client).await,
            1 => self.audit_again(client).await,
            _ => self.bank.transfer(client).await,
        }
    }

    async fn check_backup(&self, client: &mut Client<'_>, _: &Backup) {
        self.bank.check(client).await;
    }

    async fn check(&self, client: &mut Client<'_>) {
        for _ in 0..FINAL_READS {
            self.audit_again(client).await;
        }
    }
}

/// The databases that get a history during the faults.
/// Database 9 belongs to the fault `standby`, which drops it.
const DATABASES: [&str; 4] = ["5", "6", "7", "8"];
/// Longer than any pause, so that a request to a paused node is answered when it resumes.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The cursor from the start of each history so far, at which a key has the value `first`.
pub(super) struct NewHistories(RefCell<Vec<String>>);

impl NewHistories {
    async fn verify(&self, client: &mut Client<'_>, index: usize) {
        DATABASES[index].clone_into(&mut client.namespace);
        let cursor = self.0.borrow()[index].clone();
        if let Some(replies) = client.succeed(&as_of(&cursor, &[words!["GET", "key"]])).await {
            client.require(replies[1] == "first".into(), || {
                format!("database {} had {:?}", DATABASES[index], replies[1])
            });
        }
    }
}

/// Drains the leader of the client's namespace for a while, so that a lagging node may have to take over.
async fn move_leader(client: &mut Client<'_>) {
    let view = client.node.get("/v1/cluster").await.unwrap_or_default();
    let group = rows(&view["groups"]).find(|group| group["namespace"] == client.namespace);
    let path = format!(
        "/v1/cluster/nodes/{}/drain",
        group.and_then(|group| group["leader"].as_str()).unwrap_or("-")
    );
    client.node.request("POST", &path).await;
    client.sleep(Duration::from_secs(3)).await;
    client.any_node().request("DELETE", &path).await;
}

impl Workload for NewHistories {
    const ACTORS: usize = 3;
    const PAUSE: [f64; 2] = [0.0, 0.4];

    async fn prepare(client: &mut Client<'_>) -> NewHistories {
        for database in DATABASES {
            database.clone_into(&mut client.namespace);
            client.write_once(&[words!["SET", "key", "first"]]).await;
        }
        NewHistories(RefCell::default())
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        let cluster = client.cluster;
        let lagging = cluster.members().into_iter().find(|node| cluster.expectations.is_impaired(node));
        let started = self.0.borrow().len();
        if actor > 0 {
            client.only_node = lagging.filter(|_| actor == 1);
            client.timeout = WAIT_MAX;
            if started > 0 {
                let index = if client.rng.chance(0.7) { started - 1 } else { client.rng.usize(..started) };
                self.verify(client, index).await;
            }
        } else if let Some(database) = DATABASES.get(started).filter(|_| started == 0 || lagging.is_some()) {
            // There are few databases, so a history begins only while a node may miss that.
            (*database).clone_into(&mut client.namespace);
            let cursor = start_history(client).await;
            self.0.borrow_mut().push(cursor);
            client.write_once(&[words!["SET", "key", "second"]]).await;
            move_leader(client).await;
        }
    }

    async fn check(&self, client: &mut Client<'_>) {
        for index in 0..self.0.clone().take().len() {
            self.verify(client, index).await;
        }
    }
}

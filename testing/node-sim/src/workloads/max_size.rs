//! Transactions and scripts that delete and add data, in a namespace whose `max-size` comes and goes.
//!
//! Each of them keeps the amount of data constant, whether or when it takes effect, unless only a part of it does.

use super::workload::Workload;
use crate::clients::resp::{Command, Reply};
use crate::clients::{Client, run_of_sets, words};
use crate::cluster::Backup;
use crate::dice::Dice;
use crate::faults::ballast::{MAX_SIZE, exceed_max_size};
use std::cell::Cell;
use std::time::Duration;

const JOBS: usize = 4;

/// The keys of the first pair are in one group, and those of the second are in two if there are several.
const TAGS: [[&str; 2]; 2] = [["{a}1", "{a}2"], ["{a}3", "{b}4"]];

const POP_AND_PUSH: &str =
    "local job = redis.call('LPOP', KEYS[1]) if job then redis.call('RPUSH', KEYS[2], job) end return job";
const PUSH_AND_POP: &str = "local job = redis.call('LINDEX', KEYS[1], 0) \
    if job then redis.call('RPUSH', KEYS[2], job) redis.call('LPOP', KEYS[1]) end return job";

#[derive(Default)]
pub(super) struct MaxSize {
    /// The time since which the limit is known to be set.
    limited_since: Cell<Option<Duration>>,
}

fn keys(kind: &str, tags: [&str; 2]) -> [String; 2] {
    tags.map(|tag| format!("{kind}:{tag}"))
}

fn atomically(commands: &[Command]) -> Vec<Command> {
    [&[words!["MULTI"]], commands, &[words!["EXEC"]]].concat()
}

fn is_oom(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("OOM "))
}

/// Checks that no job, hash or value of a pair of keys is lost or doubled.
async fn audit(client: &mut Client<'_>, tags: [&str; 2], after: &str) {
    let [first, second] = keys("jobs", tags);
    let exists = |kind| [words!["EXISTS"], keys(kind, tags).into()].concat();
    let reads = [words!["LLEN", first], words!["LLEN", second], exists("hash"), exists("value")];
    let reply = client.retry(&atomically(&reads)).await;

    let count = |index| reply.item(index).number().unwrap_or(0);
    let found = [count(0) + count(1), count(2), count(3)];
    client.require(found == [JOBS as i64, 2, 1], || {
        format!("{found:?} jobs, hashes and values are left after {after}")
    });
}

async fn move_data(client: &mut Client<'_>) {
    let mut tags = client.rng.pick(&TAGS);
    client.rng.shuffle(&mut tags);
    let [source, target] = keys("jobs", tags);
    let [hash, _] = keys("hash", tags);
    let [original, copy] = keys("value", tags);

    let (request, may_be_refused) = match client.rng.u8(..4) {
        // A script that has written may go on, so that workers can drain a full queue.
        0 => (vec![words!["EVAL", POP_AND_PUSH, 2, source, target]], false),
        1 => (vec![words!["EVAL", PUSH_AND_POP, 2, source, target]], true),
        2 => (atomically(&[words!["DEL", hash], words!["HSET", hash, "field", 1]]), true),
        _ => (atomically(&[words!["COPY", original, copy], words!["DEL", original]]), true),
    };
    let reply = client.attempt(&request).await.and_then(|mut replies| replies.pop());
    let description = format!("{request:?} returned {reply:?}");
    audit(client, tags, &description).await;

    if let Some(reply) = reply {
        let is_refused_in_part = reply.items().iter().any(is_oom);
        client.require(!is_refused_in_part && (may_be_refused || !is_oom(&reply)), || description);
    }
}

impl MaxSize {
    async fn set_and_lift_limit(&self, client: &mut Client<'_>) {
        client.retry(&[words!["NAMESPACE", "SET", Self::NAMESPACE, "max-size", MAX_SIZE]]).await;
        self.limited_since.set(Some(client.now()));
        let duration = client.rng.seconds(2.0, 4.0);
        client.sleep(duration).await;

        self.limited_since.set(None);
        client.retry(&[words!["NAMESPACE", "SET", Self::NAMESPACE, "max-size", "off"]]).await;
    }

    /// Checks that a run of `SET`s is refused while the commands before and after it are.
    async fn write_run(&self, client: &mut Client<'_>) -> Option<()> {
        let since = self.limited_since.get()?;
        let append = [words!["APPEND", "run", "+"]];
        let before = client.attempt(&append).await?;
        let run = client.attempt(&run_of_sets("run", "value")).await?;
        let after = client.attempt(&append).await?;

        // A new leader may not have measured the namespace yet.
        let cluster = client.cluster;
        let is_steady = self.limited_since.get() == Some(since)
            && cluster.expectations.is_calm_since(since)
            && cluster.running_faults.borrow().is_empty();
        if is_steady && is_oom(&before[0]) && is_oom(&after[0]) {
            client.require(run.iter().all(is_oom), || format!("a full namespace accepts SETs: {run:?}"));
        }
        Some(())
    }
}

impl Workload for MaxSize {
    const ACTORS: usize = 2;
    const PAUSE: [f64; 2] = [0.0, 0.1];
    const NAMESPACE: &str = "10";

    async fn prepare(client: &mut Client<'_>) -> MaxSize {
        client
            .retry(&[words!["NAMESPACE", "SET", Self::NAMESPACE, "groups", client.cluster.setup.groups]])
            .await;
        exceed_max_size(client).await;

        for tags in TAGS {
            for list in keys("jobs", tags) {
                client
                    .write_once(&[[words!["RPUSH", list], vec!["job".to_owned(); JOBS / 2]].concat()])
                    .await;
            }
            client.retry(&keys("hash", tags).map(|hash| words!["HSET", hash, "field", 1])).await;
            client.retry(&[words!["SET", keys("value", tags)[0], 1]]).await;
        }
        MaxSize::default()
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        client.tolerated = &["OOM ", "EXECABORT"];
        if actor == 0 {
            self.set_and_lift_limit(client).await;
        } else if client.rng.chance(0.25) {
            self.write_run(client).await;
        } else {
            move_data(client).await;
        }
    }

    async fn check_backup(&self, client: &mut Client<'_>, _: &Backup) {
        self.check(client).await;
    }

    async fn check(&self, client: &mut Client<'_>) {
        for tags in TAGS {
            audit(client, tags, "all requests").await;
        }
    }
}

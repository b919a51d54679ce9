//! The startup check that a store is not in use elsewhere. Until the other nodes have had the chance to
//! report that it is, a node does not vote, append to the log or serve shards.
//!
//! ```text
//! another folder with this store was registered since ───────────────────────► refused, for good
//! another process with this store is heard, or answers itself ───────────────► refused; a copied folder for good
//! the folder is where it was ────────────────────────────────────────────────► enters, also without any answer
//! the folder is a copy ── most of those who vote have not heard the first one for a while ─► enters
//! ```
//!
//! A restart therefore costs one round of questions, and a cluster that starts as a whole waits for no node.
//! A copy may lack writes that the store acknowledged after the copy was made, so it waits for a long time,
//! unless it was made after a clean shutdown.

use crate::decommission::name_of;
use crate::detector::HEARTBEAT_EVERY_MICROS;
use crate::lives::Lives;
use crate::map::Map;
use crate::message::{Question, Usage, decode, encode};
use crate::network::Links;
use kvorum_engine::Clock;
use kvorum_sync::StoreId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for one reply. A node that is down delays startup by this much.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// The pause between two rounds of questions. It is longer for a copied directory, which may wait for
/// minutes.
const PAUSE: Duration = Duration::from_millis(100);
const COPY_PAUSE: Duration = Duration::from_secs(1);

/// A node whose last heartbeat is younger than this may still be running.
const FRESH_MICROS: u64 = 3 * HEARTBEAT_EVERY_MICROS;

/// A node that is still heard this long after the first question is running: heartbeats that were in flight
/// have been delivered by then.
const LIVES_AFTER_MICROS: u64 = 1_500_000;

/// How long the original must be silent before a copy replaces it: for a copy made after a clean shutdown,
/// and for any other copy.
const WHOLE_COPY_AFTER_MICROS: u64 = 10_000_000;
const COPY_AFTER_MICROS: u64 = 600_000_000;

/// How long the original must be silent if an operator has declared it gone.
const REPLACED_AFTER_MICROS: u64 = 2_000_000;

/// The inputs of the startup check that the store is not in use elsewhere.
pub(super) struct Admission<'a> {
    pub(super) me: StoreId,
    /// The peer address of this node.
    pub(super) peer: &'a str,
    pub(super) lives: &'a Lives,
    /// The last durable sequence of the store when it was opened.
    pub(super) synced: u64,
    /// The cluster map found in the store.
    pub(super) map: &'a Map,
    /// Whether an operator has declared that this directory replaces the original.
    pub(super) replaces: bool,
    /// Addresses that the node was started with.
    pub(super) given: &'a [String],
    pub(super) links: &'a Arc<dyn Links>,
    pub(super) clock: &'a Arc<dyn Clock>,
}

/// The outcome of one round of questions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Enter,
    Wait(String),
    /// Another process is using the store.
    InUse(String),
    /// Another directory with this store has been registered in the meantime.
    Overtaken,
    /// The node of this name has seen the store with data that it no longer has.
    RolledBack(String),
}

/// The error of a start on a data directory that is older than what the node has acknowledged.
#[derive(Debug, thiserror::Error)]
#[error("the data directory was rolled back: {0} has seen this node with later writes")]
pub struct RolledBack(pub(super) String);

impl Admission<'_> {
    /// Queries the other nodes until the outcome is certain. The error is the reason why the node must not
    /// start: any verdict but `Enter` and `Wait`.
    pub(super) async fn ask(&self) -> Result<(), Verdict> {
        let addresses = self.addresses();
        if addresses.is_empty() {
            // No other node ever belonged to this store's cluster.
            return Ok(());
        }
        let (began, mut told) = (self.now(), String::new());
        loop {
            let answers = self.round(&addresses).await;
            match self.judge(&answers, self.now().saturating_sub(began)) {
                Verdict::Enter => return Ok(()),
                Verdict::Wait(why) => {
                    if why != told {
                        tracing::info!(event = "waiting", "{why}");
                        told = why;
                    }
                }
                refused => return Err(refused),
            }
            tokio::time::sleep(if self.lives.is_copy { COPY_PAUSE } else { PAUSE }).await;
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.clock.monotonic().as_micros()).unwrap_or(u64::MAX)
    }

    /// Returns the addresses of the other nodes, and this store's previous address if it has moved.
    fn addresses(&self) -> BTreeSet<String> {
        if !self.map.is_founded() {
            return BTreeSet::new();
        }
        let known = self.map.addresses().into_iter().map(|(_, address)| address);
        let all = known.chain(self.given.iter().cloned());
        all.filter(|address| address != self.peer).collect()
    }

    async fn round(&self, addresses: &BTreeSet<String>) -> Vec<Usage> {
        let question =
            Question::InUse { store: self.me, cluster: self.map.cluster, lives: self.lives.all().to_vec() };
        let Ok(body) = encode(&question) else { return Vec::new() };
        let ask = |address: &String| tokio::spawn(self.links.ask(address, body.clone(), ANSWER_WITHIN));
        let asked: Vec<_> = addresses.iter().map(ask).collect();
        let mut answers = Vec::new();
        for answer in asked {
            answers.extend(answer.await.ok().and_then(Result::ok).and_then(|answer| decode(&answer).ok()));
        }
        answers
    }

    /// Evaluates the replies of one round, `waited` microseconds after the first question.
    pub(super) fn judge(&self, answers: &[Usage], waited: u64) -> Verdict {
        if answers.iter().any(|answer| answer.is_overtaken && self.lives.is_recent(answer.epoch)) {
            return Verdict::Overtaken;
        }
        for answer in answers {
            let Some(other) = &answer.heard else { continue };
            let lives = other.is_connected && other.silent_micros < FRESH_MICROS;
            if answer.by == self.me || lives && waited >= LIVES_AFTER_MICROS {
                return Verdict::InUse(format!("`{}` at {}", other.name, other.peer));
            }
            if lives {
                return Verdict::Wait("a node with this store was heard a moment ago".to_owned());
            }
        }
        let verdict = if self.lives.is_copy { self.judge_copy(answers, waited) } else { Verdict::Enter };
        match answers.iter().find(|answer| answer.synced > self.synced) {
            Some(witness) if verdict == Verdict::Enter => Verdict::RolledBack(name_of(self.map, witness.by)),
            _ => verdict,
        }
    }

    /// Decides whether a copy may start. The original may be restarted while no node that could report it as
    /// in use is reachable. So enough nodes must confirm that it is unused that it cannot be part of any
    /// majority.
    fn judge_copy(&self, answers: &[Usage], waited: u64) -> Verdict {
        let time_limit = match (self.replaces, self.lives.is_whole) {
            (true, _) => REPLACED_AFTER_MICROS,
            (false, true) => WHOLE_COPY_AFTER_MICROS,
            (false, false) => COPY_AFTER_MICROS,
        };
        let is_other = |store: &&StoreId| **store != self.me;
        let voters: BTreeSet<StoreId> = self.map.voters.iter().filter(is_other).copied().collect();
        let (needed, electors) = if voters.is_empty() {
            let others = self.map.eligible().map(|(store, _)| store);
            let others: BTreeSet<StoreId> = others.filter(|store| *store != self.me).collect();
            (others.len(), others)
        } else {
            ((self.map.voters.len() / 2 + 1).min(voters.len()), voters)
        };
        let is_quiet =
            |answer: &&Usage| answer.heard.as_ref().is_none_or(|other| other.silent_micros >= time_limit);
        let quiet: BTreeSet<StoreId> = answers.iter().filter(is_quiet).map(|answer| answer.by).collect();
        let agree = quiet.intersection(&electors).count();
        if needed == 0 || waited >= time_limit && agree >= needed || waited >= COPY_AFTER_MICROS {
            return Verdict::Enter;
        }
        Verdict::Wait(format!(
            "this data folder was copied or moved: the node starts when its first folder was not in use for {} s, by the word of {needed} other nodes ({agree} say so)",
            time_limit / 1_000_000
        ))
    }
}

#[cfg(test)]
#[path = "admission_tests.rs"]
mod tests;

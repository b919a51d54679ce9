//! A node takes part in nothing before the others had the chance to say that its store is in use elsewhere: no vote, no entry of the log, no shard.
//!
//! ```text
//! another folder with this store was registered since ───────────────────────► refused, for good
//! another process with this store is heard, or answers itself ───────────────► refused; a copied folder for good
//! the folder is where it was ────────────────────────────────────────────────► enters, also without any answer
//! the folder is a copy ── most of those who vote have not heard the first one for a while ─► enters
//! ```
//!
//! So a restart costs one question, and a cluster that starts as a whole waits for no node. A copy
//! may lack what the store acknowledged after the copy was made: it waits long, unless it was made
//! after a clean shutdown.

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

/// Time limit for one answer. A node that is down delays a start by this much.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// Between two rounds of questions; longer for a copy, which waits for long.
const PAUSE: Duration = Duration::from_millis(100);
const COPY_PAUSE: Duration = Duration::from_secs(1);

/// A node whose heartbeats have come within this time may live.
const FRESH_MICROS: u64 = 3 * HEARTBEAT_EVERY_MICROS;

/// What is still heard so long after the first question does live: heartbeats that were in flight are through by then.
const LIVES_AFTER_MICROS: u64 = 1_500_000;

/// The first one must be silent for so long before a copy takes its place: that of a store that had ended in order, and any other.
const WHOLE_COPY_AFTER_MICROS: u64 = 10_000_000;
const COPY_AFTER_MICROS: u64 = 600_000_000;

/// The same, if an operator says that the first one is gone.
const REPLACED_AFTER_MICROS: u64 = 2_000_000;

/// What is asked, and on whose behalf.
pub(super) struct Admission<'a> {
    pub(super) me: StoreId,
    /// Where this node is reached.
    pub(super) peer: &'a str,
    pub(super) lives: &'a Lives,
    /// The last durable sequence of the store when it was opened.
    pub(super) synced: u64,
    /// The map that the store has.
    pub(super) map: &'a Map,
    /// An operator says that this folder takes the place of the first one.
    pub(super) replaces: bool,
    /// Addresses that the node was started with.
    pub(super) given: &'a [String],
    pub(super) links: &'a Arc<dyn Links>,
    pub(super) clock: &'a Arc<dyn Clock>,
}

/// What the answers of a round amount to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Enter,
    Wait(String),
    /// Another process has the store now.
    InUse(String),
    /// Another folder has been registered since.
    Overtaken,
    /// The node of this name has seen the store with data that it no longer has.
    RolledBack(String),
}

/// The error of a start on a data directory that is older than what the node has acknowledged.
#[derive(Debug, thiserror::Error)]
#[error("the data directory was rolled back: {0} has seen this node with later writes")]
pub struct RolledBack(pub(super) String);

impl Admission<'_> {
    /// Asks until it is clear. Answers why the node must not start: any verdict but `Enter` and `Wait`.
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

    /// Where the others are, and where this store was, if it has moved.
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

    /// Judges the answers of a round, `waited` microseconds after the first question.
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

    /// The first folder may be started again while no node is reachable that could report it as in
    /// use. So enough nodes have to deny that it is in use that it can be part of no majority.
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

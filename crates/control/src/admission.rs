//! The startup check that a store is not in use elsewhere. Until the other nodes have had the chance to
//! report that it is, a node does not vote, append to the log or serve groups.
//!
//! ```text
//! another directory with this store has registered since ──► refused permanently
//! another process with this store is running ──────────────► refused; permanently if this is a copy
//! the directory was not copied or moved ───────────────────► starts, even if no node replies
//! the directory is a copy ─────────────────────────────────► starts once most voters confirm that the
//!                                                            original has been silent for long enough
//! ```
//!
//! A restart therefore costs one round of questions, and a cluster that starts as a whole waits for no node.
//! A copy may lack writes that the store acknowledged after the copy was made, so it waits for a long time,
//! unless it was made after a clean shutdown.

use crate::decommission::name_of;
use crate::detector::HEARTBEAT_EVERY_MICROS;
use crate::lives::Lives;
use crate::map::Map;
use crate::message::{Question, StoreUsage, decode, encode};
use crate::network::Links;
use kvorum_engine::Clock;
use kvorum_sync::StoreId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for one reply. A node that is down delays startup by this much.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// The pause between two rounds of asking the other nodes whether the store is in use. It is longer for a
/// copied directory, which may wait for minutes.
const PAUSE: Duration = Duration::from_millis(100);
const COPY_PAUSE: Duration = Duration::from_secs(1);

/// A node whose last heartbeat is younger than this may still be running.
const FRESH_MICROS: u64 = 3 * HEARTBEAT_EVERY_MICROS;

/// If heartbeats of this store still reach other nodes this long after the check began, another process is
/// using the store: those of a stopped process have been delivered by then.
const RUNNING_AFTER_MICROS: u64 = 1_500_000;

/// How long the node on the original data directory must be silent before a node may start from a copy of it,
/// if the copy was made after a clean shutdown. The next constant applies to any other copy.
const CLEAN_COPY_AFTER_MICROS: u64 = 10_000_000;
const COPY_AFTER_MICROS: u64 = 600_000_000;

/// How long the node on the original data directory must be silent before a node may start from a copy of it,
/// if an operator has declared the original gone.
const REPLACED_AFTER_MICROS: u64 = 2_000_000;

/// The inputs of the startup check that the store is not in use elsewhere.
pub(super) struct Admission<'a> {
    pub(super) me: StoreId,
    /// The peer address of this node.
    pub(super) peer: &'a str,
    pub(super) lives: &'a Lives,
    /// The store's last durable write-ahead log sequence when it was opened.
    pub(super) synced: u64,
    /// The index of the last committed entry in the store's log of the control plane.
    pub(super) committed: Option<u64>,
    /// The cluster map found in the store.
    pub(super) map: &'a Map,
    /// Whether an operator has declared that this data directory, if it is a copy, replaces the directory
    /// from which it was copied.
    pub(super) replaces: bool,
    /// Addresses that the node was started with.
    pub(super) given: &'a [String],
    pub(super) links: &'a Arc<dyn Links>,
    pub(super) clock: &'a Arc<dyn Clock>,
}

/// The outcome of one round of asking the other nodes whether the store is in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Enter,
    Wait(String),
    /// Another running process is using this store's id, so this node must not start.
    InUse(String),
    /// Another copy of this data directory has since been registered in the cluster map, so this one is
    /// outdated and must not be used.
    Overtaken,
    /// The store was permanently removed from the cluster.
    Removed,
    /// The node with this name has seen the store with writes that the store no longer has.
    RolledBack(String),
}

/// The startup error for a data directory that lacks writes that the node has acknowledged. Holds the name of
/// the node that noticed.
#[derive(Debug, thiserror::Error)]
#[error("the data directory was rolled back: {0} has seen this node with later writes")]
pub struct RolledBack(pub(super) String);

impl Admission<'_> {
    /// Queries the other nodes until the outcome is certain, and returns their last replies. The error is the
    /// reason why the node must not start: any verdict but `Enter` and `Wait`.
    pub(super) async fn ask(&self) -> Result<Vec<StoreUsage>, Verdict> {
        let addresses = self.addresses();
        if addresses.is_empty() {
            // There is no node to ask: no other node ever belonged to this store's cluster.
            return Ok(Vec::new());
        }

        let began = self.now();
        let mut logged = String::new();
        loop {
            let answers = self.round(&addresses).await;
            match self.judge(&answers, self.now().saturating_sub(began)) {
                Verdict::Enter => return Ok(answers),
                Verdict::Wait(why) => {
                    if why != logged {
                        tracing::info!(event = "waiting", "{why}");
                        logged = why;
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

    /// Asks the nodes at `addresses`, all at once, whether this node's store is in use elsewhere. Returns the
    /// replies that arrive in time.
    async fn round(&self, addresses: &BTreeSet<String>) -> Vec<StoreUsage> {
        let question = Question::InUse {
            store: self.me,
            cluster: self.map.cluster,
            lives: self.lives.all().to_vec(),
            committed: self.committed,
        };
        let Ok(body) = encode(&question) else { return Vec::new() };

        // Spawn all requests before awaiting any, so that their timeouts overlap.
        let ask = |address: &String| tokio::spawn(self.links.ask(address, body.clone(), REPLY_TIMEOUT));
        let asked: Vec<_> = addresses.iter().map(ask).collect();

        let mut answers = Vec::new();
        for answer in asked {
            if let Ok(Ok(reply)) = answer.await
                && let Ok(usage) = decode(&reply)
            {
                answers.push(usage);
            }
        }
        answers
    }

    /// Decides whether this node may start, from the other nodes' `answers` on whether its store is in use
    /// elsewhere. `waited` is the time since they were first asked, in microseconds.
    pub(super) fn judge(&self, answers: &[StoreUsage], waited: u64) -> Verdict {
        // Do not start a removed store. Nodes that a disaster recovery has removed could otherwise form a
        // majority, and acknowledge writes until they learn of their removal.
        if answers.iter().any(|answer| answer.has_left) {
            return Verdict::Removed;
        }
        // Another copy of this directory has registered in the map. An outdated map proves nothing, because it may name
        // a run of the process that this directory has forgotten.
        if answers.iter().any(|answer| answer.is_overtaken && self.lives.is_recent(answer.epoch)) {
            return Verdict::Overtaken;
        }

        for answer in answers {
            let Some(other) = &answer.heard else { continue };
            let may_be_running = other.is_connected && other.silent_micros < FRESH_MICROS;
            // A reply that carries this store's own id comes from another process with the same store. So do recent
            // heartbeats, once those of this node's previous run have had time to arrive.
            if answer.by == self.me || may_be_running && waited >= RUNNING_AFTER_MICROS {
                return Verdict::InUse(format!("`{}` at {}", other.name, other.peer));
            }
            if may_be_running {
                return Verdict::Wait("a node with this store sent a heartbeat a moment ago".to_owned());
            }
        }

        let verdict = if self.lives.is_copy { self.check_copy(answers, waited) } else { Verdict::Enter };
        // If another node has seen a later durable log position of this store, the store has lost writes.
        match answers.iter().find(|answer| answer.synced > self.synced) {
            Some(witness) if verdict == Verdict::Enter => Verdict::RolledBack(name_of(self.map, witness.by)),
            _ => verdict,
        }
    }

    /// Decides whether a copied directory may start. The original could be restarted while it reaches no node that
    /// would report the store as in use. The copy therefore needs confirmations that the original is unused, from
    /// at least one node of every majority that the original could form. After `COPY_AFTER_MICROS` of waiting it
    /// starts even without them.
    fn check_copy(&self, answers: &[StoreUsage], waited: u64) -> Verdict {
        // The original must have been silent for this long. The time is shorter if an operator has declared it gone, or
        // if the copy was made after a clean shutdown.
        let time_limit = match (self.replaces, self.lives.is_whole) {
            (true, _) => REPLACED_AFTER_MICROS,
            (false, true) => CLEAN_COPY_AFTER_MICROS,
            (false, false) => COPY_AFTER_MICROS,
        };

        let is_other = |store: &&StoreId| **store != self.me;
        let voters: BTreeSet<StoreId> = self.map.voters.iter().filter(is_other).copied().collect();
        // A majority of the voters must confirm. If there is no other voter, all other nodes must.
        let (needed, electors) = if voters.is_empty() {
            let others = self.map.eligible().map(|(store, _)| store);
            let others: BTreeSet<StoreId> = others.filter(|store| *store != self.me).collect();
            (others.len(), others)
        } else {
            ((self.map.voters.len() / 2 + 1).min(voters.len()), voters)
        };

        let is_quiet = |answer: &&StoreUsage| {
            answer.heard.as_ref().is_none_or(|other| other.silent_micros >= time_limit)
        };
        let quiet: BTreeSet<StoreId> = answers.iter().filter(is_quiet).map(|answer| answer.by).collect();
        let agree = quiet.intersection(&electors).count();
        if needed == 0 || waited >= time_limit && agree >= needed || waited >= COPY_AFTER_MICROS {
            return Verdict::Enter;
        }

        Verdict::Wait(format!(
            "this data directory was copied or moved: the node starts once {needed} other nodes confirm that the original has been unused for {} s ({agree} confirm so far)",
            time_limit / 1_000_000
        ))
    }
}

#[cfg(test)]
#[path = "admission_tests.rs"]
mod tests;

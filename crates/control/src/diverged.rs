//! A node has *diverged* when it holds committed data that the majority has forgotten, which happens
//! when disks are rolled back to a snapshot. It then takes part in nothing, so that its copy survives
//! until an operator decides which history to keep.

use super::{Control, Inner};
use crate::log_store::{EntryId, LogStore};
use crate::log_tree::{DIVERGED, LogTree};
use crate::map::Map;
use crate::message::{Call, StoreUsage, decode, encode};
use crate::raft::Vote;
use crate::raft_message::Append;
use kvorum_catalog::tasks::Boxed;
use kvorum_engine::Batch;
use kvorum_sync::StoreId;
use openraft::async_runtime::WatchReceiver;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long a new data connection waits for the comparison of the histories.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason for refusing the map or the data of another node.
pub(super) const OTHER_HISTORY: &str = "the two nodes have different histories, as after a rollback of disks";

/// Returns whether the replies to a starting node show that most voters have committed other entries than it
/// has. The node must learn this before it takes part, or its own calls would make the majority diverge.
pub(super) fn is_contradicted_by_majority(log: &LogStore, map: &Map, answers: &[StoreUsage]) -> bool {
    let contradicts =
        |answer: &StoreUsage| answer.committed.is_some_and(|entry| log.has_committed_instead_of(entry));
    let voters = map
        .voters
        .iter()
        .filter(|voter| answers.iter().any(|answer| answer.by == **voter && contradicts(answer)));
    voters.count() > map.voters.len() / 2
}

/// Stores whether this node has diverged.
pub(super) fn record(log_tree: &LogTree, diverged: bool) {
    let mut batch = Batch::new();
    let stored = log_tree.put_json(&mut batch, DIVERGED, &diverged);
    if let Err(error) = stored.and_then(|()| log_tree.write_once(&batch)) {
        tracing::warn!("could not record whether this node has diverged from its cluster: {error}");
    }
}

impl Control {
    /// Whether this node holds committed data that the other nodes have forgotten.
    pub fn is_diverged(&self) -> bool {
        self.0.is_diverged()
    }

    /// Records that the other nodes have forgotten committed data. This lasts over restarts.
    pub fn mark_diverged(&self) {
        self.0.set_diverged(true);
    }

    /// Fails if the node `other` has another history, so that its writes must not reach the replicas of this node.
    ///
    /// Only evidence counts: a node that does not reply in time passes, because replication must not depend on a working
    /// control plane. A diverged node lets every node pass, because it drops their data anyway.
    pub fn check_same_history(&self, other: StoreId) -> Boxed<'_, Result<(), String>> {
        Box::pin(async move {
            if !self.is_diverged() && self.0.has_other_history(other, COMPARISON_TIMEOUT).await == Ok(true) {
                return Err(OTHER_HISTORY.to_owned());
            }
            Ok(())
        })
    }
}

impl Inner {
    pub(super) fn is_diverged(&self) -> bool {
        self.diverged.load(Relaxed)
    }

    /// Sets and stores whether this node has committed data that the majority has forgotten. Such a node takes part in
    /// nothing, so that its copy survives until an operator decides.
    pub(super) fn set_diverged(&self, diverged: bool) {
        if self.diverged.swap(diverged, Relaxed) == diverged {
            return;
        }

        self.apply_divergence();
        record(&self.log_tree, diverged);
    }

    /// Stops this node's elections and its traffic outside the control plane if it has diverged, and otherwise allows
    /// them. It must not forward commands, because in the other history the id of a namespace may name another one.
    pub(super) fn apply_divergence(&self) {
        let is_diverged = self.is_diverged();
        self.take_part_in_elections(!is_diverged);
        self.links.set_control_only(is_diverged);
    }

    /// Returns whether the node `other` has committed a different entry than this one at the same index. Fails if it
    /// does not reply.
    ///
    /// Neither node then counts as diverged, because two logs do not show which of them the majority has. The calls
    /// of the Raft leader settle that.
    pub(super) async fn has_other_history(&self, other: StoreId, timeout: Duration) -> Result<bool, String> {
        let Some(index) = self.log.committed_index() else { return Ok(false) };

        let reply = self.links.call(other, encode(&Call::CommittedUpTo(index))?, timeout).await;
        let its_entry: Option<EntryId> = decode(&reply.map_err(|error| error.to_string())?)?;
        Ok(its_entry.is_some_and(|entry| self.log.has_committed_instead_of(entry)))
    }

    /// Returns whether a leader's request shows that its log lacks an entry that is committed here.
    fn is_contradicted_by(&self, append: &Append) -> bool {
        let mut ids = append.prev_log_id.iter().chain(append.entries.iter().map(|entry| &entry.log_id));
        let has_other_id =
            ids.any(|id| self.log.contradicts_committed(&append.vote, append.leader_commit, id));

        // A leader that was rolled back can win the same term again, and then gives the same ids to other entries.
        let mut entries = append.prev_committed.into_iter().chain(append.entries.iter().map(EntryId::of));
        let has_reused_id = entries.any(|entry| self.log.has_committed_with_id_of(entry));

        has_other_id || has_reused_id
    }

    /// Returns whether this node has a working leader with a later vote than `vote`.
    ///
    /// If so, a caller with `vote` is a stale leader, and its conflicting log must not mark this node as diverged. Raft
    /// rejects the call, so the stale leader steps down. It marks itself as diverged when the current leader reaches it.
    fn has_later_leader_than(&self, vote: &Vote) -> bool {
        let has_leader = self.leader().is_some_and(|leader| leader != self.me) || self.leads_a_majority();
        has_leader && self.raft.metrics().borrow_watched().vote > *vote
    }

    /// Refuses a call of a leader whose log contradicts an entry that is committed here. Raft assumes that this
    /// cannot happen, and would overwrite the entry. This node then counts as diverged, and refuses all calls
    /// except those of a disaster recovery.
    pub(super) fn check_history(&self, call: &Call) -> Result<(), String> {
        let is_contradicted = match call {
            Call::Append(append) => {
                self.is_contradicted_by(append) && !self.has_later_leader_than(&append.vote)
            }
            // A snapshot has only committed entries, so its last one also serves as the leader's commit position.
            Call::Snapshot(piece) => {
                let contradicts = |id| self.log.contradicts_committed(&piece.vote, Some(id), &id);
                piece.meta.last_log_id.is_some_and(contradicts) && !self.has_later_leader_than(&piece.vote)
            }
            // These are the calls of a disaster recovery.
            Call::LastEntry | Call::TakeOver { .. } => return Ok(()),
            _ => false,
        };

        if is_contradicted {
            self.set_diverged(true);
        }
        if self.is_diverged() { Err("this node has diverged from its cluster".to_owned()) } else { Ok(()) }
    }
}

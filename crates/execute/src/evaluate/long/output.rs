//! The replies and the writes of a run, until they are adopted.

use super::memory::BorrowedMemory;
use crate::local_store::LocalStore;
use kvorum_catalog::NamespaceId;
use kvorum_model::{Effect, Effects, ErrorReply, Reply};
use std::collections::BTreeMap;

pub(crate) type Writes = BTreeMap<NamespaceId, Effects<'static>>;

/// The result of a run.
pub(super) struct Output {
    /// A reply for each command, or the error with which a transaction was aborted.
    pub(super) replies: Result<Vec<Reply>, ErrorReply>,
    pub(super) writes: Writes,
    /// See [`PubSub::audience_changes`](crate::PubSub::audience_changes).
    pub(super) audience_changes: u64,
    /// The time at which the run has ended, in Unix milliseconds.
    pub(super) ended_ms: u64,
    pub(super) _memory: BorrowedMemory,
}

impl Output {
    pub(super) fn reply_bytes(&self) -> u64 {
        self.replies.iter().flatten().map(Reply::value_bytes).sum()
    }

    /// Returns whether a key, such as a lock, would be stored already expired because the result has waited.
    pub(super) fn has_expired_waiting(&self, now_ms: u64) -> bool {
        let waited = self.ended_ms..now_ms;
        let mut effects = self.writes.values().flat_map(Effects::as_slice);
        effects
            .any(|effect| matches!(effect, Effect::Put { expires_at: Some(at), .. } if waited.contains(at)))
    }

    /// Gives back what the writes were charged under `max-size`, because they will not be stored.
    pub(super) fn release_space(&self, local: &LocalStore) {
        for (id, effects) in &self.writes {
            if let Some(namespace) = local.namespaces.limited(*id) {
                namespace.release_space(effects.growth_bytes());
            }
        }
    }
}

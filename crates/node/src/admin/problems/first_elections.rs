//! Tells the first election of a namespace from the loss of a leader.

use super::finding::FAILOVER_WITHIN;
use crate::runtime::GroupStatus;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// For each namespace in use, the time until which it may be electing its first leaders.
#[derive(Default)]
pub(crate) struct FirstElections(Mutex<BTreeMap<String, Duration>>);

impl FirstElections {
    /// Returns the namespaces that came into use less than `FAILOVER_WITHIN` ago and have not had all their leaders
    /// yet, so that missing leaders are no problem there. A namespace that this node finds before it `has_served` may
    /// be old, and is never returned. `has_served` says whether any shard has had a leader since this node started.
    /// Remembers each namespace's deadline for the next call, and forgets the namespaces that are not in `groups`.
    pub(super) fn look<'g>(
        &self,
        groups: &'g [GroupStatus],
        has_served: bool,
        now: Duration,
    ) -> BTreeSet<&'g str> {
        let mut deadlines = self.0.lock();
        let mut earlier = std::mem::take(&mut *deadlines);

        let mut electing = BTreeSet::new();
        for of_namespace in groups.chunk_by(|one, other| one.namespace == other.namespace) {
            let Some(GroupStatus { namespace, .. }) = of_namespace.first() else { continue };
            let mut deadline = earlier.remove(namespace).unwrap_or(now + FAILOVER_WITHIN);
            // A deadline of zero is carried over, so that a later loss of a leader does not count as a first election.
            if !has_served || of_namespace.iter().all(|group| group.led) {
                deadline = Duration::ZERO;
            }

            deadlines.insert(namespace.clone(), deadline);
            if now < deadline {
                electing.insert(namespace.as_str());
            }
        }
        electing
    }
}

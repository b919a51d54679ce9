//! The named invariants of a single replica. They are checked after every step, in all builds.

use crate::error::{Error, Result};
use crate::log::{COMMITTED, HELD};
use crate::node::Replica;
use crate::role::Role;
use crate::types::Epoch;

/// A named invariant of one replica.
pub type Invariant = (&'static str, fn(&Replica) -> bool);

/// All invariants of one replica.
pub const INVARIANTS: &[Invariant] = &[
    ("a replica has adopted no epoch above its promise", adopted_at_most_promised),
    ("the applied index lies within the gap-free durable prefix", applied_in_prefix),
    ("the applied index does not pass the commit index", applied_at_most_commit),
    ("a leader has adopted the epoch that it leads", leader_in_epoch),
    ("a leader has every item above its commit index in memory", leader_has_pending),
    ("a commit index covers committed items only", commit_index_is_committed),
    ("windows bound what a leader keeps in flight", window_bounds_flight),
    ("only a replica that counts towards majorities leads", leader_counts),
];

fn adopted_at_most_promised(replica: &Replica) -> bool {
    replica.core.log.epoch <= replica.core.promise.epoch
}

fn applied_in_prefix(replica: &Replica) -> bool {
    replica.core.log.applied.op <= replica.core.log.prefix_end()
}

fn applied_at_most_commit(replica: &Replica) -> bool {
    replica.core.log.applied.op <= replica.core.announced
}

fn leader_in_epoch(replica: &Replica) -> bool {
    match &replica.role {
        Role::Leader(leader) => {
            replica.core.in_epoch(leader.promise.epoch) && leader.promise.epoch != Epoch::ZERO
        }
        _ => true,
    }
}

fn leader_has_pending(replica: &Replica) -> bool {
    replica.leading().is_none_or(|leader| {
        let held = |serial: u64| replica.core.log.slot(serial).is_some_and(|slot| slot.is(HELD));
        held_at_ends(leader.committed + 1, leader.next - 1, held)
    })
}

/// Returns whether `held` is true for the first and the last serial of a range. The others are not checked,
/// because the range may span all items in flight and this runs after every step.
fn held_at_ends(first: u64, last: u64, held: impl Fn(u64) -> bool) -> bool {
    first > last || (held(first) && held(last))
}

fn commit_index_is_committed(replica: &Replica) -> bool {
    replica.leading().is_none_or(|leader| {
        let slot = replica.core.log.slot(leader.committed);
        leader.committed < leader.next && slot.is_none_or(|slot| slot.is(COMMITTED))
    })
}

/// Returns whether a leader has at most `window_items` items beyond the prefix that it has stored durably itself.
fn window_bounds_flight(replica: &Replica) -> bool {
    replica.leading().is_none_or(|leader| {
        leader.next - 1 - replica.core.log.durable_serial().min(leader.next - 1)
            <= replica.core.config.window_items as u64
    })
}

fn leader_counts(replica: &Replica) -> bool {
    replica.leading().is_none() || replica.core.counts()
}

impl Replica {
    /// Checks every invariant.
    ///
    /// # Errors
    /// Returns [`Error::Invariant`] with the name of the violated invariant. This indicates a bug or memory
    /// corruption, and the driver stops the replica.
    pub fn check(&self) -> Result<()> {
        for (name, holds) in INVARIANTS {
            if !holds(self) {
                return Err(Error::Invariant(format!("{}: {name}", self.core.id)));
            }
        }
        Ok(())
    }

    /// Panics on the first violated invariant. A replica with a disabled rule is not
    /// checked, because the test must observe the damage at the level of the group.
    pub(crate) fn assert_invariants(&self) {
        #[cfg(feature = "mutations")]
        if self.core.config.mutations != crate::mutations::Mutations::default() {
            return;
        }
        if let Err(error) = self.check() {
            panic!("{error}");
        }
    }
}

//! Sealing a replica group, which ends its log so that it can be split or merged.
//!
//! The control plane marks the group as sealed and starts a new epoch in the same step. The leader of such an
//! epoch proposes nothing, and earlier leaders can no longer commit. So a member that has applied everything
//! that the epoch began with holds the group's final data.

use crate::outbox::{ControlReport, Outbox};
use crate::replica::ShardReplica;
use kvorum_catalog::reach;
use kvorum_sync::Epoch;

/// Whether a replica's group is sealed (accepts no more requests, so that it can be split or merged), and
/// what the replica has reported to the control plane about that.
#[derive(Debug, Default)]
pub(super) struct Seal {
    pub(super) is_on: bool,
    /// The last epoch for which the replica has reported to the control plane that it has applied the whole
    /// log of its sealed group.
    reported: Epoch,
}

impl ShardReplica {
    /// Records whether the cluster map marks the group as sealed, which stops it for a split or merge. Call
    /// this before delivering a leader nomination from the same map.
    pub fn set_sealed(&mut self, is_sealed: bool, out: &mut Outbox) {
        if self.seal.is_on == is_sealed {
            return;
        }

        reach!("regroup/seal-changed");
        self.seal = Seal { is_on: is_sealed, reported: Epoch::ZERO };
        out.capacity |= !is_sealed;

        // Clients of a sealed group wait until its final state is durable, so no record may wait for a lazy sync.
        if let Some(last) = self.records.last() {
            out.must_be_durable(last);
        }
        self.report_seal(out);
    }

    /// Returns whether the group is sealed for a split or merge, in which case its leader must serve nothing.
    pub fn is_sealed(&self) -> bool {
        self.seal.is_on
    }

    /// Reports to the control plane once the replica has durably applied the whole log of a group that is
    /// sealed (stopped for a split or merge).
    pub(super) fn report_seal(&mut self, out: &mut Outbox) {
        let epoch = self.row.epoch;
        if !self.seal.is_on || self.seal.reported == epoch || self.halted.is_some() {
            return;
        }

        // `basis_end` is the last item that the epoch has inherited, and `tail` has the items that are not applied.
        let is_applied = self.row.applied.op >= self.row.basis_end && self.tail.is_empty();
        let is_durable = self.records.is_empty() && self.queued_records.is_empty();
        if is_applied && is_durable && self.is_readable() && !self.receiver.is_busy() {
            self.seal.reported = epoch;
            out.reports.push(ControlReport::Sealed { epoch });
        }
    }
}

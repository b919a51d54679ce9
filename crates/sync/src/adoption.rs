//! Adoption of a new epoch by a member: it fetches the committed data, buffers the recent items that the
//! epoch starts with (the basis), and then enters the epoch with one atomic record.
//!
//! S is the applied index that the epoch starts from, as in `docs/internals/strong.md`.

use crate::item::Item;
use std::collections::BTreeSet;

use crate::core::Core;
use crate::durable::{Adoption, Record};
use crate::effect::{Durability, Effect, Effects, Outcome};
use crate::log::Log;
use crate::message::{Adopt, Message, Piece, TransferKind, Want};
use crate::mutations::Rule;
use crate::records::Pending;
use crate::transfer::Incoming;
use crate::types::{Moment, OpId, ReplicaState, StoreId, TransferId};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct AdoptionProgress {
    pub(crate) adopt: Adopt,
    /// This replica's items at or below the epoch's starting applied index (S) that a source confirmed as
    /// committed.
    confirmed: BTreeSet<OpId>,
    /// Whether the transfer listed every committed item up to the epoch's starting applied index (S). If so,
    /// an item that it did not list was cancelled.
    lists_all_committed: bool,
    /// Whether all committed data up to the epoch's starting applied index (S) is stored locally.
    has_committed_data: bool,
    /// The kind of transfer that brought the committed data, if one was needed.
    transfer_kind: Option<TransferKind>,
    staged: BTreeSet<OpId>,
    pub(crate) incoming: Vec<Incoming>,
}

impl AdoptionProgress {
    /// Starts the transfers that fetch the data needed to enter the new epoch. Nothing is removed from the
    /// member's state yet.
    pub(crate) fn begin(core: &mut Core, now: Moment, adopt: Adopt, out: &mut Effects) -> AdoptionProgress {
        let target = adopt.applied.op;
        let mut adopting = AdoptionProgress {
            confirmed: BTreeSet::new(),
            lists_all_committed: true,
            has_committed_data: true,
            transfer_kind: None,
            staged: BTreeSet::new(),
            incoming: Vec::new(),
            adopt,
        };

        let is_prefix_committed = adopting.is_prefix_committed(core);
        // Unapplied local items need not be fetched again only if they are known to be committed.
        let local_end = if is_prefix_committed { core.log.prefix_end() } else { core.log.applied.op };
        if local_end < target {
            adopting.has_committed_data = false;
            // Fetch the committed ("final") data. The source also confirms which of these local items are committed.
            let doubtful = core.log.tail().iter().map(|item| item.op).filter(|op| *op <= target).collect();
            let want = Want::Final { since: local_end, upto: target, doubtful };
            let sources = adopting.adopt.sources.as_slice().to_vec();
            adopting.incoming.push(Incoming::begin(core, now, want, &sources, out));
        }

        adopting.fetch_basis_items(core, now, out);
        adopting
    }

    /// Returns whether all of this replica's log items up to the new epoch's starting applied index are known
    /// to be committed without asking another replica. That holds if this replica is in the highest epoch
    /// that was reported to the leader-elect, whose members hold only committed items at or below an applied
    /// index, and the starting index does not belong to the new epoch.
    fn is_prefix_committed(&self, core: &Core) -> bool {
        core.log.epoch == self.adopt.basis_epoch
            && self.adopt.applied.op.epoch() <= self.adopt.basis_epoch
            && core.replica_state == ReplicaState::Complete
    }

    /// Fetches the locally missing values of the items that the new epoch starts with. Items stored by the
    /// same replicas share one transfer, and all transfers run concurrently.
    fn fetch_basis_items(&mut self, core: &mut Core, now: Moment, out: &mut Effects) {
        let mut groups: Vec<(Vec<StoreId>, Vec<OpId>)> = Vec::new();
        for basis in self.adopt.basis.iter().filter(|basis| !core.log.has(basis.item.op)) {
            // Use the leader-elect (manager) as the last source, because it may still be fetching the items
            // itself.
            let mut holders: Vec<StoreId> =
                basis.holders.as_slice().iter().copied().filter(|store| *store != core.id).collect();
            if core.id != self.adopt.promise.manager && !holders.contains(&self.adopt.promise.manager) {
                holders.push(self.adopt.promise.manager);
            }

            match groups.iter_mut().find(|(stores, _)| *stores == holders) {
                Some((_, ops)) => ops.push(basis.item.op),
                None => groups.push((holders, vec![basis.item.op])),
            }
        }

        for (holders, ops) in groups {
            self.incoming.push(Incoming::begin(core, now, Want::Items(ops), &holders, out));
        }
    }

    /// Passes `piece` to its transfer. Returns false if the transfer does not belong to this adoption.
    pub(crate) fn piece(&mut self, core: &Core, now: Moment, piece: &Piece, out: &mut Effects) -> bool {
        let Some(incoming) = self.incoming.iter_mut().find(|incoming| incoming.id == piece.transfer) else {
            return false;
        };
        incoming.piece(core, now, piece, out);
        true
    }

    /// Records that piece `number` of one of this adoption's transfers is stored. After the last piece, notes what
    /// the transfer has brought: items that the new epoch starts with, or the committed data below them.
    pub(crate) fn ingested(
        &mut self,
        core: &mut Core,
        now: Moment,
        transfer: TransferId,
        number: u64,
        out: &mut Effects,
    ) {
        let Some(position) = self.incoming.iter().position(|incoming| incoming.id == transfer) else {
            return;
        };
        let is_last_piece = self.incoming[position].ingested(core, now, number, out);
        if !is_last_piece {
            return;
        }

        let done = self.incoming.swap_remove(position);
        match done.want {
            Want::Items(_) => self.staged.extend(done.items),
            Want::Final { upto, .. } => {
                self.has_committed_data = true;
                self.transfer_kind = Some(done.transfer_kind);
                if done.transfer_kind == TransferKind::Files {
                    // The transferred table files have replaced this replica's data and its history, so raise
                    // the GC watermarks now instead of when the replica enters the new epoch.
                    core.raise_watermarks_after_transfer(done.transfer_kind, upto);
                }

                // A delta or files carry keys instead of items, so an item that they do not confirm may still be
                // committed.
                self.lists_all_committed = done.transfer_kind == TransferKind::Items;
                self.confirmed.extend(done.confirmed);
                self.confirmed.extend(done.items);
            }
        }
    }

    pub(crate) fn cannot_serve(
        &mut self,
        core: &mut Core,
        now: Moment,
        transfer: TransferId,
        out: &mut Effects,
    ) {
        if let Some(incoming) = self.incoming.iter_mut().find(|incoming| incoming.id == transfer) {
            incoming.next_source(core, now, out);
        }
    }

    pub(crate) fn tick(&mut self, core: &mut Core, now: Moment, out: &mut Effects) {
        for incoming in &mut self.incoming {
            incoming.tick(core, now, out);
        }
    }

    /// Returns whether the request `newer` should replace this attempt to enter the epoch. That is the case
    /// if no source can serve this attempt any more, and `newer` offers a later state and comes from the
    /// leader, for which all of the epoch's initial items are committed.
    pub(crate) fn is_outrun_by(&self, newer: &Adopt) -> bool {
        let is_from_leader = newer.basis_epoch == newer.promise.epoch;
        is_from_leader
            && newer.applied.op > self.adopt.applied.op
            && self.incoming.iter().any(|incoming| incoming.exhausted)
    }

    pub(crate) fn is_ready(&self, core: &Core) -> bool {
        let is_stored = |op: OpId| core.log.has(op) || self.staged.contains(&op);
        self.has_committed_data && self.adopt.basis.iter().all(|basis| is_stored(basis.item.op))
    }

    /// Returns the op id above which committed data is being fetched, or `None` if no such transfer is
    /// running.
    pub(crate) fn since(&self) -> Option<OpId> {
        self.incoming.iter().filter_map(Incoming::since).min()
    }

    /// Drops the transfers in flight.
    pub(crate) fn abandon(&self, out: &mut Effects) {
        for incoming in &self.incoming {
            out.push(Effect::DropTransfer { transfer: incoming.id });
        }
    }

    /// Enters the new epoch with one atomic record, which retracts this replica's unapplied items that are not
    /// known to be in the epoch's log, and adds the items that it lacks.
    ///
    /// `held` lists the items whose clients are waiting for an outcome. Outcomes up to S, the applied index
    /// that the epoch starts from, are reported now. Those above S are reported once the epoch is known to
    /// have a leader, because an epoch that never gets one decides nothing.
    pub(crate) fn adopt(self, core: &mut Core, held: &mut Vec<(OpId, Outcome)>, out: &mut Effects) {
        let target = self.adopt.applied;
        let is_prefix_committed = self.is_prefix_committed(core);

        let basis: BTreeSet<OpId> = self.adopt.basis.iter().map(|basis| basis.item.op).collect();
        let is_in_new_log = |op: OpId| {
            if op > target.op {
                basis.contains(&op)
            } else {
                is_prefix_committed || self.confirmed.contains(&op) || op <= core.log.applied.op
            }
        };
        let tail: Vec<OpId> = core.log.tail().iter().map(|item| item.op).collect();
        // Every rule holds unless a test disables it, so this normally equals `is_in_new_log`.
        let keeps = |op: OpId| {
            let kept_as_final = op <= target.op && core.config.holds(Rule::KeepConfirmed);
            (kept_as_final || op > target.op) && is_in_new_log(op)
                || !core.config.holds(Rule::RetractAtAdoption)
        };
        let retract: Vec<OpId> = tail.iter().copied().filter(|op| !keeps(*op)).collect();

        // The applied index never goes back. Above it, the new log consists of the items that the epoch inherits (its
        // basis). The record must store (`put`) only those that this replica lacks.
        let local_applied = core.log.applied;
        let applied = if local_applied.op > target.op { local_applied } else { target };
        let above_applied: Vec<_> =
            self.adopt.basis.iter().filter(|basis| basis.item.op > applied.op).collect();
        let put = above_applied
            .iter()
            .filter(|basis| !core.log.has(basis.item.op))
            .map(|basis| basis.item.clone())
            .collect();
        let items = above_applied.iter().map(|basis| basis.item.clone()).collect();

        held.retain_mut(|(op, outcome)| {
            *outcome = self.outcome(core, *op, basis.contains(op));
            let decided = *op <= target.op;
            if decided {
                out.push(Effect::Settled { op: *op, outcome: *outcome });
            }
            !decided
        });

        // A rebuilding replica counts in majorities again only once it has reached the leader's newest item.
        let replica_state = match core.replica_state {
            ReplicaState::Rebuilding { .. } if applied.op < self.adopt.head => {
                ReplicaState::Rebuilding { until: self.adopt.head }
            }
            _ => ReplicaState::Complete,
        };

        let basis_end = self.adopt.basis_end.max(applied.op);
        let adoption =
            Adoption { promise: self.adopt.promise, retract, put, applied, basis_end, replica_state };
        self.enter(core, adoption, items, out);
    }

    /// Returns the outcome of an item that was pending when this replica was deposed, assuming that the new epoch
    /// gets a leader. The item is kept if the epoch starts with it (`in_basis`) or it is known to be committed, and
    /// cancelled if it is known to be absent from the epoch's log. That is so above the epoch's starting applied index,
    /// and below it if a transfer has listed all committed items without this one. Otherwise the outcome is unknown.
    fn outcome(&self, core: &Core, op: OpId, in_basis: bool) -> Outcome {
        let target = self.adopt.applied.op;
        let is_kept_in_prefix = self.is_prefix_committed(core) && core.log.has_in_tail(op);
        if in_basis || (op <= target && (is_kept_in_prefix || self.confirmed.contains(&op))) {
            Outcome::Kept
        } else if op > target
            || (self.lists_all_committed && !self.is_prefix_committed(core))
            || !core.config.holds(Rule::UnknownIsNoRefusal)
        {
            Outcome::Cancelled
        } else {
            Outcome::Unknown
        }
    }

    /// Submits the record that enters the new epoch, and switches the in-memory state to that epoch without waiting
    /// for the disk. `items` are the items above the applied index that the epoch starts with.
    fn enter(&self, core: &mut Core, adoption: Adoption, items: Vec<Item>, out: &mut Effects) {
        let Adoption { promise, applied, basis_end, replica_state, .. } = adoption;
        let pending = Pending::Adoption(applied.op);
        core.adopted_record =
            core.persist(Record::Adopt(Box::new(adoption)), Durability::Synced, pending, out);

        core.promise = promise;
        core.replica_state = replica_state;
        core.log = Log::adopted(applied, promise.epoch, basis_end, items);
        core.announced = applied.op;
        core.stored_applied = applied.op;

        if let Some(transfer_kind) = self.transfer_kind {
            core.raise_watermarks_after_transfer(transfer_kind, self.adopt.applied.op);
        }
        out.push(Effect::Visible { applied });
    }
}

/// Returns the message with which a replica reports to the leader, or leader-elect, that it has entered the
/// epoch.
pub(crate) fn adopted_message(core: &Core) -> Message {
    Message::Adopted {
        epoch: core.log.epoch,
        applied: core.log.applied.op,
        replica_state: core.replica_state,
    }
}

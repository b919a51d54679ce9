//! The manager (leader-elect) role: collecting promises and log tails, fixing the epoch's initial log (the
//! basis), and having a majority adopt it.

use std::collections::{BTreeMap, BTreeSet};

use crate::basis::Basis;
use crate::core::Core;
use crate::effect::{Ask, Effects};
use crate::membership::Membership;
use crate::message::{Adopt, Gather, Message, Promised};
use crate::mutations::Rule;
use crate::short_list::ShortList;
use crate::types::{Moment, OpId, Promise, ReplicaState, StoreId};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Manager {
    pub(crate) promise: Promise,
    pub(crate) membership: Membership,
    answers: BTreeMap<StoreId, Promised>,
    /// The new epoch's initial log, which is fixed before any member, including this one, is asked to adopt
    /// it.
    pub(crate) basis: Option<Basis>,
    /// The replicas that have adopted the epoch and count in majorities.
    pub(crate) adopted: BTreeSet<StoreId>,
    started: Moment,
    resent: Moment,
}

impl Manager {
    /// Starts collecting the members' promises and log tails. This replica's own reply is added when its
    /// promise is durable.
    pub(crate) fn begin(core: &Core, now: Moment, membership: Membership, out: &mut Effects) -> Manager {
        let manager = Manager {
            promise: core.promise,
            membership,
            answers: BTreeMap::new(),
            basis: None,
            adopted: BTreeSet::new(),
            started: now,
            resent: now,
        };
        manager.send_gathers(core, out);
        manager
    }

    fn send_gathers(&self, core: &Core, out: &mut Effects) {
        for store in self.membership.old.as_slice() {
            if *store != core.id && !self.answers.contains_key(store) {
                let gather = Gather { promise: self.promise, membership: self.membership.clone() };
                out.send(*store, Message::Gather(Box::new(gather)));
            }
        }
    }

    /// Records a member's promise and log tail. Returns true if this fixed the epoch's initial log (the
    /// basis) or, with `Rule::FrozenBasis` disabled, recomputed it.
    pub(crate) fn promised(&mut self, core: &Core, now: Moment, from: StoreId, answer: Promised) -> bool {
        let counts = answer.replica_state == ReplicaState::Complete
            || !core.config.holds(Rule::RebuildingDoesNotCount);
        let is_late = self.basis.is_some() && core.config.holds(Rule::FrozenBasis);
        if answer.promise != self.promise || !self.membership.old.contains(from) || !counts || is_late {
            return false;
        }

        self.answers.insert(from, answer);
        self.try_fix_basis(core, now)
    }

    /// Fixes the epoch's initial log (the basis) once all members have replied, or a majority has and the
    /// grace period is over. Returns true if this call fixed it.
    pub(crate) fn try_fix_basis(&mut self, core: &Core, now: Moment) -> bool {
        if self.basis.is_some() && core.config.holds(Rule::FrozenBasis) {
            return false;
        }

        let all_replied = self.answers.len() == self.membership.old.as_slice().len();
        let grace_over = now.micros_since(self.started) >= core.config.gather_grace_micros;
        if !self.membership.old.is_majority(self.answers.keys().copied()) || !(all_replied || grace_over) {
            return false;
        }

        self.basis = Some(Basis::of(&self.answers, &core.config));
        true
    }

    /// Returns the message that asks a member to adopt the epoch, or `None` if the epoch's initial log is not
    /// fixed yet.
    pub(crate) fn adopt_message(&self) -> Option<Adopt> {
        let basis = self.basis.as_ref()?;
        Some(Adopt {
            promise: self.promise,
            basis_epoch: basis.epoch,
            applied: basis.applied,
            basis: basis.items.clone(),
            basis_end: basis.end(),
            sources: ShortList::of(&basis.sources),
            head: basis.end().max(OpId::ZERO),
        })
    }

    pub(crate) fn send_adopts(&self, core: &Core, out: &mut Effects) {
        let Some(adopt) = self.adopt_message() else { return };
        for store in self.membership.new.as_slice() {
            if *store != core.id && !self.adopted.contains(store) {
                out.send(*store, Message::Adopt(Box::new(adopt.clone())));
            }
        }
    }

    /// Records that a replica has adopted the epoch. Returns true if a majority of the new members, including
    /// this one, has adopted it.
    pub(crate) fn adopted(&mut self, core: &Core, from: StoreId, replica_state: ReplicaState) -> bool {
        if self.membership.new.contains(from)
            && (replica_state == ReplicaState::Complete || !core.config.holds(Rule::RebuildingDoesNotCount))
        {
            self.adopted.insert(from);
        }
        self.may_lead(core)
    }

    pub(crate) fn may_lead(&self, core: &Core) -> bool {
        let majority = self.membership.new.is_majority(self.adopted.iter().copied())
            || !core.config.holds(Rule::Majority);
        majority && self.adopted.contains(&core.id)
    }

    /// Fixes the epoch's initial log (the basis) if enough members have replied, or else resends unanswered requests.
    /// If taking office lasts too long, asks the control plane for a new nomination. Returns true if this call fixed
    /// the basis.
    pub(crate) fn tick(&mut self, core: &mut Core, now: Moment, out: &mut Effects) -> bool {
        if now.micros_since(self.started) >= core.config.manage_micros {
            core.ask(now, Ask::NotLeading, self.promise.epoch, out);
        }

        let has_fixed_basis = self.try_fix_basis(core, now);
        if !has_fixed_basis && now.micros_since(self.resent) >= core.config.resend_micros {
            self.resent = now;
            if self.basis.is_none() {
                self.send_gathers(core, out);
            } else {
                self.send_adopts(core, out);
            }
        }

        has_fixed_basis
    }
}

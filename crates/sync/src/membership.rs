//! Member lists, majorities, and the control plane's record of the epochs and member lists that it has issued
//! when nominating leaders.

use std::sync::Arc;

use crate::error::{Error, Result};
use crate::types::{Epoch, StoreId};

/// The maximum number of members in a group, including learners. Each takes one bit of an acknowledgement
/// mask.
pub const MEMBERS_MAX: usize = 32;

/// A sorted list of members without duplicates.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(from = "Vec<StoreId>", into = "Vec<StoreId>"))]
pub struct Members(Arc<[StoreId]>);

impl Members {
    /// Creates a list from `members`, which may be unsorted and contain duplicates.
    #[must_use]
    pub fn of(members: &[StoreId]) -> Members {
        let mut list = members.to_vec();
        list.sort_unstable();
        list.dedup();
        Members(list.into())
    }

    /// Returns the members in sorted order.
    #[must_use]
    pub fn as_slice(&self) -> &[StoreId] {
        &self.0
    }

    /// Returns whether the list contains `store`.
    #[must_use]
    pub fn contains(&self, store: StoreId) -> bool {
        self.0.binary_search(&store).is_ok()
    }

    /// Returns the number of members that form a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.0.len() / 2 + 1
    }

    /// Returns whether `stores` includes a majority of the list.
    #[must_use]
    pub fn is_majority(&self, stores: impl IntoIterator<Item = StoreId>) -> bool {
        let mut mask = 0_u64;
        for store in stores {
            if let Ok(position) = self.0.binary_search(&store) {
                mask |= 1 << position;
            }
        }
        mask.count_ones() as usize >= self.majority()
    }

    /// Returns the number of members that are in exactly one of the two lists.
    #[must_use]
    pub fn difference(&self, other: &Members) -> usize {
        let only = |a: &Members, b: &Members| a.0.iter().filter(|store| !b.contains(**store)).count();
        only(self, other) + only(other, self)
    }
}

impl From<Vec<StoreId>> for Members {
    fn from(list: Vec<StoreId>) -> Members {
        Members::of(&list)
    }
}

impl From<Members> for Vec<StoreId> {
    fn from(members: Members) -> Vec<StoreId> {
        members.0.to_vec()
    }
}

/// The member lists of one epoch. The leader-elect collects the log tails of a majority of `old`, and leads
/// with a majority of `new`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Membership {
    /// The members whose log tails determine the new epoch's initial log.
    pub old: Members,
    /// The members whose acknowledgements count in the new epoch. They differ from the previous members
    /// (`old`) by at most one.
    pub new: Members,
}

impl Membership {
    /// Returns the lists for an epoch that does not change the members.
    #[must_use]
    pub fn steady(members: &[StoreId]) -> Membership {
        let members = Members::of(members);
        Membership { old: members.clone(), new: members }
    }

    /// Returns the sorted union of the epoch's old and new member lists.
    #[must_use]
    pub fn everyone(&self) -> Vec<StoreId> {
        Members::of(&[self.old.as_slice(), self.new.as_slice()].concat()).as_slice().to_vec()
    }
}

/// The control plane's state for one shard. Only the shard's **last** nomination can make its member list the
/// current one. This rule prevents two membership changes in quick succession from producing majorities that
/// do not overlap.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Register {
    current: Members,
    last: Option<(Epoch, Members)>,
    epoch: Epoch,
}

impl Register {
    /// Creates the register of a new shard with its initial members and no epoch.
    #[must_use]
    pub fn new(members: Members) -> Register {
        Register { current: members, last: None, epoch: Epoch::ZERO }
    }

    /// Returns the current members, whose log tails determine the next epoch's initial log.
    #[must_use]
    pub fn current(&self) -> &Members {
        &self.current
    }

    /// Returns the last epoch issued.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Issues a new epoch, higher than both the last one and `above`, and returns it with its member lists.
    ///
    /// # Errors
    /// Returns [`Error::Membership`] if `new` is empty, is too long, or differs from the current list by more
    /// than one member, and [`Error::Exhausted`] if no epoch is left.
    pub fn nominate(&mut self, above: Epoch, new: Members) -> Result<(Epoch, Membership)> {
        if new.as_slice().is_empty() || new.as_slice().len() > MEMBERS_MAX {
            return Err(Error::Membership(format!(
                "a group has 1 to {MEMBERS_MAX} members, not {}",
                new.as_slice().len()
            )));
        }

        let difference = self.current.difference(&new);
        if difference > 1 {
            return Err(Error::Membership(format!(
                "the member lists differ by {difference} members: change one member at a time"
            )));
        }

        let number = self.epoch.max(above).get() + 1;
        let epoch = Epoch::new(number)
            .ok_or_else(|| Error::Exhausted(format!("epoch {number} exceeds the maximum")))?;

        self.epoch = epoch;
        self.last = Some((epoch, new.clone()));
        Ok((epoch, Membership { old: self.current.clone(), new }))
    }

    /// Records that the replica nominated for `epoch` has become leader, which makes its member list the
    /// current one. Returns false and changes nothing unless `epoch` is the last nomination.
    pub fn led(&mut self, epoch: Epoch) -> bool {
        match &self.last {
            Some((last, new)) if *last == epoch => {
                self.current = new.clone();
                true
            }
            _ => false,
        }
    }
}

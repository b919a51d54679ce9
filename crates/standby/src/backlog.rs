//! Decides how far a standby can advance with the pages that have arrived.

use crate::apply::bytes_of;
use crate::members::Members;
use crate::messages::{Cut, MemberChange, PAGE_BYTES};
use kvorum_history::Stamp;

/// A barrier of the source, and what the standby must do to reach it.
struct Goal {
    barrier: Stamp,
    /// The stamp up to which the changes must be applied.
    stamp: Stamp,
    /// The origins of the members that the source had dropped by then.
    dropped: Vec<u64>,
}

/// What a page allows the standby to do in one transaction.
pub(crate) struct Advance {
    pub(crate) changes: Vec<MemberChange>,
    /// The stamp up to which `changes` are complete.
    pub(crate) end: Stamp,
    pub(crate) barrier: Option<Stamp>,
    /// The indexes of the members that end.
    pub(crate) retired: Vec<u16>,
}

#[derive(Default)]
pub(crate) struct Backlog {
    /// The changes that have arrived and cannot be applied yet.
    pub(crate) changes: Vec<MemberChange>,
    /// The oldest goal that has not been reached. While the standby is behind or namespaces keep being created, no page
    /// reaches its own.
    goal: Option<Goal>,
}

impl Backlog {
    /// Adds the changes of a page to the backlog, and takes out those that can now be applied, with the barrier that they
    /// reach and the members that end. Removes from `cut.joined` each new member whose name still belongs to a member
    /// that does not end yet.
    ///
    /// `cut` is the page, and members are the replicated namespaces. A barrier is a stamp of the source: a standby that
    /// reaches it has every write that was acknowledged before it.
    pub(crate) fn add(&mut self, cut: &mut Cut, members: &Members) -> Advance {
        self.changes.append(&mut cut.changes);
        // A member that was idle can get a change below the stamps of the others.
        self.changes.sort_by_key(|entry| entry.change.stamp);

        let end = self.end_of_advance(cut);
        let later = self.changes.split_off(self.count_until(end));
        let changes = std::mem::replace(&mut self.changes, later);

        let goal = self.reached_goal(cut, members, end);
        let mut retired = Vec::new();
        for (index, member) in (0..).zip(&members.list) {
            // The time of a drop is unknown, so a member stays until the standby has certainly passed it.
            let is_dropped =
                goal.as_ref().is_some_and(|goal| goal.dropped.contains(&member.record.source.origin));
            // A new member with the same name replaces this one, once the standby has reached the new one's start.
            let namesake = cut.joined.iter().position(|newcomer| newcomer.name == member.record.name);
            if is_dropped || namesake.is_some_and(|at| cut.joined[at].limit() <= end) {
                retired.push(index);
            } else if let Some(at) = namesake {
                cut.joined.remove(at);
            }
        }
        Advance { changes, end, barrier: goal.map(|goal| goal.barrier), retired }
    }

    fn count_until(&self, end: Stamp) -> usize {
        self.changes.partition_point(|entry| entry.change.stamp <= end)
    }

    /// Returns the stamp up to which the backlog can be applied after `cut`. The stamps within a millisecond are not in
    /// the order of time, so an incomplete last millisecond is held back, unless its changes fill a page.
    fn end_of_advance(&self, cut: &Cut) -> Stamp {
        let end = cut.end.completed();
        // The end of the last millisecond that `end` covers completely.
        let whole_ms = Stamp::first_of(end.next().time_ms()).previous();
        // A cut that reaches the source's present has all changes that exist so far.
        let is_cut_short = end < cut.present;
        if is_cut_short && bytes_of(&self.changes[self.count_until(whole_ms)..]) < PAGE_BYTES as usize {
            whole_ms
        } else {
            end
        }
    }

    /// Returns the newest goal (a barrier of the source) that is reached by applying the changes up to `end`: that of
    /// `cut`, or else the remembered one. Remembers an unreached goal of `cut` unless an older one is still pending.
    fn reached_goal(&mut self, cut: &Cut, members: &Members, end: Stamp) -> Option<Goal> {
        let (barrier, stamp) = cut.barrier?;
        let dropped = cut.dropped.iter().filter_map(|index| members.list.get(usize::from(*index)));
        let offered =
            Goal { barrier, stamp, dropped: dropped.map(|member| member.record.source.origin).collect() };
        if offered.stamp <= end {
            self.goal = None;
            return Some(offered);
        }

        // A standby that lags may never reach the goal of the newest cut, so it keeps an older one to aim for.
        let reached = self.goal.take_if(|goal| goal.stamp <= end);
        self.goal.get_or_insert(offered);
        reached
    }
}

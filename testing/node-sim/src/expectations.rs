//! Tracks which nodes the faults impair, and from that what clients may expect.

use crate::node::Node;
use kvorum_sim_machines::World;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A node logs the repetitions of an event up to ten seconds later.
const LOG_DELAY_MAX: Duration = Duration::from_secs(12);

/// A period in which a node need not serve clients or take part in replication.
struct Period {
    node: usize,
    start: Duration,
    end: Option<Duration>,
}

pub(crate) struct Expectations {
    world: World,
    periods: RefCell<Vec<Period>>,
    /// The time since which the cluster has been healthy and free of faults. Joins and removals do not reset it.
    calm_since: Cell<Option<Duration>>,
    /// The time since which the cluster has been whole, except that one node may have been killed.
    decisive_since: Cell<Option<Duration>>,
    /// The last time at which the cluster was found whole.
    whole_at: Cell<Duration>,
    /// The last time at which a clock was wrong.
    pub(crate) wrong_clock_until: Cell<Duration>,
    /// The last time at which the clocks differed within the allowed bound.
    pub(crate) skewed_clocks_until: Cell<Duration>,
    /// The last time at which a node may have refused writes for lack of space.
    pub(crate) full_disk_until: Cell<Duration>,
    /// The last time at which database 0 may have been above its `max-size`.
    pub(crate) full_database_until: Cell<Duration>,
    /// The last time at which a change of shards may have made database 0 forget its request ids.
    pub(crate) resharding_until: Cell<Duration>,
    /// The events that a node, or any node, may log as errors, each with the time until which that is allowed.
    allowed_errors: RefCell<BTreeMap<(Option<usize>, &'static str), Duration>>,
}

/// Counts nodes as impaired until it is dropped.
#[must_use]
pub(crate) struct Impairment<'e> {
    expectations: &'e Expectations,
    periods: std::ops::Range<usize>,
}

impl Drop for Impairment<'_> {
    fn drop(&mut self) {
        let now = self.expectations.world.now();
        self.expectations.periods.borrow_mut()[self.periods.clone()]
            .iter_mut()
            .for_each(|period| period.end = Some(now));
    }
}

impl Expectations {
    pub(crate) fn new(world: &World) -> Expectations {
        Expectations {
            world: world.clone(),
            periods: RefCell::default(),
            calm_since: Cell::default(),
            decisive_since: Cell::default(),
            whole_at: Cell::default(),
            wrong_clock_until: Cell::default(),
            skewed_clocks_until: Cell::default(),
            full_disk_until: Cell::default(),
            full_database_until: Cell::default(),
            resharding_until: Cell::default(),
            allowed_errors: RefCell::default(),
        }
    }

    pub(crate) fn impair(&self, nodes: &[&Node]) -> Impairment<'_> {
        self.calm_since.set(None);
        self.impair_by_request(nodes)
    }

    /// Like [`Expectations::impair`], for nodes that join or leave. Requests to the other nodes must still succeed.
    pub(crate) fn impair_by_request(&self, nodes: &[&Node]) -> Impairment<'_> {
        self.decisive_since.set(None);
        let mut periods = self.periods.borrow_mut();
        let first = periods.len();
        periods.extend(nodes.iter().map(|node| Period {
            node: node.number,
            start: self.world.now(),
            end: None,
        }));
        Impairment { expectations: self, periods: first..periods.len() }
    }

    /// Like [`Expectations::impair`]. If only one node of a whole cluster is killed, outcomes must stay known.
    pub(crate) fn impair_by_kill(&self, nodes: &[&Node]) -> Impairment<'_> {
        let since = self.calm_since.get().and(self.decisive_since.get()).filter(|_| nodes.len() == 1);
        let impairment = self.impair(nodes);
        self.decisive_since.set(since);
        impairment
    }

    /// Allows a node, or with `None` every node, to log these events as errors.
    pub(crate) fn allow_errors(&self, node: Option<&Node>, events: &[&'static str]) {
        let node = node.map(|node| node.number);
        self.allowed_errors.borrow_mut().extend(events.iter().map(|&event| ((node, event), Duration::MAX)));
    }

    /// Records that the cluster has recovered from all faults so far.
    pub(crate) fn end_allowed_errors(&self) {
        let end = self.world.now() + LOG_DELAY_MAX;
        self.allowed_errors.borrow_mut().values_mut().for_each(|until| *until = end.min(*until));
    }

    pub(crate) fn allows_error(&self, node: Option<&Node>, event: &str) -> bool {
        // One full disk and one other impaired node leave a group without a majority that accepts writes, which every
        // node reports.
        let recently = self.world.now().saturating_sub(LOG_DELAY_MAX);
        let was_full = self.full_disk_until.get() > recently;
        if event == "group_full" && was_full && self.impaired_since(recently).len() >= 2 {
            return true;
        }

        let allowed = self.allowed_errors.borrow();
        [None, node.map(|node| node.number)]
            .iter()
            .any(|&node| allowed.get(&(node, event)).is_some_and(|until| self.world.now() <= *until))
    }

    /// Returns whether a client may get the error of a damaged file. A damaged leader returns it while no successor can
    /// be nominated, which takes a second fault.
    pub(crate) fn may_reveal_damage(&self, start: Duration) -> bool {
        let is_allowed =
            |((_, event), until): (&(_, &str), &Duration)| *event == "file_damaged" && start <= *until;
        let has_damage = self.allowed_errors.borrow().iter().any(is_allowed);
        has_damage && self.impaired_since(start.saturating_sub(LOG_DELAY_MAX)).len() >= 2
    }

    /// Records that the cluster has been seen whole from `time` until now.
    pub(crate) fn note_whole(&self, time: Duration) {
        let now = self.world.now();
        self.whole_at.set(now);
        if self.impaired_since(time).is_empty() {
            if self.calm_since.get().is_none() || self.decisive_since.get().is_none() {
                self.decisive_since.set(Some(now));
            }
            self.calm_since.update(|since| since.or(Some(now)));
        }
    }

    /// Returns whether the cluster has been found whole at this very moment.
    pub(crate) fn is_whole_now(&self) -> bool {
        self.whole_at.get() == self.world.now()
    }

    /// Returns whether the cluster has been whole since `start`.
    pub(crate) fn is_calm_since(&self, start: Duration) -> bool {
        self.calm_since.get().is_some_and(|since| since <= start) && self.impaired_since(start).is_empty()
    }

    /// Returns whether a request to this node that began at `start` must have succeeded.
    pub(crate) fn is_calm_at(&self, node: &Node, start: Duration) -> bool {
        self.calm_since.get().is_some_and(|since| since <= start)
            && !self.impaired_since(start).contains(&node.number)
    }

    /// Returns whether the outcome of a request that began at `start` must be known.
    pub(crate) fn is_decisive_since(&self, start: Duration) -> bool {
        self.decisive_since.get().is_some_and(|since| since <= start)
    }

    /// Returns the numbers of the nodes that were impaired at any time from `start` to `end`.
    pub(crate) fn impaired_between(&self, start: Duration, end: Duration) -> BTreeSet<usize> {
        let periods = self.periods.borrow();
        let overlapping = periods
            .iter()
            .filter(|period| period.start <= end && period.end.is_none_or(|last| start <= last));
        overlapping.map(|period| period.node).collect()
    }

    pub(crate) fn impaired_since(&self, start: Duration) -> BTreeSet<usize> {
        self.impaired_between(start, self.world.now())
    }

    pub(crate) fn is_impaired(&self, node: &Node) -> bool {
        self.impaired_since(self.world.now()).contains(&node.number)
    }
}

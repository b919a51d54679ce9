//! Decides when a node may stop, and lets one node at a time hold the permission for that.
//!
//! The heartbeats show a stopped node only after a moment, so two nodes that merely ask could both be told that they are
//! not needed. The permission bridges that time. It is granted through the log, and the Raft leader ends it.

use crate::change::{Applied, Change};
use crate::detector::View;
use crate::map::Map;
use crate::stop_permit::StopPermit;
use crate::{Control, ControlError, safety};
use kvorum_catalog::tasks::Boxed;
use kvorum_sync::StoreId;
use std::sync::atomic::Ordering::Relaxed;

/// The time within which the holder of the permission must begin to stop.
pub const STOP_LEASE_SECONDS: u64 = 30;

/// The permission lasts longer than is promised, to allow for a late reply and for the detection of the stop.
const ENDS_AFTER_MICROS: u64 = (STOP_LEASE_SECONDS + 10) * 1_000_000;

/// How long a node counts as terminating after a request that says so. Such requests are repeated within seconds.
const TERMINATING_MICROS: u64 = 10_000_000;

/// How long a node must have been silent before terminating nodes stop without it.
const GONE_AFTER_MICROS: u64 = 10_000_000;

/// The Raft leader's measurement of the age of the permission. A new leader starts from zero, so no clocks are compared.
#[derive(Debug, Default)]
pub(crate) struct PermitTimer {
    serial: u64,
    since: u64,
}

impl PermitTimer {
    /// Returns the change that ends a node's permission to stop, if the node has restarted and caught up, has been
    /// removed, or has let the permission expire.
    pub(crate) fn check(&mut self, map: &Map, view: &View) -> Option<Change> {
        let StopPermit { serial, holder, boot } = map.stop_permit;
        let holder = holder?;
        // The age of a grant is measured from the time at which this node first sees it.
        if self.serial != serial {
            *self = PermitTimer { serial, since: view.now };
        }

        // The permission was granted to one run of the holder's process, so another boot id means a restart.
        let current_boot =
            if view.boots.contains_key(&holder) { registered_boot(map, view, holder) } else { None };
        let has_restarted = boot.zip(current_boot).is_some_and(|(former, current)| former != current);
        let is_back = has_restarted && safety::has_caught_up(map, view, holder);
        let has_expired = view.now.saturating_sub(self.since) >= ENDS_AFTER_MICROS;
        (is_back || has_expired || map.has_left(holder)).then_some(Change::EndStopPermit { serial })
    }
}

/// Returns the boot id that a node has last registered in the map, or `None` if its heartbeats carry a different one.
/// Boot ids have no order, so only the map shows which of two is the later one.
fn registered_boot(map: &Map, view: &View, store: StoreId) -> Option<u64> {
    let registered = map.nodes.get(&store)?.info.life.number;
    view.boots.get(&store).is_none_or(|heard| *heard == registered).then_some(registered)
}

/// Returns whether every other node is about to stop too, or has been gone for a while. None of them is then going to
/// come back so that the next one can stop.
fn are_all_others_stopping(map: &Map, view: &View, me: StoreId) -> bool {
    let mut others = map.addresses().into_iter().map(|(store, _)| store).filter(|store| *store != me);
    others.all(|store| {
        view.terminating.contains(&store)
            || view.is_stopping(store)
            || view.silent_micros(store) >= GONE_AFTER_MICROS
    })
}

/// The outcome of a request for the permission to stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopDecision {
    /// The node has the permission for [`STOP_LEASE_SECONDS`].
    Granted,
    /// The node may not stop, for these reasons.
    Refused(Vec<String>),
}

impl Control {
    /// Requests the permission to stop for a node, which only one node has at a time. It is refused unless the cluster
    /// can do without the node.
    ///
    /// # Errors
    /// [`ControlError::Unknown`] if the control plane does not reply in time. A permission that is granted all the same
    /// can be renewed, and expires.
    pub fn request_stop(&self, store: StoreId) -> Boxed<'_, Result<StopDecision, ControlError>> {
        Box::pin(async move {
            // If this finds no obstacle, it has also brought this node's map up to date.
            let obstacles = self.obstacles_to_stopping(store).await;
            if !obstacles.is_empty() {
                return Ok(StopDecision::Refused(obstacles));
            }

            // The grant is conditional on this map's serial number, so the check must use heartbeats that are no older.
            let map = self.map();
            let view = self.view();
            let obstacles = safety::obstacles_to_stopping(&map, &view, store);
            if !obstacles.is_empty() {
                return Ok(StopDecision::Refused(obstacles));
            }

            let boot = registered_boot(&map, &view, store);
            match self.change(Change::PermitStop { store, boot, after: map.stop_permit.serial }).await? {
                Applied::Outdated => {
                    Ok(StopDecision::Refused(vec!["another request has just been granted".to_owned()]))
                }
                _ => Ok(StopDecision::Granted),
            }
        })
    }

    /// Ends the permission of a node that is not going to stop. Does nothing if the node does not have it.
    ///
    /// # Errors
    /// [`ControlError::Unknown`] if the control plane does not reply in time.
    pub fn cancel_stop(&self, store: StoreId) -> Boxed<'_, Result<(), ControlError>> {
        Box::pin(async move {
            let permit = self.current_map().await?.stop_permit;
            if permit.holder == Some(store) {
                self.change(Change::EndStopPermit { serial: permit.serial }).await?;
            }
            Ok(())
        })
    }

    /// Returns whether this node has had no contact with its cluster since it started, so that nothing can depend on it.
    pub fn has_never_reached_cluster(&self) -> bool {
        let map = self.map();
        let mut others = map
            .addresses()
            .into_iter()
            .map(|(store, _)| store)
            .filter(|store| *store != self.0.me)
            .peekable();
        let is_sole_node = others.peek().is_none();

        let now = self.0.now();
        let detector = self.0.detector.lock();
        let view = detector.view(now);
        // `silent_micros` is `None` if no heartbeat of the node has arrived, and `is_dead` means that one is overdue.
        let is_unheard = |store| view.is_dead(store) && detector.liveness(store, now).silent_micros.is_none();
        !map.is_founded() || !is_sole_node && others.all(is_unheard)
    }

    /// Tells the other nodes that this one only waits for the permission before it is stopped from outside. Returns
    /// whether the same holds for all that are running.
    pub fn announce_termination(&self) -> bool {
        self.0.terminating_until.store(self.0.now() + TERMINATING_MICROS, Relaxed);
        are_all_others_stopping(&self.map(), &self.view(), self.0.me)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::{NodeInfo, NodeRow, NodeState};

    const A: StoreId = StoreId(1);
    const B: StoreId = StoreId(2);
    const C: StoreId = StoreId(3);

    fn three_nodes() -> (Map, View) {
        let mut map = Map { version: 1, voters: [A, B, C].into(), ..Map::default() };
        let mut view = View::default();
        for store in [A, B, C] {
            map.nodes.insert(store, NodeRow { info: NodeInfo::default(), slot: 0, state: NodeState::Up });
            view.alive.insert(store, 0);
            restart(&mut map, &mut view, store, 7);
        }
        (map, view)
    }

    fn restart(map: &mut Map, view: &mut View, store: StoreId, boot: u64) {
        map.nodes.get_mut(&store).unwrap().info.life.number = boot;
        view.boots.insert(store, boot);
    }

    #[test]
    fn a_request_that_was_checked_before_another_grant_is_outdated() {
        let mut permit = StopPermit::default();
        assert!(permit.grant(A, None, 0));
        assert!(!permit.grant(B, None, 0));
        assert!(!permit.grant(B, None, 1));

        assert!(permit.grant(A, None, 1), "the holder renews it");
        assert!(!permit.end(1), "the end of the former grant");
        assert!(permit.end(2));

        assert!(!permit.grant(B, None, 0));
        assert!(permit.grant(B, None, 2));
    }

    #[test]
    fn the_permission_ends_when_its_holder_is_back_or_has_let_it_expire() {
        let (mut map, mut view) = three_nodes();
        map.stop_permit.grant(A, Some(7), 0);
        assert!(safety::obstacles_to_stopping(&map, &view, A).is_empty());
        assert!(!safety::obstacles_to_stopping(&map, &view, B).is_empty());

        let mut timer = PermitTimer::default();
        assert_eq!(timer.check(&map, &view), None);
        view.now = ENDS_AFTER_MICROS - 1;
        assert_eq!(timer.check(&map, &view), None);
        view.now += 1;
        assert_eq!(timer.check(&map, &view), Some(Change::EndStopPermit { serial: 1 }));

        let mut of_new_leader = PermitTimer::default();
        assert_eq!(of_new_leader.check(&map, &view), None);
        restart(&mut map, &mut view, A, 8);
        assert_eq!(PermitTimer::default().check(&map, &view), Some(Change::EndStopPermit { serial: 1 }));
    }

    #[test]
    fn a_leader_that_hears_only_an_earlier_run_of_the_holder_keeps_the_permission() {
        let (mut map, mut view) = three_nodes();
        map.stop_permit.grant(A, Some(7), 0);
        view.boots.insert(A, 6);
        assert_eq!(PermitTimer::default().check(&map, &view), None);
    }

    #[test]
    fn terminating_nodes_stop_together_only_if_no_other_may_be_serving() {
        let (map, mut view) = three_nodes();
        view.terminating.insert(B);
        assert!(!are_all_others_stopping(&map, &view, A));

        view.alive.remove(&C);
        view.dead.insert(C, 0);
        view.now = GONE_AFTER_MICROS - 1;
        assert!(!are_all_others_stopping(&map, &view, A));
        view.now += 1;
        assert!(are_all_others_stopping(&map, &view, A));
    }
}

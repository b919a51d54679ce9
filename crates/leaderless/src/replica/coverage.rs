//! Tracks what an incomplete replica is missing, and for which requests it may count nevertheless.
//!
//! A new owner of a slot replaces a previous one, and must not count towards `ack` before it has the entries.
//! Otherwise a read through it might miss a write that the previous owners acknowledged, and a write that it
//! acknowledges might be missed by a read from the previous owners.
//!
//! A request with `ack` of `from` tolerates `from - ack` replicas that miss an entry. The new owner therefore
//! counts for reads once it has been rebuilt from all but `from - ack` of the slot's possible owners, and for
//! writes once all but `from - ack` of them have left the previous placement.

use super::super::Placement;
use super::super::mutations::{Mutation, has_test_mutation};
use super::super::roster::Roster;
use kvorum_sync::StoreId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::*};

/// The number of rosters that an incomplete replica remembers. After more changes it assumes that all slots are new.
const ROSTERS_MAX: usize = 64;

/// Whether a replica lacks entries or may have missed deletions, as determined when it is opened or the set
/// of nodes changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StartState {
    /// The replica lacks entries that other nodes have.
    pub(crate) is_incomplete: bool,
    /// Whether the replica was out of contact for so long that it may have entries whose tombstones other
    /// nodes have purged.
    pub(crate) is_stale: bool,
}

/// The parameters of a request that decide whether an incomplete replica's response counts towards its
/// quorum.
#[derive(Debug, Clone, Copy)]
pub(super) struct CountedRequest {
    pub(super) slot: u16,
    pub(super) ack: u8,
    pub(super) from: u8,
    pub(super) is_read: bool,
}

#[derive(Default)]
struct CoverageState {
    /// Nodes from which this replica still has to receive data for its rebuild.
    not_streamed: BTreeSet<StoreId>,
    /// Nodes that may still be serving requests according to the previous set of nodes.
    unaware: BTreeSet<StoreId>,
    /// Nodes whose data was received while their own replicas were incomplete.
    partial: BTreeSet<StoreId>,
    /// Nodes that have all the entries that they own under the current set of nodes, so that no previous
    /// owner serves requests in their place.
    complete: BTreeSet<StoreId>,
    /// The nodes that the cluster had when the replica was last complete, and after each change since then.
    rosters: Vec<Roster>,
    /// The number of nodes that left without handing off their copies, possibly of slots that this node now
    /// owns.
    removed: usize,
    is_stale: bool,
}

/// The nodes from which an incomplete replica is rebuilt.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sources {
    /// All other nodes that have not left.
    pub(crate) others: Vec<StoreId>,
    /// The number of nodes that have left and whose slots this node may own now.
    pub(crate) removed: usize,
}

/// The rebuild progress of a replica that lacks entries, which determines the quorums that it may count
/// towards.
#[derive(Default)]
pub(super) struct Coverage {
    /// Whether the replica lacks entries. This is read without the lock, so that requests to a complete
    /// replica need not take it.
    is_incomplete: AtomicBool,
    is_stale: AtomicBool,
    state: Mutex<CoverageState>,
}

impl Coverage {
    /// Starts tracking a rebuild if `start_state` is incomplete, and otherwise changes nothing. `before`
    /// holds the nodes that the cluster had when the replica was last complete.
    pub(super) fn begin(&self, start_state: StartState, sources: &Sources, before: Roster) {
        if start_state.is_incomplete {
            let mut state = self.state.lock();
            // A rebuild that is already running keeps the rosters (sets of nodes) that it has gone through.
            if state.not_streamed.is_empty() {
                state.rosters = vec![before];
            }

            // In either case, it starts again with all sources.
            state.not_streamed.extend(&sources.others);
            state.unaware.extend(&sources.others);
            state.partial.clear();
            state.complete.clear();
            state.removed = sources.removed;
            state.is_stale |= start_state.is_stale;
            self.publish(&state);
        }
    }

    /// Records a roster that an incomplete replica has used. It misses the writes to the slots that it does not own
    /// there, even if a later roster gives them back.
    pub(super) fn add_roster(&self, roster: &Roster) {
        let mut state = self.state.lock();
        // The list is bounded by replacing it with the empty roster, under which all slots count as new.
        if state.rosters.len() >= ROSTERS_MAX {
            state.rosters = vec![Roster::default()];
        }
        if !state.not_streamed.is_empty() && !state.rosters.contains(roster) {
            state.rosters.push(roster.clone());
        }
    }

    /// Marks the replica as stale: it may have entries that were deleted elsewhere. `roster` holds the current
    /// nodes.
    pub(super) fn mark_stale(&self, sources: &Sources, roster: Roster) {
        self.begin(StartState { is_incomplete: true, is_stale: true }, sources, roster);
    }

    /// Updates the atomic `is_stale` and `is_incomplete` flags, which are read without the lock, from
    /// `state`.
    fn publish(&self, state: &CoverageState) {
        self.is_stale.store(state.is_stale, Release);
        self.is_incomplete.store(!state.not_streamed.is_empty(), Release);
    }

    /// Records that node `store` uses the current set of nodes, and whether its replica has all of its
    /// entries.
    pub(super) fn set_aware(&self, store: StoreId, is_complete: bool) {
        if self.is_incomplete.load(Acquire) {
            let mut state = self.state.lock();
            state.unaware.remove(&store);
            if is_complete {
                state.complete.insert(store);
            }
        }
    }

    /// Records that all data of node `from` has been received, or that the node has left permanently. `is_complete` is
    /// whether that node's own replica had all its entries. After the last such node, this replica is complete and no
    /// longer stale.
    pub(super) fn streamed(&self, from: StoreId, is_complete: bool) {
        let mut state = self.state.lock();
        state.unaware.remove(&from);
        if state.not_streamed.remove(&from) && !is_complete {
            state.partial.insert(from);
        }
        if state.not_streamed.is_empty() {
            state.is_stale = false;
        }
        self.publish(&state);
    }

    /// Returns whether the replica has been rebuilt from all nodes but `peer`. For a stale replica, these nodes must have
    /// been complete, because only they have shown it which of its entries were deleted.
    pub(super) fn lacks_only(&self, peer: StoreId) -> bool {
        let state = self.state.lock();
        let knows_deletions = !state.is_stale || state.partial.is_empty();
        knows_deletions && state.not_streamed.iter().eq([&peer])
    }

    pub(super) fn is_stale(&self) -> bool {
        self.is_stale.load(Acquire)
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.is_incomplete.load(Acquire)
    }

    /// Returns the nodes from which this replica still has to receive data for its rebuild.
    pub(super) fn not_streamed(&self) -> Vec<StoreId> {
        self.state.lock().not_streamed.iter().copied().collect()
    }

    /// Returns the nodes that may still route requests according to the previous set of nodes.
    pub(super) fn unaware(&self) -> Vec<StoreId> {
        self.state.lock().unaware.iter().copied().collect()
    }

    /// Returns whether the response of node `me`, whose replica may be incomplete, counts towards the
    /// request's quorum.
    ///
    /// `from` replicas store the slot and `ack` of them must respond, so a request tolerates `from - ack` replicas that
    /// miss an entry. An incomplete replica therefore counts if at most that many possible owners of the slot have not
    /// yet sent it their data (for a read), or may still use the previous set of nodes (for a write). The rosters are
    /// the sets of nodes since the replica was last complete.
    pub(super) fn is_counted(&self, request: CountedRequest, placement: &Placement, me: StoreId) -> bool {
        let CountedRequest { slot, ack, from, is_read } = request;
        if self.is_complete()
            || has_test_mutation(if is_read { Mutation::EmptyAnswers } else { Mutation::CountsUnknown })
        {
            return true;
        }

        let state = self.state.lock();
        let missing = if is_read { &state.not_streamed } else { &state.unaware };
        let is_owner = |roster| placement.rank_in(roster, slot, me).is_some_and(|rank| rank < from);
        let was_always_owner = state.rosters.iter().all(is_owner);
        // A node that has owned the slot all along lacks nothing of it, but must not serve reads if it is stale, that is,
        // may have missed deletions.
        if missing.is_empty() || (was_always_owner && !(is_read && state.is_stale)) {
            return true;
        }

        let is_missed = |store: &StoreId| {
            // For a read, a node whose replica was incomplete when it sent its data counts as not having sent
            // any.
            missing.contains(store) || (is_read && state.partial.contains(store))
        };
        if was_always_owner && state.rosters.iter().all(|roster| roster == placement.roster()) {
            // The nodes are unchanged, so only the slot's other replicas can have deleted entries of this
            // stale one. Only they are needed for its rebuild.
            let owners =
                placement.preference_list(slot).into_iter().take(from.into()).filter(|store| *store != me);
            return owners.filter(is_missed).count() <= usize::from(from.saturating_sub(ack));
        }

        if has_test_mutation(Mutation::OwnersAnswerAtOnce)
            && !state.rosters.contains(&Roster::default())
            && !state.is_stale
        {
            return true;
        }

        // A node that is no longer in the placement may have owned the slot. For a read, that includes the nodes that
        // have left the cluster (`removed`).
        let mut missed = missing.iter().filter(|store| !placement.has(**store)).count();
        missed += if is_read { state.removed } else { 0 };

        // Without zones the nodes keep their relative order, so the previous owners come first. With zones, any
        // node may have been an owner. In the former case, the search can end after `from` nodes that are accounted for:
        // they have sent their data (for a read), or are complete under the current placement (for a write).
        let is_order_kept = !placement.roster().has_zones() && !state.rosters.iter().any(Roster::has_zones);
        let mut known = 0;
        for store in placement.preference_list(slot).into_iter().filter(|store| *store != me) {
            let is_known = is_read || state.complete.contains(&store);
            missed += usize::from(is_missed(&store));
            known += usize::from(is_known && !is_missed(&store));
            if known >= from.into() && is_order_kept {
                break;
            }
        }

        missed <= usize::from(from.saturating_sub(ack))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROM: u8 = 3;
    const NAMES: [(u64, &str); 5] = [(1, "a"), (2, "b"), (3, "c"), (4, "d"), (5, "e")];
    const NEW: StoreId = StoreId(4);

    fn placement(count: usize) -> Placement {
        Placement::of(NAMES[..count].iter().map(|(store, name)| (StoreId(*store), *name)))
    }

    fn sources(others: &[u64]) -> Sources {
        Sources { others: others.iter().copied().map(StoreId).collect(), removed: 0 }
    }

    fn coverage(others: &[u64]) -> Coverage {
        let coverage = Coverage::default();
        coverage.begin(
            StartState { is_incomplete: true, is_stale: false },
            &sources(others),
            Roster::default(),
        );
        coverage
    }

    fn read(ack: u8, slot: u16) -> CountedRequest {
        CountedRequest { slot, ack, from: FROM, is_read: true }
    }

    #[test]
    fn a_new_owner_counts_for_reads_once_it_has_streamed_enough_sources() {
        let (coverage, placement) = (coverage(&[1, 2, 3]), placement(4));
        let counts = |slot| [1, 2, 3].map(|ack| coverage.is_counted(read(ack, slot), &placement, NEW));
        assert_eq!(counts(7), [false; 3]);
        coverage.streamed(StoreId(1), true);
        assert_eq!(counts(7), [true, false, false], "two may have what it missed");
        coverage.streamed(StoreId(3), true);
        assert_eq!(counts(7), [true, true, false]);
        coverage.streamed(StoreId(2), true);
        assert!(counts(7) == [true; 3] && coverage.is_complete());
    }

    #[test]
    fn an_incomplete_replica_is_no_source_for_others() {
        // Five nodes, of which the fourth and fifth are both new.
        let (coverage, placement) = (coverage(&[1, 2, 3, 5]), placement(5));
        for (store, is_complete) in [(1, true), (2, true), (5, false)] {
            coverage.streamed(StoreId(store), is_complete);
        }
        for slot in 0..200 {
            assert!(coverage.is_counted(read(1, slot), &placement, NEW));
            assert!(
                !coverage.is_counted(read(3, slot), &placement, NEW),
                "the third may have what no other node has"
            );
        }
        coverage.streamed(StoreId(3), true);
        assert!(coverage.is_counted(read(3, 7), &placement, NEW), "now it has everything");
    }

    #[test]
    fn a_lost_disk_counts_as_a_replica_that_missed_the_write() {
        let (coverage, placement) = (Coverage::default(), placement(4));
        let sources = Sources { removed: 1, ..sources(&[1, 2, 3]) };
        coverage.begin(StartState { is_incomplete: true, is_stale: false }, &sources, Roster::default());
        [1, 2].iter().for_each(|store| coverage.streamed(StoreId(*store), true));
        assert!(coverage.is_counted(read(1, 7), &placement, NEW));
        let missed = (0..200).filter(|slot| !coverage.is_counted(read(2, *slot), &placement, NEW)).count();
        assert!(missed > 0, "one of two that had it is lost, the other was not asked");
        coverage.streamed(StoreId(3), true);
        assert!(coverage.is_counted(read(3, 7), &placement, NEW));
    }

    #[test]
    fn a_replica_answers_for_slots_that_it_always_owned() {
        let coverage = Coverage::default();
        let (before, after) = (placement(5), placement(4));
        let others = sources(&[1, 2, 3]);
        coverage.begin(StartState { is_incomplete: true, is_stale: false }, &others, before.roster().clone());
        for slot in 0..2000 {
            let kept = before.rank(slot, NEW).unwrap() < FROM;
            assert_eq!(coverage.is_counted(read(1, slot), &after, NEW), kept);
        }
        coverage.begin(StartState { is_incomplete: true, is_stale: true }, &others, before.roster().clone());
        assert!((0..2000).all(|slot| !coverage.is_counted(read(1, slot), &after, NEW)), "all of it is stale");
    }

    /// Regression test: a node that had lost a slot and got it back during one rebuild counted as its owner
    /// throughout, although it had missed the writes in between.
    #[test]
    fn a_slot_that_was_lost_and_regained_counts_as_new() {
        let (coverage, others) = (Coverage::default(), sources(&[1, 2, 3]));
        let (four, five) = (placement(4), placement(5));
        for roster in [five.roster(), four.roster()] {
            coverage.begin(
                StartState { is_incomplete: true, is_stale: false },
                &others,
                four.roster().clone(),
            );
            coverage.add_roster(roster);
        }
        for slot in 0..2000 {
            assert_eq!(coverage.is_counted(read(2, slot), &four, NEW), five.rank(slot, NEW).unwrap() < FROM);
        }
    }

    #[test]
    fn a_stale_replica_counts_for_reads_once_enough_peers_were_compared() {
        let (coverage, placement) = (Coverage::default(), placement(3));
        let me = StoreId(3);
        coverage.mark_stale(&sources(&[1, 2]), placement.roster().clone());
        let counts = |ack, from| {
            (0..2000).filter(|slot| placement.rank(*slot, me).unwrap() < from).all(|slot| {
                coverage.is_counted(CountedRequest { slot, ack, from, is_read: true }, &placement, me)
            })
        };
        assert!(counts(1, 1) && counts(1, 2) && counts(1, 3) && !counts(2, 2) && !counts(2, 3));
        coverage.streamed(StoreId(1), true);
        assert!(counts(2, 3) && !counts(3, 3));
        // Marking the replica as stale must also make it incomplete, because other nodes may have purged
        // tombstones that it has not seen.
        coverage.mark_stale(&sources(&[1, 2]), Roster::default());
        assert!(!coverage.is_complete() && coverage.is_stale());
    }

    #[test]
    fn writes_count_once_enough_others_know_of_the_new_owner() {
        let (coverage, placement) = (coverage(&[1, 2, 3]), placement(4));
        let write =
            |ack| coverage.is_counted(CountedRequest { is_read: false, ..read(ack, 7) }, &placement, NEW);
        assert_eq!([1, 2, 3].map(write), [false; 3]);
        coverage.set_aware(StoreId(1), false);
        coverage.set_aware(StoreId(2), false);
        assert_eq!([1, 2, 3].map(write), [true, true, false]);
        coverage.set_aware(StoreId(3), false);
        assert!(write(3) && !coverage.is_complete() && coverage.unaware().is_empty());
    }

    /// Regression test: two nodes that joined at the same time each took the other for a previous owner of
    /// the slot. A write was then counted although readers at the previous owners could miss it.
    #[test]
    fn a_node_that_joined_at_the_same_time_is_not_a_previous_owner() {
        // Five nodes, of which the fourth and fifth are both new.
        let (coverage, placement) = (coverage(&[1, 2, 3, 5]), placement(5));
        let fourth_then_fifth = |slot: &u16| placement.preference_list(*slot).starts_with(&[NEW, StoreId(5)]);
        let slot = (0..).find(fourth_then_fifth).unwrap();
        let write =
            || coverage.is_counted(CountedRequest { slot, ack: 1, from: 1, is_read: false }, &placement, NEW);
        coverage.set_aware(StoreId(5), false);
        assert!(!write(), "one of the others kept the slot before both");
        coverage.set_aware(StoreId(5), true);
        assert!(write(), "no previous owner answers any more");
    }
}

//! Tracks whether a replica is complete. The state is stored in the system tree, so that it survives a
//! restart.
//!
//! - A new store, whatever its name, lacks the data of every namespace that is older than the store. It
//!   serves no reads until it has been rebuilt from all other nodes.
//! - A store that now owns more slots, because a node has left or changed its zone, lacks their entries.
//! - A store that was suspended or isolated for longer than the tombstone grace period may have entries whose
//!   tombstones were purged meanwhile. It is stale, serves no reads, and drops entries that the other owners
//!   should store but do not.

use super::Placement;
use super::mutations::{Mutation, has_test_mutation};
use super::replica::{LeaderlessReplica, Sources, StartState};
use super::roster::Roster;
use bytes::Bytes;
use kvorum_catalog::system::System;
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Batch, Durability, Store};
use kvorum_sync::StoreId;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::*};

const FIRST: &str = "first";
const ALIVE: &str = "awake";
const COMPLETE: &str = "whole/";

/// The persistent rebuild state of a store.
pub(super) struct RebuildState {
    system: Arc<System>,
    store: Store,
    /// When this node's liveness lease was last renewed, in Unix milliseconds of its hybrid clock;
    /// [`NEVER`] before its first start.
    alive_ms: AtomicU64,
}

const NEVER: u64 = u64::MAX;

/// The current time and lease duration, for checking whether a lease has expired.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaseTime {
    /// The node's hybrid time, in Unix milliseconds.
    pub(super) now_ms: u64,
    /// How long the liveness lease lasts: after that others may have purged tombstones that this
    /// node has not seen.
    pub(super) lease_ms: u64,
}

impl RebuildState {
    /// Loads the state from the store. Blocks on disk I/O.
    pub(super) fn open(system: &Arc<System>, store: &Store) -> Result<RebuildState> {
        let rebuild_state = RebuildState {
            system: Arc::clone(system),
            store: store.clone(),
            alive_ms: AtomicU64::new(NEVER),
        };
        rebuild_state.alive_ms.store(rebuild_state.number(ALIVE)?.unwrap_or(NEVER), Release);
        Ok(rebuild_state)
    }

    /// When this node's liveness lease was last renewed; `None` before its first start.
    pub(super) fn alive_ms(&self) -> Option<u64> {
        Some(self.alive_ms.load(Acquire)).filter(|alive| *alive != NEVER)
    }

    /// Records that a replica has no slot at all if the node `me` begins or ceases to leave. It hands off its entries
    /// and misses writes in between, although the rosters before and after are the same. Blocks on disk I/O.
    pub(super) fn note_departure(&self, namespace: u16, placement: &Placement, me: StoreId) -> Result<()> {
        let Some(before) = self.complete_placement(namespace)? else { return Ok(()) };
        // Having a rank in any slot, here slot 0, means being part of the roster.
        let stays = placement.has(me) && placement.rank_in(&before, 0, me).is_some();
        if stays || before == *placement.roster() {
            return Ok(());
        }
        // Under the empty roster the node owns nothing, so all of its slots count as new afterwards.
        self.set_complete(namespace, &Roster::default())
    }

    /// Switches a replica to `placement`, the set of nodes that determines which keys it stores. If the
    /// replica then lacks entries, it must be rebuilt from `sources`. `is_opened` is true if the replica is
    /// just being opened, in which case its lease may have expired. Blocks on disk I/O.
    pub(super) fn set_placement(
        &self,
        replica: &LeaderlessReplica,
        placement: &Placement,
        sources: &Sources,
        moment: LeaseTime,
        is_opened: bool,
    ) -> Result<()> {
        if self.alive_ms().is_none() {
            // On its first start the node has no entries whose tombstones others could have purged, so its
            // liveness lease starts now.
            self.set_alive(moment.now_ms)?;
        }

        let namespace = replica.namespace();
        let roster = placement.roster();
        let mut start_state = self.start_state(namespace, roster, moment)?;
        if !is_opened {
            // Only the set of nodes has changed. The liveness lease was checked when the replica was opened,
            // so do not mark it stale here.
            let is_incomplete = !replica.is_complete() || self.is_incomplete(namespace, roster)?;
            start_state = StartState { is_incomplete, is_stale: false };
        }

        // The nodes under which the replica was last complete tell it which slots it has gained since.
        let before = self.complete_placement(namespace)?.unwrap_or_default();
        replica.set_placement(placement, start_state, sources, before);
        if replica.is_complete() { self.set_complete(namespace, roster) } else { Ok(()) }
    }

    /// Records the highest namespace id in the first cluster map that lists this store. Namespaces up to that
    /// id may have entries older than the store. Only the first call has an effect. Blocks on disk I/O.
    pub(super) fn record_highest_namespace(&self, highest: u16) -> Result<()> {
        match self.number(FIRST)? {
            Some(_) => Ok(()),
            None => self.put(FIRST, &u64::from(highest).to_le_bytes()),
        }
    }

    /// Returns the initial state of a replica in a cluster of these nodes.
    pub(super) fn start_state(
        &self,
        namespace: u16,
        roster: &Roster,
        moment: LeaseTime,
    ) -> Result<StartState> {
        let is_expired = |alive| moment.now_ms.saturating_sub(alive) > moment.lease_ms;
        let is_stale = self.alive_ms().is_some_and(is_expired) && !has_test_mutation(Mutation::StaleMerges);
        Ok(StartState { is_incomplete: is_stale || self.is_incomplete(namespace, roster)?, is_stale })
    }

    /// Returns whether a replica may lack entries under `roster`: because this node may own more slots than when it was
    /// last complete or, if it never was, because the namespace is older than the store.
    fn is_incomplete(&self, namespace: u16, roster: &Roster) -> Result<bool> {
        Ok(match self.complete_placement(namespace)? {
            Some(before) => before == Roster::default() || roster.may_promote(&before),
            None => u64::from(namespace) <= self.number(FIRST)?.unwrap_or(u64::MAX),
        })
    }

    /// Returns the nodes that the cluster had when the replica was last complete.
    fn complete_placement(&self, namespace: u16) -> Result<Option<Roster>> {
        Ok(self.system.available(&format!("{COMPLETE}{namespace}"))?.map(|bytes| Roster::decode(&bytes)))
    }

    /// Records that the replica has all its entries in a cluster of these nodes. Blocks on disk I/O.
    pub(super) fn set_complete(&self, namespace: u16, roster: &Roster) -> Result<()> {
        if self.complete_placement(namespace)?.as_ref() == Some(roster) {
            return Ok(());
        }
        self.put(&format!("{COMPLETE}{namespace}"), &roster.encode())
    }

    /// Records that the liveness lease was renewed at `now_ms`. Blocks on disk I/O.
    pub(super) fn set_alive(&self, now_ms: u64) -> Result<()> {
        self.put(ALIVE, &now_ms.to_le_bytes())?;
        self.alive_ms.store(now_ms, Release);
        Ok(())
    }

    fn number(&self, row: &str) -> Result<Option<u64>> {
        let Some(bytes): Option<Bytes> = self.system.available(row)? else { return Ok(None) };
        let number = bytes.as_ref().try_into().map(u64::from_le_bytes);
        number.map(Some).map_err(|_| {
            Error::Storage(format!("the stored rebuild state ({row}) has {} bytes instead of 8", bytes.len()))
        })
    }

    fn put(&self, row: &str, value: &[u8]) -> Result<()> {
        let mut batch = Batch::new();
        self.system.put_available(&mut batch, row, value);
        Ok(self.store.write_waiting(&batch, Durability::Synced)?.wait()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::keys::store_settings;
    use kvorum_engine::Parts;

    const HOUR: u64 = 3_600_000;

    #[test]
    fn a_node_whose_removal_is_cancelled_fetches_its_entries_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), store_settings(), Parts::real()).unwrap();
        let state = RebuildState::open(&Arc::new(System::open(&store).unwrap().0), &store).unwrap();
        let nodes = |count| Placement::of((1..=count).map(StoreId).zip(["a", "b", "c", "d"]));
        for (me, is_incomplete) in [(1, false), (4, true)] {
            state.set_complete(16, nodes(4).roster()).unwrap();
            for count in [3, 4] {
                state.note_departure(16, &nodes(count), StoreId(me)).unwrap();
            }
            assert_eq!(state.is_incomplete(16, nodes(4).roster()).unwrap(), is_incomplete);
        }
    }

    #[test]
    fn the_rebuild_state_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || {
            let store = Store::open(dir.path(), store_settings(), Parts::real()).unwrap();
            let system = Arc::new(System::open(&store).unwrap().0);
            (RebuildState::open(&system, &store).unwrap(), store)
        };
        let start_state = |is_incomplete, is_stale| StartState { is_incomplete, is_stale };
        let nodes = |count| Roster::of(&[("a", ""), ("b", ""), ("c", ""), ("d", "")][..count]);
        let at = |now_ms| LeaseTime { now_ms, lease_ms: HOUR };
        let (rebuild_state, store) = open();
        rebuild_state.record_highest_namespace(16).unwrap();
        rebuild_state.record_highest_namespace(20).unwrap();
        assert_eq!(
            rebuild_state.start_state(16, &nodes(3), at(0)).unwrap(),
            start_state(true, false),
            "older than the store"
        );
        assert_eq!(
            rebuild_state.start_state(17, &nodes(3), at(0)).unwrap(),
            start_state(false, false),
            "made in its time"
        );
        rebuild_state.set_complete(16, &nodes(3)).unwrap();
        rebuild_state.set_alive(5 * HOUR).unwrap();
        drop(rebuild_state);
        store.close().unwrap();
        drop(store);
        let (rebuild_state, _store) = open();
        let now = 6 * HOUR;
        assert_eq!(rebuild_state.start_state(16, &nodes(3), at(now)).unwrap(), start_state(false, false));
        assert_eq!(
            rebuild_state.start_state(16, &nodes(4), at(now)).unwrap(),
            start_state(false, false),
            "it keeps less"
        );
        assert_eq!(
            rebuild_state.start_state(16, &nodes(2), at(now)).unwrap(),
            start_state(true, false),
            "it keeps more"
        );
        assert_eq!(
            rebuild_state.start_state(17, &nodes(2), at(now + 1)).unwrap(),
            start_state(true, true),
            "its lease has expired"
        );
    }
}

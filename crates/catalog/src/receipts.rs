//! Counts the copies of a connection's writes to available namespaces, for `WAIT`.
//!
//! A write is acknowledged before all its replicas have responded, and a replica that has missed it gets it later as a
//! hint. So the count is a lower bound that rises afterwards. Its state grows only with the number of nodes.

use kvorum_sync::StoreId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// What is known about the copies of a connection's writes.
#[derive(Debug, Default)]
pub struct Receipts {
    state: Mutex<State>,
    /// Notified when the last write in flight has ended.
    pub settled: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The number of writes whose replicas have not all responded or failed.
    in_flight: usize,
    /// The lowest `ack` since no write was in flight.
    least_ack: Option<u8>,
    /// The lowest number of replicas that a write was sent to.
    least_replicas: Option<u8>,
    missed: BTreeMap<StoreId, Missed>,
    has_unsynced: bool,
}

/// The writes that one node has missed.
#[derive(Debug, Clone, Copy)]
struct Missed {
    /// The lowest number of copies that one of them has.
    copies: u8,
    /// The round of the node's hints that delivers the last of them.
    round: u64,
}

/// The round of a write for which no hint could be stored.
pub const NEVER_DELIVERED: u64 = u64::MAX;

/// One write in flight. It ends when this is dropped.
#[derive(Debug)]
pub struct Receipt {
    receipts: Arc<Receipts>,
    ack: u8,
    replicas: u8,
    /// The nodes that have missed the write, each with the round of its hint.
    missed: Mutex<Vec<(StoreId, u64)>>,
}

impl Receipts {
    /// Begins a write that is sent to `replicas` nodes, and is acknowledged once `ack` of them have it.
    pub fn begin(self: &Arc<Self>, ack: u8, replicas: u8) -> Receipt {
        let mut state = self.state.lock();
        state.in_flight += 1;
        state.least_ack = Some(state.least_ack.unwrap_or(ack).min(ack));
        state.least_replicas = Some(state.least_replicas.unwrap_or(replicas).min(replicas));

        Receipt { receipts: Arc::clone(self), ack, replicas, missed: Mutex::default() }
    }

    /// Returns the number of copies that each acknowledged write has at least, or `None` if there was no write.
    /// `is_delivered` says whether a node has received a round of its hints.
    pub fn copies(&self, is_delivered: impl Fn(StoreId, u64) -> bool) -> Option<u8> {
        let mut state = self.state.lock();
        state.missed.retain(|store, missed| !is_delivered(*store, missed.round));

        let of_missed = state.missed.values().map(|missed| missed.copies);
        of_missed.chain(state.least_ack).chain(state.least_replicas).min()
    }

    /// Returns whether a replica may have stored one of the writes without syncing it.
    pub fn has_unsynced(&self) -> bool {
        self.state.lock().has_unsynced
    }
}

impl Receipt {
    /// Records that `store` gets the write only with this round of its hints.
    pub fn note_missed(&self, store: StoreId, round: u64) {
        self.missed.lock().push((store, round));
    }

    /// Records that a replica may store the write without syncing it.
    pub fn note_unsynced(&self) {
        self.receipts.state.lock().has_unsynced = true;
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let missed = self.missed.get_mut();
        let missing = u8::try_from(missed.len()).unwrap_or(u8::MAX);
        let copies = self.replicas.saturating_sub(missing).max(self.ack);

        let mut state = self.receipts.state.lock();
        for &(store, round) in &*missed {
            let known = state.missed.entry(store).or_insert(Missed { copies, round });
            *known = Missed { copies: known.copies.min(copies), round: known.round.max(round) };
        }

        state.in_flight -= 1;
        if state.in_flight == 0 {
            state.least_ack = None;
            self.receipts.settled.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_rises_with_late_responses_and_delivered_hints() {
        let receipts = Arc::new(Receipts::default());
        let copies = |delivered_rounds| receipts.copies(|_, round| round < delivered_rounds);
        assert_eq!(copies(0), None);

        let write = receipts.begin(2, 3);
        assert_eq!(copies(0), Some(2));
        drop(write);
        assert_eq!(copies(0), Some(3));

        receipts.begin(2, 3).note_missed(StoreId(7), 0);
        drop(receipts.begin(2, 3));
        assert_eq!(copies(0), Some(2), "a later write does not hide the earlier one");
        assert_eq!(copies(1), Some(3));

        receipts.begin(2, 3).note_missed(StoreId(7), NEVER_DELIVERED);
        assert_eq!(copies(1000), Some(2));
    }
}

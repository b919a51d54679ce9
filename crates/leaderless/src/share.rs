//! Estimates how much of an available namespace this node stores.

use crate::service::LeaderlessService;
use kvorum_model::SLOTS;
use std::time::Duration;

impl LeaderlessService {
    /// Returns how much of one copy of a namespace this node stores, as a number of slots. `from` is the namespace's
    /// replication factor, and `now` the monotonic time. Blocks.
    ///
    /// The result is rather too high than too low, because a node that underestimates its share overestimates the
    /// namespace, and refuses writes below its `max-size`.
    pub fn stored_slots(&self, namespace: u16, from: u8, now: Duration) -> u64 {
        let placement = self.placement();
        let slots_with = |from: u8| {
            let own_slots = self.rank_counts.lock().replicated_slots(&placement, self.me, from);

            // A node whose share has shrunk still has the entries that it is handing off.
            let nodes = placement.node_count().max(1) as u64;
            let equal_slots = u64::from(SLOTS) * u64::from(from).min(nodes) / nodes;
            u64::from(own_slots).max(equal_slots).max(1)
        };

        let nominal_slots = slots_with(from);
        if nominal_slots == u64::from(SLOTS) {
            return nominal_slots;
        }

        // Entries keep the number of copies with which they were written, also after the factor has been lowered.
        let replica = self.replicas.lock().get(&namespace).cloned();
        let sample = replica.map(|replica| replica.sampled_entries(now)).unwrap_or_default();
        if sample.iter().all(|entry| entry.copies <= from) {
            return nominal_slots;
        }

        // A local byte stands for an amount of data that is inversely proportional to the node's share of such entries.
        let mut local_bytes = 0.0;
        let mut bytes_per_slot = 0.0;
        for entry in sample {
            local_bytes += entry.bytes as f64;
            bytes_per_slot += entry.bytes as f64 / slots_with(from.max(entry.copies)) as f64;
        }
        nominal_slots.max((local_bytes / bytes_per_slot).round() as u64)
    }
}

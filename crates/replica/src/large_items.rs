//! Backoff for resending large log entries (items).
//!
//! The replication state machine resends any item that is not acknowledged within 100 ms, but a large item
//! may take longer to arrive and be stored. Resending it at that rate would keep the other nodes busy with
//! duplicates until the client is told that the outcome is unknown.

use kvorum_sync::{Moment, OpId, StoreId};
use std::collections::VecDeque;

/// Log items up to this size are resent without backoff, whenever the replication state machine requests it.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// The time allowed for each KiB of an item before the item is considered lost, in microseconds.
const MICROS_PER_KIB: u64 = 1_000;

/// The maximum wait before the first resend; `WAIT_MICROS_MAX` applies to later ones. Both are short because
/// a leader that commits nothing for two seconds is replaced.
const FIRST_WAIT_MICROS_MAX: u64 = 500_000;
const WAIT_MICROS_MAX: u64 = 1_000_000;

/// The maximum number of items in flight that are tracked. Beyond it, the oldest is forgotten.
const KNOWN_MAX: usize = 256;

/// The large items that were sent recently.
#[derive(Debug, Default)]
pub(super) struct LargeItems(VecDeque<InTransit>);

#[derive(Debug)]
struct InTransit {
    to: StoreId,
    op: OpId,
    until: Moment,
    wait_micros: u64,
}

impl LargeItems {
    /// Returns whether an item with `bytes` bytes of values should be sent now, which is the case unless it
    /// is large and may still be in flight. If a large item is due, records it as sent. The wait before the next resend
    /// grows with its size, and doubles each time up to a limit.
    pub(super) fn is_due(&mut self, now: Moment, to: StoreId, op: OpId, bytes: usize) -> bool {
        if bytes <= SMALL_BYTES_MAX {
            return true;
        }

        if let Some(sent) = self.0.iter_mut().find(|sent| sent.to == to && sent.op == op) {
            if now < sent.until {
                return false;
            }
            sent.wait_micros = (sent.wait_micros * 2).min(WAIT_MICROS_MAX);
            sent.until = now.after_micros(sent.wait_micros);
            return true;
        }

        if self.0.len() == KNOWN_MAX {
            self.0.pop_front();
        }
        let wait_micros = (bytes as u64 / 1024 * MICROS_PER_KIB).min(FIRST_WAIT_MICROS_MAX);
        self.0.push_back(InTransit { to, op, until: now.after_micros(wait_micros), wait_micros });
        true
    }

    /// Forgets the items sent to `to`. Its connection was established or lost, so they will not arrive.
    pub(super) fn forget(&mut self, to: StoreId) {
        self.0.retain(|sent| sent.to != to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: StoreId = StoreId(1);
    const B: StoreId = StoreId(2);

    /// Returns how often a log item is sent within five seconds if a resend is requested every 100 ms.
    fn sent(items: &mut LargeItems, to: StoreId, version: u64, bytes: usize) -> usize {
        let op = OpId::from_version(version);
        (0..50).filter(|tick| items.is_due(Moment(tick * 100_000), to, op, bytes)).count()
    }

    // Regression: in a debug build, a `ZADD` of 24,000 members failed with `UNKNOWN`, because resending its 1
    // MB item sent 55 MB to two nodes.
    #[test]
    fn a_large_item_is_resent_less_often_than_a_small_one() {
        let mut items = LargeItems::default();
        assert_eq!(sent(&mut items, A, 1, SMALL_BYTES_MAX), 50);
        assert_eq!(sent(&mut items, A, 2, 300 << 10), 7, "after 0.3, 0.6 and then every second");
        assert_eq!(sent(&mut items, A, 3, 60 << 20), 6);
    }

    #[test]
    fn a_large_item_is_sent_immediately_to_each_node_and_after_a_reconnect() {
        let mut items = LargeItems::default();
        let (now, op) = (Moment(7), OpId::from_version(1));
        let is_due = |items: &mut LargeItems, to| items.is_due(now, to, op, 1 << 20);
        assert!(is_due(&mut items, A) && is_due(&mut items, B));
        assert!(!is_due(&mut items, A) && !is_due(&mut items, B));
        items.forget(A);
        assert!(is_due(&mut items, A) && !is_due(&mut items, B));
        for version in 2..2 + KNOWN_MAX as u64 {
            items.is_due(now, A, OpId::from_version(version), 1 << 20);
        }
        assert_eq!(items.0.len(), KNOWN_MAX);
    }
}

//! Estimates the size of replies from recent values, so that memory can be reserved before the
//! values are read.

use kvorum_model::Flags;
use kvorum_node::Request;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The smallest value size that is considered when the size of replies is estimated. Even many shorter values
/// make a short reply.
const VALUE_BYTES_MIN: u64 = 4 << 10;

/// The decay of the estimate: each update lowers it by at most `1 / DECAY_DIVISOR`.
const DECAY_DIVISOR: u64 = 8;

/// The assumed size of a value, for estimating the size of replies before any value has been read.
const UNKNOWN_VALUE_BYTES: u64 = 1 << 20;

/// Estimates the size of replies from the size of recently read values.
pub(crate) struct ReplySizeEstimator {
    /// The estimated size of a value in bytes, or 0 if it is less than [`VALUE_BYTES_MIN`].
    value_bytes: AtomicU64,
}

impl ReplySizeEstimator {
    /// Starts with a high estimate, so that clients that request many values right after startup are
    /// throttled too.
    pub(crate) fn new() -> ReplySizeEstimator {
        ReplySizeEstimator { value_bytes: AtomicU64::new(UNKNOWN_VALUE_BYTES) }
    }

    /// Estimated bytes of the replies to `requests`.
    pub(crate) fn of(&self, requests: &[Request<'_>]) -> usize {
        let value_bytes = self.value_bytes.load(Relaxed);
        if value_bytes == 0 {
            return 0;
        }
        keys_read(requests).saturating_mul(usize::try_from(value_bytes).unwrap_or(usize::MAX))
    }

    /// Updates the estimate after replies of `bytes` to `requests`.
    pub(crate) fn learn(&self, requests: &[Request<'_>], bytes: u64) {
        let former = self.value_bytes.load(Relaxed);
        // An estimate of 0 stands for short values. While the replies stay short, avoid a write to the shared estimate.
        if former == 0 && bytes < VALUE_BYTES_MIN * requests.len() as u64 {
            return;
        }

        // Update the estimated value size only if the requests include reads, because other replies say
        // nothing about it.
        if let Some(value_bytes) = bytes.checked_div(keys_read(requests) as u64) {
            self.learn_value(former, value_bytes);
        }
    }

    /// Updates the estimated value size, `former`, after a value of `bytes` was read. A longer value raises
    /// the estimate at once; shorter ones lower it gradually.
    fn learn_value(&self, former: u64, bytes: u64) {
        let estimate = bytes.max(former - former.div_ceil(DECAY_DIVISOR));
        self.value_bytes.store(if estimate < VALUE_BYTES_MIN { 0 } else { estimate }, Relaxed);
    }
}

/// An upper bound for the values that `requests` read: their number of arguments.
fn keys_read(requests: &[Request<'_>]) -> usize {
    let reads = requests.iter().filter(|request| request.spec.flags.has(Flags::READONLY));
    reads.map(|request| request.args.len().saturating_sub(1)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    use kvorum_node::NamespaceId;

    #[test]
    fn the_estimate_rises_at_once_and_decays_gradually() {
        let (mget, set): (&[&[u8]], &[&[u8]]) = (&[b"MGET", b"a", b"b"], &[b"SET", b"a", b"b"]);
        let request = |words| Request::resolve(NamespaceId::ZERO, words).unwrap();
        let (reads, writes) = ([request(mget)], [request(set)]);
        let expected = ReplySizeEstimator::new();
        assert_eq!(expected.of(&reads) as u64, 2 * UNKNOWN_VALUE_BYTES);
        (0..100).for_each(|_| expected.learn(&reads, 2 * VALUE_BYTES_MIN - 2));
        assert_eq!(expected.of(&reads), 0);
        expected.learn(&reads, 2 << 20);
        assert_eq!((expected.of(&reads), expected.of(&writes)), (2 << 20, 0));
        expected.learn(&reads, 0);
        assert_eq!(expected.of(&reads), (2 << 20) / 8 * 7);
        expected.learn(&writes, 5);
        assert_eq!(expected.of(&reads), (2 << 20) / 8 * 7, "writes tell nothing of values");
        (0..100).for_each(|_| expected.learn(&reads, 5));
        assert_eq!(expected.of(&reads), 0);
    }
}

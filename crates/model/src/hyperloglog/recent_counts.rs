//! Remembers recent estimates. Redis caches them in the value, but here `PFCOUNT` never writes, and hashing the
//! registers is much faster than estimating from them.

use std::cell::RefCell;
use xxhash_rust::xxh3::xxh3_128;

/// The number of estimates that each thread keeps.
const SLOTS: usize = 256;

/// An estimate, with the hash of the encoded registers from which it was computed.
type Slot = Option<(u128, u64)>;

thread_local!(static RECENT: RefCell<Vec<Slot>> = RefCell::new(vec![None; SLOTS]));

/// Returns the estimate for these encoded registers. Calls `estimate` unless this thread remembers the result under the
/// hash of `body`. A new result replaces the one in its slot.
pub(super) fn count(body: &[u8], estimate: impl FnOnce() -> u64) -> u64 {
    let hash = xxh3_128(body);
    RECENT.with_borrow_mut(|recent| {
        let slot = &mut recent[hash as usize % SLOTS];
        if let Some((_, count)) = slot.filter(|(known, _)| *known == hash) {
            return count;
        }

        let count = estimate();
        *slot = Some((hash, count));
        count
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_is_remembered_only_for_the_same_registers() {
        for number in 0..4 * SLOTS as u64 {
            let body = number.to_le_bytes();
            assert_eq!(count(&body, || number), number);
            assert_eq!(count(&body, || u64::MAX), number);
        }
    }
}

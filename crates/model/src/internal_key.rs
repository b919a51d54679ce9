//! The keys that Kvorum stores for itself among those of clients.

/// The prefix of the keys in which a standby keeps its position and its unfinished collections.
pub const INTERNAL_PREFIX: &[u8] = b"\0kvorum\0";
/// The prefix of the keys through which HTTP requests claim their `Idempotency-Key`.
pub const CLAIM_PREFIX: &[u8] = b"\0claimed\0";

/// Returns whether listings, counts, notifications and the change feed must leave this key out.
#[inline]
pub fn is_internal_key(key: &[u8]) -> bool {
    key.first() == Some(&0) && (key.starts_with(INTERNAL_PREFIX) || key.starts_with(CLAIM_PREFIX))
}

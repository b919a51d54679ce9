//! The keys and the retention of the records of [idempotent requests](super::idempotency).

use kvorum_catalog::keys::KeyKind;

/// How long a shard keeps an idempotency record, in milliseconds of the shard's time.
pub(crate) const IDEMPOTENCY_MS: u64 = 600_000;

/// The retention of records whose idempotency keys the server generates, in milliseconds. It is shorter
/// because the server retries for only a few seconds and generates an idempotency key for every pop.
pub const OWN_MS: u64 = 60_000;

/// The age up to which such a record is certain to exist, in milliseconds. A flush drops older ones, because the server
/// retries for five seconds, and there can be thousands of these records for each second.
pub const OWN_AGE_MS_MAX: u64 = 15_000;

/// The retention of the record that cancels a request, in milliseconds. The request may be waiting on a leader with
/// the timeout of a long command, which is an hour.
pub(super) const CANCELLED_MS: u64 = 2 * 3_600_000;

/// The prefix of the idempotency keys that the server generates.
pub const OWN_KEYS: &[u8] = b"kvorum:";

/// The prefix of the idempotency keys whose records hold the replies of calls.
pub const CALL_KEYS: &[u8] = b"kvorum:call";

/// The idempotency record of a request.
#[derive(Debug, Clone)]
pub struct IdempotencyRecord {
    /// The record's key in the tree.
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub expires_at: u64,
}

/// Returns whether the tree key of a record belongs to an idempotency key that the server has generated.
pub(super) fn is_own(record_key: &[u8]) -> bool {
    record_key.get(1..).is_some_and(|id| id.starts_with(OWN_KEYS))
}

/// Returns the tree key of the record for the idempotency key `id`.
pub fn idempotency_record_key(id: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(id.len() + 1);
    key.push(KeyKind::Request as u8);
    key.extend_from_slice(id);
    key
}

//! `Idempotency-Key`: a request with this header is executed once, however often it is sent.
//!
//! The shard that holds the request's data remembers its outcome. A different request that reuses the
//! idempotency key may go to another shard, which does not know the first request. So each idempotency key is
//! first claimed in a shard that is chosen by the idempotency key alone.

use super::answer::ShortResponse;
use super::execute::{Job, run};
use crate::shared::Shared;
use hyper::StatusCode;
use kvorum_node::{Consistency, Mode, NamespaceId, TransactionMode};
use xxhash_rust::xxh3::Xxh3;

/// Claims the idempotency key of a request, if it has one, for these commands. Fails if another request has
/// claimed it.
///
/// A claim is a transaction with an idempotency key of its own, which a shard remembers like any other. The
/// transaction sets a database key and deletes it again, so it leaves no data. The value is a fingerprint of the
/// namespace, the commands and the `expected` versions of keys, so only a retry of the same request makes the same
/// claim.
pub(super) async fn claim(
    shared: &Shared,
    id: Option<&[u8]>,
    namespace: NamespaceId,
    commands: &[&[&[u8]]],
    expected: &[(&[u8], u64)],
) -> Result<(), ShortResponse> {
    // Only strong (leader-based) namespaces record idempotency keys. Leaderless ones refuse them later, with
    // an error of their own.
    if namespace.mode() != Mode::Strong {
        return Ok(());
    }
    let Some(id) = id else { return Ok(()) };

    let mut hasher = Xxh3::new();
    let mut hash_part = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    };
    hash_part(&namespace.id().to_le_bytes());
    for words in commands {
        hash_part(&(words.len() as u64).to_le_bytes());
        for word in *words {
            hash_part(word);
        }
    }
    for (key, version) in expected {
        hash_part(key);
        hash_part(&version.to_le_bytes());
    }
    let fingerprint = hasher.digest128().to_le_bytes();

    let claimed = [kvorum_model::CLAIM_PREFIX, id].concat();
    // Claims go to database 0, so that requests for different namespaces meet there. It can however be a standby while
    // other namespaces accept writes.
    let zero = shared.node.current(NamespaceId::ZERO);
    let home = if shared.node.is_writable(zero) { zero } else { namespace };
    let job = Job {
        request_id: Some(&claimed),
        transaction: Some(TransactionMode::Multi),
        ..Job::in_order(home, Consistency::default())
    };

    match run(shared, job, &[&[b"SET", &claimed, &fingerprint], &[b"DEL", &claimed]]).await {
        // Do without the claim if there is no space for it: the request may be a delete, or concern another namespace.
        Err(refusal) if refusal.status == StatusCode::INSUFFICIENT_STORAGE => Ok(()),
        claimed => claimed.map(drop),
    }
}

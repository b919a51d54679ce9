//! Requests with an idempotency key. The record `{fingerprint of the commands, reply}` is stored atomically
//! with their changes and supplies the reply to a retry with the same key. A shard keeps the record for
//! `IDEMPOTENCY_MS`, so a retry must arrive within that time.

pub use super::idempotency_record::{
    CALL_KEYS, IdempotencyRecord, OWN_AGE_MS_MAX, OWN_KEYS, OWN_MS, idempotency_record_key,
};
pub use super::kept_records::incomplete_key;

use super::disk::cache_miss::Needs;
use super::evaluation::{CommitSite, Evaluation};
use super::fingerprint::{ScriptForm, fingerprint};
use super::idempotency_record::{IDEMPOTENCY_MS, is_own};
use super::site::Read;
use super::transaction::WatchedKey;
use super::view::stop;
use crate::base::codec::{Reader, reply, reply_bytes};
use crate::namespaces::Databases;
use crate::session::Request;
use bytes::{BufMut, Bytes, BytesMut};
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Mode, NamespaceId, ShardId};
use kvorum_engine::{Cached, Found, View};
use kvorum_model::{ErrorReply, Keyspace, Reply, Run, Stop, expired_since};

impl IdempotencyRecord {
    /// Returns the record, with the tree key `key`, of requests that are executed at `now_ms`. It holds their `reply`,
    /// and a fingerprint by which a retry is told from another request. The record expires sooner if the server itself
    /// has generated the key.
    pub(super) fn new(key: &[u8], requests: &[Request<'_>], reply: &Reply, now_ms: u64) -> IdempotencyRecord {
        let retention_ms = if is_own(key) { OWN_MS } else { IDEMPOTENCY_MS };
        let expires_at = now_ms.saturating_add(retention_ms);
        IdempotencyRecord {
            key: key.to_vec(),
            value: encode(fingerprint(requests, ScriptForm::Canonical), reply),
            expires_at,
        }
    }
}

/// Returns a request outside a transaction with the namespace that stores its record. For `FLUSHALL` that is database
/// 0, because its effect does not depend on what its connection has selected.
pub fn with_record_namespace<'r>(databases: &Databases, request: &Request<'r>) -> Request<'r> {
    match request.spec.run {
        Run::Keyspace(Keyspace::FlushAll) => {
            Request { namespace: databases.current(NamespaceId::ZERO), ..*request }
        }
        _ => *request,
    }
}

/// Returns the error for a request whose idempotency key has a record of other commands.
pub(super) fn reused_id() -> Stop {
    ErrorReply::reused_id().into()
}

/// Returns the index of the request that the idempotency key applies to: the first write.
pub(super) fn first_write_index(requests: &[Request<'_>]) -> Option<usize> {
    requests.iter().position(|request| request.spec.is_write())
}

/// Returns the reply in an idempotency record, or `None` if the record was not stored for `requests`.
pub fn recorded_reply(record: &Bytes, requests: &[Request<'_>]) -> Option<Reply> {
    let of_form = |form| decode(record, fingerprint(requests, form));
    of_form(ScriptForm::Canonical).or_else(|| of_form(ScriptForm::AsForwarded))
}

impl<'r, S: CommitSite<'r>> Evaluation<'_, 'r, S> {
    /// Returns the reply of an earlier execution of these requests, or `None` if there was none or they have
    /// no idempotency key. Fails if the key was used for other commands, and stops the evaluation if its record must be
    /// read from disk.
    pub(super) fn recall_reply(
        &mut self,
        requests: &[Request<'_>],
        watched: &[WatchedKey<'_>],
    ) -> Result<Option<Reply>, Stop> {
        let Some((_, key)) = self.idempotency_key else { return Ok(None) };
        if requests.iter().any(|request| request.namespace.mode() == Mode::Available) {
            return Err(ErrorReply::new("ERR request ids need a strong namespace").into());
        }
        let Some((namespace, routing_key)) = self.routing_key(requests, watched) else { return Ok(None) };

        let view = &self.view;
        if let Some(contacts) = view.site.lock_contacts() {
            contacts.use_record(key);
        }

        let Some(tree) = view.site.tree(namespace, routing_key) else {
            // The request may write elsewhere, or flush, and then needs a tree for its record.
            let needs_tree = view.site.led_group().is_none() && first_write_index(requests).is_some();
            return if needs_tree { Err(view.stop_for(Needs::Trees(namespace))) } else { Ok(None) };
        };

        let found = match tree.get_cached(key, &View::newest()) {
            Ok(Cached::Ready(found)) => found,
            Ok(Cached::WouldRead) => {
                // A record that was read from disk is valid only if it has not been written since.
                let fetched = view.fetched.record.as_ref().filter(|(_, pending_read)| {
                    let pending_reads = view.site.pending_reads(namespace, routing_key);
                    pending_reads.is_some_and(|pending_reads| {
                        pending_reads.is_newest(&pending_read.key, pending_read.mark)
                    })
                });
                let Some((found, _)) = fetched else {
                    return Err(view.stop_for(Needs::Record(shard_of(namespace, routing_key), key.to_vec())));
                };
                found.clone()
            }
            Err(error) => return Err(stop(error)),
        };

        let has_expired = |found: &Found| expired_since(found.expires_at, view.now_ms).is_some();
        let Some(found) = found.filter(|found| found.is_value() && !has_expired(found)) else {
            return Ok(None);
        };

        // The earlier execution may not be durable or committed yet, so the reply waits for it.
        view.site.depend_on(Read::Record { version: found.version, sequence: found.sequence });
        match recorded_reply(&found.value, requests) {
            Some(reply) => Ok(Some(reply)),
            None => Err(reused_id()),
        }
    }

    /// Returns the record for requests that have changed something, and the shard that stores it. Returns
    /// `None` if they have no idempotency key.
    pub(super) fn new_idempotency_record(
        &self,
        requests: &[Request<'_>],
        watched: &[WatchedKey<'_>],
        reply: &Reply,
    ) -> Option<(ShardId, IdempotencyRecord)> {
        let (_, key) = self.idempotency_key?;
        let (namespace, routing_key) = self.routing_key(requests, watched)?;

        let record = IdempotencyRecord::new(key, requests, reply, self.view.now_ms);
        Some((shard_of(namespace, routing_key), record))
    }

    /// Returns the key whose shard stores the record: the requests' first key. The empty key stands in for a
    /// flush, for a script that declares none, and for other requests without keys if they are confined to one shard.
    fn routing_key<'q>(
        &self,
        requests: &[Request<'q>],
        watched: &[WatchedKey<'q>],
    ) -> Option<(NamespaceId, &'q [u8])> {
        let first_key = |request: &Request<'q>| {
            request.spec.keys_of(request.args).next().map(|key| (request.namespace, key))
        };
        if let Some(first) = requests.iter().find_map(first_key) {
            return Some(first);
        }

        let led_group = self.view.site.led_group();
        let request = match requests.iter().find(|request| request.spec.is_write()) {
            Some(write) => write,
            None if led_group.is_some() => requests.first()?,
            None => return None,
        };

        // A transaction without keys of its own runs in the replica group of its watched keys, and can
        // store its record only there.
        if let Some((_, watched_key, _)) = watched.first()
            && let Some((group, _)) = led_group
            && !group.contains(shard_of(request.namespace, b""))
        {
            return Some((request.namespace, *watched_key));
        }
        Some((request.namespace, &b""[..]))
    }
}

/// Encodes a record. Pub/sub messages are stripped from the reply, so that a retry does not publish them
/// again.
fn encode(fingerprint: u128, answer: &Reply) -> Vec<u8> {
    let mut buffer = BytesMut::with_capacity(size_of::<u128>() + reply_bytes(answer) as usize);
    buffer.put_u128_le(fingerprint);

    if answer.is_publishing() {
        let mut bare = answer.clone();
        bare.take_messages(&mut Vec::new());
        reply::put(&bare, &mut buffer);
    } else {
        reply::put(answer, &mut buffer);
    }
    buffer.into()
}

/// Returns the reply in a record, or `None` if the record belongs to another command or is malformed.
fn decode(record: &Bytes, fingerprint: u128) -> Option<Reply> {
    let (recorded, _) = record.split_first_chunk::<16>()?;
    if u128::from_le_bytes(*recorded) != fingerprint {
        return None;
    }

    let mut reader = Reader::new(record.slice(16..));
    let answer = reply::get(&mut reader).ok()?;
    reader.end().ok()?;
    Some(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_matches_only_the_fingerprint_of_its_command() {
        let of = |words: &[&[u8]]| {
            fingerprint(&[Request::resolve(NamespaceId::ZERO, words).unwrap()], ScriptForm::Canonical)
        };
        let incr = of(&[b"INCR", b"k"]);
        assert_eq!(incr, of(&[b"incr", b"k"]));
        assert_ne!(incr, of(&[b"INCR", b"K"]));
        assert_ne!(of(&[b"SET", b"ab", b"c"]), of(&[b"SET", b"a", b"bc"]));
        let record = Bytes::from(encode(incr, &Reply::Integer(7)));
        assert_eq!(decode(&record, incr), Some(Reply::Integer(7)));
        assert_eq!(decode(&record, incr + 1), None);
        assert_eq!(decode(&record.slice(..record.len() - 1), incr), None);
        assert_eq!(decode(&record.slice(..9), incr), None);
    }
}

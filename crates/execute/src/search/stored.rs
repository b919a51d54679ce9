//! Reads the documents of a shard from its data.

use super::document_memory::{Parsed, parse_within_limit};
use crate::evaluate::SnapshotView;
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::keys::{range, user_key, with_user_key};
use kvorum_catalog::{Error, NamespaceId, Result};
use kvorum_engine::{Baseline, Found, Snapshot, Tree, View};
use kvorum_model::{
    Args, Cause, Effects, ErrorReply, Reply, Run, Stop, ValueType, earliest_field_expiry, evaluate,
    expired_since, is_internal_key, resolve,
};
use kvorum_search::{Content, Document, KEY_BYTES_MAX, KeyType, Schema, TooLarge};
use std::cell::Cell;
use std::collections::BTreeSet;

/// The reply of `HPEXPIRETIME` for a field that does not exist.
const ABSENT_FIELD: Reply = Reply::Integer(-2);

/// The keys that a schema covers in one snapshot of a shard. All functions block.
pub(super) struct StoredDocuments<'s> {
    pub(super) local: &'s LocalStore,
    pub(super) namespace: NamespaceId,
    pub(super) schema: &'s Schema,
    pub(super) tree: &'s Tree,
    pub(super) snapshot: &'s Snapshot,
    /// The time against which expiry is checked.
    pub(super) now_ms: u64,
    /// A time by which everything that was skipped as expired had expired.
    pub(super) expired: &'s Cell<Option<u64>>,
}

impl StoredDocuments<'_> {
    pub(super) fn note_expired(&self, since: Option<u64>) {
        self.expired.set(self.expired.get().max(since));
    }

    /// Returns whether an entry under one of the prefixes is a document that has not expired. For one that has, the time
    /// is recorded in `expired`, because the result does not hold at earlier times.
    pub(super) fn is_document(&self, key: &[u8], found: &Found) -> bool {
        if !found.is_value()
            || is_internal_key(key)
            || !self.schema.covers(key, ValueType::from_tag(found.tag))
        {
            return false;
        }

        let since = expired_since(found.expires_at, self.now_ms);
        self.note_expired(since);
        since.is_none()
    }

    /// Iterates in order over the entries under the schema's prefixes whose keys follow `after`, without their values. The
    /// keys are user keys, without the kind byte of tree keys. A range that cannot be opened yields its error as an item.
    pub(super) fn entries<'e>(
        &'e self,
        after: Option<&'e [u8]>,
    ) -> impl Iterator<Item = Result<(Bytes, Found)>> + 'e {
        let mut prefixes = self.schema.disjoint_prefixes();
        prefixes.retain(|prefix| after.is_none_or(|after| after < *prefix || after.starts_with(prefix)));

        prefixes.into_iter().flat_map(move |prefix| {
            let (entries, failure) = match range(self.tree, prefix, after, self.snapshot) {
                Ok(entries) => (Some(entries), None),
                Err(error) => (None, Some(Err(error))),
            };
            let entries = entries.into_iter().flatten().map(|entry| {
                let (key, found) = entry?;
                Ok((key.slice(1..), found))
            });
            failure.into_iter().chain(entries)
        })
    }

    /// Returns the user keys under the schema's prefixes that may have changed since `baseline`, or `None` if they are
    /// unknown or more than `keys_max`. Keys that are too long to be documents are left out.
    pub(super) fn changed_keys(
        &self,
        baseline: &Baseline,
        keys_max: usize,
    ) -> Result<Option<BTreeSet<Bytes>>> {
        let mut all = BTreeSet::new();
        for prefix in self.schema.disjoint_prefixes() {
            let left = keys_max.saturating_sub(all.len());
            let Some(keys) = self.tree.changed_keys(&user_key(prefix), baseline, self.snapshot, left)? else {
                return Ok(None);
            };
            all.extend(keys.into_iter().map(|key| key.slice(1..)).filter(|key| key.len() <= KEY_BYTES_MAX));
        }
        Ok(Some(all))
    }

    /// Returns the entry of a key if it is a document.
    pub(super) fn entry(&self, key: &[u8]) -> Result<Option<Found>> {
        let found = with_user_key(key, |key| self.tree.get(key, &View::newest().of(self.snapshot)))?;
        Ok(found.filter(|found| self.is_document(key, found)))
    }

    /// Returns the document of an entry, or `None` if all fields of its hash have expired. The inner `None` means that the
    /// values do not fit the schema.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if the memory of this node does not suffice for it.
    pub(super) fn document(&self, key: &[u8], found: &Found) -> Result<Parsed<'_, Option<Option<Document>>>> {
        let extract = |bytes_max| self.extract(key, found, bytes_max);
        parse_within_limit(self.local, extract, |error| matches!(error, Error::TooLarge(_)))
    }

    /// Reads the schema's fields of a key into a document, and fails if that needs more than `bytes_max` of memory.
    /// Returns `None` if all fields of its hash have expired, and `Some(None)` if the values do not fit the schema.
    fn extract(&self, key: &[u8], found: &Found, bytes_max: u64) -> Result<Option<Option<Document>>> {
        let too_large = || {
            let key = key[..key.len().min(128)].escape_ascii();
            Error::TooLarge(format!(
                "the fields of the document '{key}' need more than {bytes_max} bytes of memory"
            ))
        };

        let content = match self.content(key, found, Some(&self.schema.identifiers()), bytes_max) {
            Ok(Some(content)) => content,
            Ok(None) => return Ok(None),
            Err(Error::TooLarge(_)) => return Err(too_large()),
            Err(error) => return Err(error),
        };
        Document::extract(self.schema, &content, bytes_max).map(Some).map_err(|TooLarge| too_large())
    }

    /// Returns the time after which the expiry of a field may change the document of an entry: the earliest among the
    /// schema's fields, or among all fields if the hash has none of the schema's. Returns `None` if none of them expires.
    pub(super) fn next_field_expiry(&self, key: &[u8], found: &Found) -> Result<Option<u64>> {
        let Some(earliest) = self.earliest_field_expiry(found) else { return Ok(None) };

        let fields = self.schema.identifiers();
        let count = fields.len().to_string();
        let command: [&[u8]; 4] = [b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
        let Reply::Array(times) = self.read(&[&command, &fields[..]].concat(), u64::MAX)? else {
            return Ok(Some(earliest));
        };

        // Without a field of the schema, the hash is a document for as long as it has any other.
        if times.iter().all(|time| *time == ABSENT_FIELD) {
            return Ok(Some(earliest));
        }

        // A field that is absent or does not expire has a negative reply, which the conversion rejects.
        let expiry_of =
            |time: &Reply| if let Reply::Integer(time) = time { u64::try_from(*time).ok() } else { None };
        Ok(times.iter().filter_map(expiry_of).min())
    }

    /// Returns whether an entry is a hash that may still store an expired field.
    pub(super) fn has_expired_field(&self, found: &Found) -> bool {
        expired_since(self.earliest_field_expiry(found), self.now_ms).is_some()
    }

    fn earliest_field_expiry(&self, found: &Found) -> Option<u64> {
        if self.schema.key_type() == KeyType::Hash { earliest_field_expiry(&found.value) } else { None }
    }

    /// Returns the value of an entry. Of a hash, only `fields` are read if they are given, and `None` means that all
    /// its fields have expired.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if those have more than `bytes_max`.
    pub(super) fn content(
        &self,
        key: &[u8],
        found: &Found,
        fields: Option<&[&[u8]]>,
        bytes_max: u64,
    ) -> Result<Option<Content>> {
        if self.schema.key_type() == KeyType::Json {
            return Ok(Some(Content::Json(found.value.clone())));
        }

        if self.has_expired_field(found) && self.read(&[b"HLEN", key], u64::MAX)? == Reply::Integer(0) {
            return Ok(None);
        }

        let mut pairs = Vec::new();
        if let Some(fields) = fields {
            let Reply::Array(values) = self.read(&[&[b"HMGET", key], fields].concat(), bytes_max)? else {
                return Ok(None);
            };
            for (field, value) in fields.iter().zip(values) {
                if let Reply::Bulk(value) = value {
                    pairs.push((Bytes::copy_from_slice(field), value));
                }
            }
        } else if let Reply::Map(all) = self.read(&[b"HGETALL", key], bytes_max)? {
            for pair in all {
                if let (Reply::Bulk(field), Reply::Bulk(value)) = pair {
                    pairs.push((field, value));
                }
            }
        }
        Ok(Some(Content::Hash(pairs)))
    }

    /// Evaluates the hash command `words` on the snapshot, and returns its reply. Commands already handle both layouts of
    /// a hash and the expiry of its fields. What the command skips as expired is recorded in `expired`.
    fn read(&self, words: &[&[u8]], reply_bytes_max: u64) -> Result<Reply> {
        let failed = |error: ErrorReply| match error.cause() {
            Cause::TooLarge => Error::TooLarge(error.message().to_owned()),
            _ => Error::Storage(error.message().to_owned()),
        };
        let args = Args::new(words);
        let Run::Data(run) = resolve(args).map_err(failed)?.run else { unreachable!("it reads a hash") };

        let mut view =
            SnapshotView::new(self.local, self.snapshot, Some(self.tree), self.namespace, self.now_ms);
        view.limit_replies(reply_bytes_max);

        let outcome = evaluate(run, args, &view, self.now_ms, &mut Effects::default());
        self.note_expired(view.expired());

        match outcome {
            Ok(Reply::Strings(strings)) => Ok(strings.unpack()),
            Ok(Reply::Error(error)) | Err(Stop::Error(error)) => Err(failed(error)),
            Ok(reply) => Ok(reply),
            Err(Stop::WouldRead | Stop::TooLong) => {
                unreachable!("the view blocks, and the pace is unlimited")
            }
        }
    }
}

//! The stored records of transactions across replica groups. They are entries of a shard's tree, so they are
//! replicated, retracted and transferred like its data.
//!
//! ```text
//! key      := 0x50 · kind (1: prepare, 2: decision) · slot (2, big endian)
//! prepare  := batch · the shard's changes
//! decision := batch · the prepared groups, each with its lock
//! ```

use super::codec::{DecodeError, Field, Reader, fields};
use bytes::{Bytes, BytesMut};
use kvorum_catalog::keys::{KeyKind, with_user_key};
use kvorum_catalog::{Error, Result, ShardId, ShardRange};
use kvorum_commit::{BatchId, Decision, GrantId, Participant, PrepareRecord, Rules, Scope};
use kvorum_engine::{Direction, ScanLimit, Scanned, Tree, View};
use kvorum_history::Stamp;
use kvorum_model::ValueType;
use kvorum_replica::{Transactions, key_hash};
use kvorum_sync::{Epoch, Moment};
use std::collections::BTreeMap;

const KIND: u8 = KeyKind::Transaction as u8;
const PREPARE: u8 = 1;
const DECISION: u8 = 2;
/// The limit for looking for prepare records without blocking.
const QUICK_SCAN: ScanLimit = ScanLimit { entries: 64, bytes: 1 << 20 };

/// The tree key of a record.
pub(crate) type RecordKey = [u8; 4];
/// The content of a prepare record.
pub type PrepareContent = (BatchId<ShardId>, ShardChanges);
/// The content of a decision record.
pub type DecisionContent = (BatchId<ShardId>, Vec<(ShardRange, GrantId)>);

/// What a batch has done in one shard.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ShardChanges {
    pub index: u16,
    /// The keys that the batch has read or written.
    pub used: Scope,
    /// Whether the shard is cleared before the other changes.
    pub clears: bool,
    /// The changes of user keys.
    pub keys: Vec<KeyChange>,
    /// Runs of changed elements, each with the key of their collection.
    pub elements: Vec<(Bytes, Vec<ElementWrite>)>,
    /// The idempotency records, under their tree keys.
    pub requests: Vec<KeyChange>,
    /// The batch's place in the history.
    pub stamp: Stamp,
}
fields!(struct ShardChanges { index, used, clears, keys, elements, requests, stamp });

/// A put, or a delete if there is no value.
#[derive(Debug, Clone, PartialEq)]
pub struct KeyChange {
    pub key: Bytes,
    pub value: Option<Bytes>,
    pub expires_at: Option<u64>,
    pub value_type: ValueType,
}
fields!(struct KeyChange { key, value, expires_at, value_type });

/// An [`ElementChange`](kvorum_model::ElementChange) with its tree key.
#[derive(Debug, Clone, PartialEq, Hash)]
pub struct ElementWrite {
    pub key: Bytes,
    pub value: Option<Bytes>,
    pub was_there: bool,
}
fields!(struct ElementWrite { key, value, was_there });

impl ShardChanges {
    /// Returns the user keys that are written and not deleted, each with its expiry time.
    pub fn puts(&self) -> impl Iterator<Item = (&[u8], Option<u64>)> {
        let puts = self.keys.iter().filter(|change| change.value.is_some());
        puts.map(|change| (&change.key[..], change.expires_at))
    }

    /// Returns the approximate size of the writes, which is zero only if there are none.
    pub fn bytes(&self) -> usize {
        let size = |key: &Bytes, value: &Option<Bytes>| 1 + key.len() + value.as_ref().map_or(0, Bytes::len);
        let keys = self.keys.iter().chain(&self.requests).map(|change| size(&change.key, &change.value));
        let elements =
            self.elements.iter().flat_map(|(_, run)| run).map(|write| size(&write.key, &write.value));
        usize::from(self.clears) + keys.chain(elements).sum::<usize>()
    }

    /// Describes the prepare record with these changes, whose stored form is `content`. That includes the locks of the
    /// keys and idempotency records that it writes, or of everything if it clears the shard.
    pub fn record(&self, shard: ShardId, slot: u16, content: Bytes) -> PrepareRecord<ShardId, Bytes> {
        let keys = self.keys.iter().map(|change| user_lock(&change.key));
        let requests = self.requests.iter().map(|change| lock_of(&change.key));
        let written = if self.clears { Scope::All } else { keys.chain(requests).collect() };
        PrepareRecord { shard, slot, used: self.used.clone(), written, content }
    }
}

/// Returns the hash under which a tree key is locked.
pub(crate) fn lock_of(tree_key: &[u8]) -> u64 {
    key_hash(tree_key).0
}

/// Returns the hash under which a user key is locked, together with its elements.
pub fn user_lock(key: &[u8]) -> u64 {
    with_user_key(key, lock_of)
}

pub fn prepare_key(slot: u16) -> RecordKey {
    let [high, low] = slot.to_be_bytes();
    [KIND, PREPARE, high, low]
}

pub fn decision_key(slot: u16) -> RecordKey {
    let [high, low] = slot.to_be_bytes();
    [KIND, DECISION, high, low]
}

/// Returns `false` only if a tree certainly has no prepare record in `view`. Does not block.
pub fn may_have_prepares(tree: &Tree, view: &View<'_>) -> bool {
    let scan = || {
        tree.scan_cached(&[KIND, PREPARE][..]..&[KIND, DECISION][..], view, Direction::Forward, QUICK_SCAN)?
            .step()
    };
    tree.entries_with(KIND) > 0 && !matches!(scan(), Ok(Scanned::End))
}

/// Returns the lowest stamp of the batches that are prepared in a group.
pub fn lowest_prepared(transactions: &Transactions) -> Option<Stamp> {
    let records = transactions.prepared().values().filter_map(|prepared| prepared.records.first());
    records
        .filter_map(|record| PrepareContent::decode(record.content.clone()).ok())
        .map(|(_, changes)| changes.stamp)
        .min()
}

/// Rebuilds the state of the transactions across replica groups for a group's new leader of `epoch`, from the prepare
/// and decision records in the trees of its shards. The prepared transactions hold their locks again. Blocks.
pub fn recover(shards: ShardRange, trees: &[Tree], epoch: Epoch, now: Moment) -> Result<Transactions> {
    let malformed = |DecodeError(expected)| Error::Storage(format!("a transaction record lacks {expected}"));
    let mut prepared = BTreeMap::<_, Vec<_>>::new();
    let mut decisions = Vec::new();

    for (shard, tree) in shards.iter().zip(trees) {
        for entry in tree.range(&[KIND][..]..&[KIND + 1][..], &View::newest(), Direction::Forward)? {
            let (key, content) = entry.map(|(key, found)| (key, found.value))?;
            match key[..] {
                [_, PREPARE, high, low] => {
                    let (batch, changes) = PrepareContent::decode(content.clone()).map_err(malformed)?;
                    let slot = u16::from_be_bytes([high, low]);
                    prepared.entry(batch).or_default().push(changes.record(shard, slot, content));
                }
                [_, DECISION, high, low] => {
                    let (batch, _) = DecisionContent::decode(content.clone()).map_err(malformed)?;
                    let slot = u16::from_be_bytes([high, low]);
                    decisions.push(Decision { slot, batch, content, pending: None, since: now });
                }
                _ => return Err(malformed(DecodeError("a known kind"))),
            }
        }
    }

    Ok(Participant::recover(epoch, Rules::default(), prepared, decisions, now))
}

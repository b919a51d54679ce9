//! Element records, which list the entries of an expanded collection that one commit has written. Numbers are big
//! endian.
//!
//! ```text
//! key   = 0x60 · 3 · op id 8 · incarnation 10
//! value = (kind of the tree key 1 · length 2 · name)…
//! ```
//!
//! A record is optional: without one, a reader treats the whole collection as changed. Release 0.3.0 neither writes nor
//! reads them, and they expire like change records.

use crate::window::KIND;
use bytes::{Buf, BufMut};
use kvorum_engine::Version;
use kvorum_model::{ELEMENT_KIND, Incarnation, OWNER_KIND, PURGE_KIND, entry_name, incarnation_of};
use std::collections::{BTreeMap, BTreeSet};

const ELEMENTS: u8 = 3;
/// The size of the names in one shard beyond which a commit has no element records.
const BYTES_MAX: usize = 4 << 20;

/// The entries of expanded collections that one commit writes in one shard.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChangedElements {
    collections: BTreeMap<Incarnation, Collection>,
    bytes: usize,
}

#[derive(Debug, Clone, Default)]
struct Collection {
    names: Vec<u8>,
    /// The estimated size of the collection, if the commit writes its key.
    bytes: Option<u64>,
    has_new_owner: bool,
}

pub(crate) fn key_of(op: Version, incarnation: Incarnation) -> Vec<u8> {
    [&[KIND, ELEMENTS], &op.to_be_bytes()[..], incarnation.as_bytes()].concat()
}

/// Returns the tree keys that a record lists, or `None` if it is malformed.
pub(crate) fn decode(mut record: &[u8], incarnation: Incarnation) -> Option<BTreeSet<Vec<u8>>> {
    let mut keys = BTreeSet::new();
    while let Ok(kind) = record.try_get_u8() {
        let length = usize::from(record.try_get_u16().ok()?);
        keys.insert([&[kind], incarnation.as_bytes(), record.split_off(..length)?].concat());
    }
    Some(keys)
}

impl ChangedElements {
    /// Notes that the commit writes the key of a collection of about this size.
    pub(crate) fn add_collection(&mut self, incarnation: Incarnation, bytes: u64) {
        self.collections.entry(incarnation).or_default().bytes = Some(bytes);
    }

    /// Notes a written tree key, if it belongs to a collection. An owner entry only marks that the collection gets a key.
    /// The kind, length and name of any other entry are appended to the collection's record, until all records together
    /// exceed `BYTES_MAX`. The commit then has no element records.
    pub(crate) fn add_entry(&mut self, tree_key: &[u8]) {
        let Some(&kind @ (ELEMENT_KIND | OWNER_KIND | PURGE_KIND)) = tree_key.first() else { return };
        let Some(incarnation) = incarnation_of(tree_key) else { return };

        let collection = self.collections.entry(incarnation).or_default();
        let name = entry_name(tree_key);
        if kind == OWNER_KIND {
            collection.has_new_owner = true;
        } else if self.bytes <= BYTES_MAX {
            self.bytes += 3 + name.len();
            collection.names.put_u8(kind);
            collection.names.put_u16(name.len() as u16);
            collection.names.put_slice(name);
        }
    }

    pub(crate) fn omit_records(&mut self) {
        self.bytes = usize::MAX;
    }

    /// Returns the size of the collections that get a key in this commit, but were stored up to the version `before`.
    pub(crate) fn published_bytes(&self, before: Version) -> u64 {
        self.collections
            .range(..=Incarnation::new(before, u16::MAX))
            .filter(|(_, collection)| collection.has_new_owner)
            .filter_map(|(_, collection)| collection.bytes)
            .sum()
    }

    /// Returns the key and the value of each record. New collections need none, because they are read whole.
    pub(crate) fn records(&self, before: Version, op: Version) -> impl Iterator<Item = (Vec<u8>, &[u8])> {
        // A collection that was created across groups has an id above all versions, so both bounds are needed.
        let is_new =
            move |id| Incarnation::new(before, u16::MAX) < id && id <= Incarnation::new(op, u16::MAX);
        let changed = self.collections.iter().filter(move |(id, collection)| {
            !is_new(**id) && collection.bytes.is_some() && self.bytes <= BYTES_MAX
        });
        changed.map(move |(incarnation, collection)| (key_of(op, *incarnation), &collection.names[..]))
    }
}

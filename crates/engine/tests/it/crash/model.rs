//! The reference model of the store: a plain list of all writes, which is evaluated anew for every query.

use kvorum_engine::{Sequence, TreeId, Version};
use std::collections::BTreeMap;
use std::fmt;

/// One operation of a batch.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Op {
    Put { key: Vec<u8>, version: Version, value: Vec<u8>, expires_at: Option<u64>, tag: u8 },
    Delete { key: Vec<u8>, version: Version },
    Retract { key: Vec<u8>, version: Version },
    Clear { version: Version },
    RetractClear { version: Version },
    Note { version: Version, bytes: Vec<u8> },
    RetractNote { version: Version },
}

/// An operation and its position in the global order.
#[derive(Debug, Clone)]
struct Entry {
    sequence: Sequence,
    /// The first sequence of the operation's batch.
    batch: Sequence,
    op: Op,
}

/// The entry that a view sees for a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Seen {
    Value { version: Version, value: Vec<u8>, expires_at: Option<u64>, tag: u8 },
    Tombstone { version: Version },
}

/// The selection of entries that a read of the model sees: the highest version, the hidden versions, and the
/// last sequence.
#[derive(Debug, Clone)]
pub(crate) struct ModelView {
    pub(crate) at: Version,
    pub(crate) hidden: Vec<Version>,
    pub(crate) upto: Sequence,
}

/// The model of a tree.
#[derive(Debug, Clone, Default)]
pub(crate) struct ModelTree {
    pub(crate) newest_only: bool,
    pub(crate) floor: Version,
    pub(crate) present_floor: Version,
    /// Values that expired at or before this time may have left the present.
    pub(crate) expired_by: u64,
    pub(crate) tombstone_floor: Version,
    pub(crate) notes_from: Version,
    /// Values that expired at or before this time may have become tombstones.
    pub(crate) expiry_floor: u64,
    entries: Vec<Entry>,
}

/// The model of the store.
#[derive(Debug, Clone, Default)]
pub(crate) struct Model {
    pub(crate) names: BTreeMap<String, TreeId>,
    pub(crate) trees: BTreeMap<TreeId, ModelTree>,
    /// The last sequences of all batches.
    batches: Vec<Sequence>,
}

impl ModelView {
    fn admits(&self, version: Version, sequence: Sequence) -> bool {
        version <= self.at && sequence <= self.upto && !self.hidden.contains(&version)
    }
}

impl ModelTree {
    /// Removes the differences that compaction may cause from a result: values that expired at or before
    /// `expiry_floor` become tombstones, and tombstones that may be dropped become `None`.
    pub(crate) fn shown(&self, seen: Option<Seen>) -> Option<Seen> {
        let version = match &seen {
            Some(Seen::Value { version, expires_at: Some(at), .. }) if *at <= self.expiry_floor => *version,
            Some(Seen::Tombstone { version }) => *version,
            _ => return seen,
        };
        // Shadowed tombstones of a tree without history may be gone too.
        let forgettable = self.newest_only || version <= self.tombstone_floor;
        (!forgettable).then_some(Seen::Tombstone { version })
    }

    /// Returns the model for a reader that does not ask for the past.
    pub(crate) fn of_present(&self) -> ModelTree {
        let tombstone_floor = match self.present_floor {
            0 => self.tombstone_floor,
            floor => self.tombstone_floor.max(floor).max(self.floor),
        };
        ModelTree { tombstone_floor, expiry_floor: self.expired_by, ..self.clone() }
    }

    pub(crate) fn new(newest_only: bool) -> ModelTree {
        ModelTree { newest_only, ..ModelTree::default() }
    }

    /// Returns the entry that the view sees for a key.
    pub(crate) fn seen(&self, key: &[u8], look: &ModelView) -> Option<Seen> {
        let mut newest: BTreeMap<Version, &Entry> = BTreeMap::new();
        for entry in self.entries.iter().filter(|entry| key_of(&entry.op).is_some_and(|(k, _)| k == key)) {
            let (_, version) = key_of(&entry.op)?;
            if look.admits(version, entry.sequence) {
                newest.insert(version, entry);
            }
        }
        let best = newest.into_iter().rev().find(|(_, entry)| !matches!(entry.op, Op::Retract { .. }));
        let cleared = self.cleared(look);
        match (best, cleared) {
            (Some((version, entry)), Some((clear, batch)))
                if version > clear || (version == clear && entry.sequence >= batch) =>
            {
                seen(&entry.op)
            }
            (_, Some((version, _))) => Some(Seen::Tombstone { version }),
            (Some((_, entry)), None) => seen(&entry.op),
            (None, None) => None,
        }
    }

    /// Returns the version of the highest clear (a tombstone for the whole tree) that is in effect for a
    /// reader, and the first sequence of its batch. Entries of that version from that batch on are kept.
    fn cleared(&self, look: &ModelView) -> Option<(Version, Sequence)> {
        let mut newest = BTreeMap::new();
        for entry in &self.entries {
            if let Op::Clear { version } | Op::RetractClear { version } = entry.op
                && look.admits(version, entry.sequence)
            {
                newest.insert(version, (entry.batch, matches!(entry.op, Op::Clear { .. })));
            }
        }
        newest
            .into_iter()
            .rev()
            .find(|(_, (_, clears))| *clears)
            .map(|(version, (batch, _))| (version, batch))
    }

    /// Returns the notes (the caller's opaque records) that the store must still hold, highest version first.
    pub(crate) fn notes(&self, upto: Sequence) -> Vec<(Version, Vec<u8>)> {
        let mut notes = BTreeMap::new();
        for entry in self.entries.iter().filter(|entry| entry.sequence <= upto) {
            match &entry.op {
                Op::Note { version, bytes } => drop(notes.insert(*version, bytes.clone())),
                Op::RetractNote { version } => drop(notes.remove(version)),
                _ => {}
            }
        }
        notes.into_iter().rev().filter(|(version, _)| *version >= self.notes_from).collect()
    }

    /// Returns all keys that any operation has used.
    pub(crate) fn keys(&self) -> Vec<Vec<u8>> {
        let mut keys: Vec<_> =
            self.entries.iter().filter_map(|entry| key_of(&entry.op)).map(|(key, _)| key.to_vec()).collect();
        keys.sort();
        keys.dedup();
        keys
    }
}

impl Model {
    /// Records an accepted batch whose last sequence is `last`.
    pub(crate) fn write(&mut self, last: Sequence, ops: &[(TreeId, Op)]) {
        let first = last + 1 - ops.len() as u64;
        assert_eq!(first, self.last() + 1, "sequences are dense");
        for (sequence, (tree, op)) in (first..).zip(ops) {
            if let Some(tree) = self.trees.get_mut(tree) {
                tree.entries.push(Entry { sequence, batch: first, op: op.clone() });
            }
        }
        self.batches.push(last);
    }

    /// Returns the last sequence.
    pub(crate) fn last(&self) -> Sequence {
        self.batches.last().copied().unwrap_or(0)
    }

    /// Discards the operations after `last`, which a crash has lost.
    pub(crate) fn cut(&mut self, last: Sequence) {
        assert!(last == 0 || self.batches.contains(&last), "half a batch: the store ends at {last}");
        self.batches.retain(|&batch| batch <= last);
        for tree in self.trees.values_mut() {
            tree.entries.retain(|entry| entry.sequence <= last);
        }
    }
}

fn key_of(op: &Op) -> Option<(&[u8], Version)> {
    match op {
        Op::Put { key, version, .. } | Op::Delete { key, version } | Op::Retract { key, version } => {
            Some((key, *version))
        }
        _ => None,
    }
}

fn seen(op: &Op) -> Option<Seen> {
    match op {
        Op::Put { version, value, expires_at, tag, .. } => {
            Some(Seen::Value { version: *version, value: value.clone(), expires_at: *expires_at, tag: *tag })
        }
        Op::Delete { version, .. } => Some(Seen::Tombstone { version: *version }),
        _ => None,
    }
}

impl fmt::Debug for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match self {
            Op::Put { key, version, value, .. } => {
                write!(f, "put {} @{version} {} B", text(key), value.len())
            }
            Op::Delete { key, version } => write!(f, "delete {} @{version}", text(key)),
            Op::Retract { key, version } => write!(f, "retract {} @{version}", text(key)),
            Op::Clear { version } => write!(f, "clear @{version}"),
            Op::RetractClear { version } => write!(f, "retract clear @{version}"),
            Op::Note { version, .. } => write!(f, "note @{version}"),
            Op::RetractNote { version } => write!(f, "retract note @{version}"),
        }
    }
}

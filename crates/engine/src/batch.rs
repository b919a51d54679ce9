//! Write batches: operations on any trees of a store that are applied atomically.
//!
//! Operations are encoded as they are added, so the finished batch *is* the log record.

use crate::error::{Error, Result};
use crate::record::{self, Operation};
use crate::tree::{Tree, TreeState};
use crate::types::{KEY_BYTES_MAX, Kind, Space, TreeId, Version};
use std::sync::Arc;

/// Metadata stored with a value or a tombstone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Attributes {
    /// The expiry time, in the caller's unit of time. The store ignores it until the expiry floor passes it.
    pub expires_at: Option<u64>,
    /// A byte that the store does not interpret.
    pub tag: u8,
}

/// The number of bytes that a deleting batch may add for the caller's bookkeeping, such as a timestamp or a
/// replication log entry.
const FREES_BESIDE_BYTES_MAX: u64 = 4 << 10;

const TREE_HINTS: usize = 32;

/// Operations on any trees of one store that are applied atomically.
///
/// Limits are not enforced until [`Store::write`](crate::Store::write), which rejects the whole batch if any
/// operation exceeds one.
#[derive(Default)]
pub struct Batch {
    pub(crate) record: Vec<u8>,
    pub(crate) operations: u64,
    pub(crate) trees: Vec<BatchTree>,
    /// A lookup cache for `trees`, indexed by the tree id modulo its length. Each slot holds a position in `trees` plus
    /// one, or 0 if it is empty.
    tree_hints: [u32; TREE_HINTS],
    /// The key hash of each operation that has a key, in order.
    pub(crate) hashes: Vec<u64>,
    /// For each hash, the index of its tree in `trees`.
    pub(crate) hashed_trees: Vec<u32>,
    pub(crate) longest_value: u64,
    pub(crate) error: Option<Error>,
    /// The bytes that the batch adds, and the bytes of the keys that it deletes.
    added_bytes: u64,
    deleted_bytes: u64,
    /// Whether trees without history accept versions as old as tombstones that were already purged. Set by
    /// `take_over`, for data that is copied from another replica.
    pub(crate) takes_over: bool,
    last: record::Last,
}

/// One tree that a batch touches.
pub(crate) struct BatchTree {
    pub(crate) state: Arc<TreeState>,
    /// The lowest version that the batch writes or retracts in this tree. It must be above the tree's floor,
    /// the version at or below which writes are rejected.
    pub(crate) lowest: Version,
    /// Set by [`Batch::supersede`].
    pub(crate) supersedes: bool,
}

impl Batch {
    /// Creates an empty batch.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Creates an empty batch with the given capacity in [bytes](Batch::bytes).
    pub fn with_capacity(bytes: usize) -> Batch {
        Batch { record: Vec::with_capacity(bytes), ..Batch::default() }
    }

    /// Writes a value at a version.
    pub fn put(&mut self, tree: &Tree, key: &[u8], version: Version, value: &[u8], attributes: Attributes) {
        self.longest_value = self.longest_value.max(value.len() as u64);
        self.add(tree, (Space::Data, Kind::Value), key, version, value, attributes);
    }

    /// Writes a tombstone for the key at a version.
    pub fn delete(&mut self, tree: &Tree, key: &[u8], version: Version, attributes: Attributes) {
        self.add(tree, (Space::Data, Kind::Tombstone), key, version, &[], attributes);
    }

    /// Retracts the write of exactly this key and version. A later write of the same pair is not affected.
    pub fn retract(&mut self, tree: &Tree, key: &[u8], version: Version) {
        self.add(tree, (Space::Data, Kind::Retract), key, version, &[], Attributes::default());
    }

    /// Deletes the whole tree up to a version, in constant time. Writes of this batch at the same version are
    /// kept.
    pub fn clear(&mut self, tree: &Tree, version: Version) {
        self.add_clear(tree, Kind::Clear, version, 0);
    }

    /// Deletes everything below a version, in constant time. Unlike [`Batch::clear`], it keeps all
    /// writes at that version, including those of earlier batches. Use it to apply a clear from a
    /// [`Delta`](crate::Delta), which the tree may already have received together with its writes.
    pub fn clear_below(&mut self, tree: &Tree, version: Version) {
        self.add_clear(tree, Kind::Clear, version, record::CLEAR_BELOW_TAG);
    }

    /// Undoes the deletion of the whole tree that `Batch::clear` wrote at this version.
    pub fn retract_clear(&mut self, tree: &Tree, version: Version) {
        self.add_clear(tree, Kind::Retract, version, 0);
    }

    fn add_clear(&mut self, tree: &Tree, kind: Kind, version: Version, tag: u8) {
        self.add(tree, (Space::Clears, kind), &[], version, &[], Attributes { expires_at: None, tag });
    }

    /// Stores a note: opaque bytes indexed by version, separate from the keys. It is kept until
    /// [`Tree::retain_notes_from`] releases it.
    pub fn note(&mut self, tree: &Tree, version: Version, note: &[u8]) {
        self.longest_value = self.longest_value.max(note.len() as u64);
        self.add(tree, (Space::Notes, Kind::Note), &[], version, note, Attributes::default());
    }

    /// Removes the opaque record that `Batch::note` stored under this version.
    pub fn retract_note(&mut self, tree: &Tree, version: Version) {
        self.add(tree, (Space::Notes, Kind::Retract), &[], version, &[], Attributes::default());
    }

    /// Marks the batch as data copied from another replica of a tree. A tree without history
    /// ([`TreeSettings::newest_only`](crate::TreeSettings::newest_only)) then accepts versions as old as
    /// tombstones that were already purged. The caller must know that the data was not deleted, because the
    /// store cannot check this.
    pub fn take_over(&mut self) {
        self.takes_over = true;
    }

    /// Declares that the older versions of the keys that this batch writes in `tree` are no longer needed, except by
    /// snapshots. Rewriting a key that has been read is then much cheaper, because only its last value reaches the memtable.
    ///
    /// Once a later such batch writes only higher versions, the store may raise the tree's [floor](Tree::set_floor) to
    /// the versions that this one has written.
    #[inline]
    pub fn supersede(&mut self, tree: &Tree) {
        let index = self.tree_index(tree);
        self.trees[index].supersedes = true;
    }

    /// Empties the batch but keeps its memory, so that reusing it does not allocate.
    pub fn reset(&mut self) {
        let Batch {
            record,
            operations,
            trees,
            tree_hints,
            hashes,
            hashed_trees,
            longest_value,
            error,
            added_bytes,
            deleted_bytes,
            takes_over,
            last,
        } = self;

        record.clear();
        trees.clear();
        tree_hints.fill(0);
        hashes.clear();
        hashed_trees.clear();

        *operations = 0;
        *longest_value = 0;
        *error = None;
        *last = record::Last::default();
        *added_bytes = 0;
        *deleted_bytes = 0;
        *takes_over = false;
    }

    /// Returns whether the batch deletes data and adds very little. Such a batch is accepted on a full disk.
    pub(crate) fn frees(&self) -> bool {
        self.deleted_bytes > 0 && self.added_bytes <= FREES_BESIDE_BYTES_MAX + self.deleted_bytes * 2
    }

    /// Returns whether the batch has no operations.
    pub fn is_empty(&self) -> bool {
        self.operations == 0
    }

    /// Returns the number of operations. Each takes one sequence number.
    pub fn len(&self) -> usize {
        usize::try_from(self.operations).unwrap_or(usize::MAX)
    }

    /// Returns the size of the batch in the log, in bytes.
    pub fn bytes(&self) -> usize {
        self.record.len()
    }

    /// Encodes an operation. If its key is too long, records the error for [`Batch::check`] instead.
    fn add(
        &mut self,
        tree: &Tree,
        (space, kind): (Space, Kind),
        key: &[u8],
        version: Version,
        payload: &[u8],
        attributes: Attributes,
    ) {
        if key.len() > KEY_BYTES_MAX {
            self.error.get_or_insert(Error::TooLarge {
                what: "key",
                size: key.len() as u64,
                limit: KEY_BYTES_MAX as u64,
                setting: "a fixed limit",
            });
            return;
        }

        let index = self.tree_index(tree);
        let entry = &mut self.trees[index];
        // Notes (the caller's opaque records, stored by version) may be written at any version, so they are
        // left out of the check against the tree's floor.
        if space != Space::Notes {
            entry.lowest = entry.lowest.min(version);
        }

        let Attributes { expires_at, tag } = attributes;
        let operation = Operation { tree: tree.id(), space, kind, version, expires_at, tag, key, payload };
        let bytes = key.len() as u64 + payload.len() as u64;
        match kind {
            // The 1 makes a clear count as a deletion, although it has no key.
            Kind::Tombstone | Kind::Clear => self.deleted_bytes += bytes + 1,
            _ => self.added_bytes += bytes,
        }

        record::push(&mut self.record, &mut self.last, &operation);
        // Only operations on data have a key. It is hashed for the memtable's index now, before the batch is written.
        if space == Space::Data {
            self.hashes.push(tree.index_hash(key));
            self.hashed_trees.push(index as u32);
        }
        self.operations += 1;
    }

    /// Returns the index of a tree in `trees`, and adds the tree if the batch does not touch it yet.
    fn tree_index(&mut self, tree: &Tree) -> usize {
        let is_same_tree = |other: &BatchTree| Arc::ptr_eq(&other.state, tree.state());
        let hint = &mut self.tree_hints[tree.id() as usize % TREE_HINTS];

        // A hint is an index plus one, and may be that of another tree with the same slot. An empty slot (0) means that
        // the tree is not in the batch yet, so no search is needed.
        if let Some(hinted_index) = hint.checked_sub(1) {
            if self.trees.get(hinted_index as usize).is_some_and(is_same_tree) {
                return hinted_index as usize;
            }
            if let Some(index) = self.trees.iter().rposition(is_same_tree) {
                *hint = index as u32 + 1;
                return index;
            }
        }

        self.trees.push(BatchTree {
            state: Arc::clone(tree.state()),
            lowest: Version::MAX,
            supersedes: false,
        });
        *hint = self.trees.len() as u32;
        self.trees.len() - 1
    }

    /// Returns the index of a tree in `trees`.
    pub(crate) fn index_of(&self, tree: TreeId) -> Result<usize> {
        let index = self.trees.iter().position(|other| other.state.id == tree);
        index.ok_or_else(|| {
            Error::Invalid("a batch's record refers to a tree that is not in the batch".into())
        })
    }

    /// Checks the batch against the size limits, and returns any error that was recorded while it was built.
    pub(crate) fn check(&self, batch_limit: u64, value_limit: u64) -> Result<()> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }

        if self.longest_value > value_limit {
            return Err(Error::TooLarge {
                what: "value",
                size: self.longest_value,
                limit: value_limit,
                setting: "max_value_bytes",
            });
        }

        let size = self.record.len() as u64;
        if size > batch_limit {
            return Err(Error::TooLarge {
                what: "batch",
                size,
                limit: batch_limit,
                setting: "write_buffer_bytes",
            });
        }
        Ok(())
    }
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Batch")
            .field("operations", &self.operations)
            .field("bytes", &self.record.len())
            .finish()
    }
}

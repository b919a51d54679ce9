//! Expanded collections, in which each element has its own entry in the tree of the collection's shard.
//!
//! ```text
//! tree key                                        value
//! 0x20 · incarnation 10 · space 1 · rest          an element
//! 0x21 · incarnation 10                           the user key: the owner record
//! 0x22 · incarnation 10 [· space 1 · from]        number of entries covered [· end]: a purge marker
//! ```
//!
//! The metadata entry under the user key refers to the incarnation ([`Expanded`]). Every command that changes
//! an element also writes that entry, so its version is the version of the whole collection.

mod access;
mod bit_pages;
mod builder;
mod by_name;
mod change_totals;
mod changes;
mod choice;
mod compact_size;
mod copy;
mod cursor;
pub(crate) mod difference;
pub(crate) mod edits;
mod empty_ranges;
mod entry_size;
mod expanded;
mod field_times;
mod list;
mod long_reply;
mod members;
mod merge;
mod name;
mod operands;
mod pages;
mod part;
pub(crate) mod patch;
mod range;
mod range_reply;
mod result;
mod runs;
mod sample;
mod set_merge;
mod small;
mod span;
mod sparse;
mod ties;
mod tree_key;
mod whole;

pub(crate) use bit_pages::StoredFilter;
pub(crate) use builder::Builder;
pub(crate) use by_name::{ByName, PerName, read_each};
pub use changes::{ElementChange, ElementChanges, covered};
pub(crate) use choice::Choice;
pub use compact_size::{compact_element_bytes, compact_value_bytes};
pub(crate) use entry_size::expanded_bytes_min;
pub(crate) use expanded::{Expanded, put_varint, varint};
pub(crate) use field_times::{Due, DueTimes, FIELD_TIME_MAX};
pub use field_times::{earliest_field_expiry, key_expiry};
pub(crate) use list::{End, List};
pub(crate) use long_reply::PageItems;
pub use long_reply::{LongReply, LongReplyFn};
pub use merge::{Visit, merge_changes};
pub use name::is_named_by_key;
pub(crate) use operands::{Operand, ResultBound};
pub(crate) use pages::Text;
pub(crate) use pages::pages_of;
pub use pages::string_bytes;
pub(crate) use part::{INDEPENDENT_POPS_MEMBERS_MAX, Part, ScoreRange, SortedPart};
pub(crate) use range::{NameLimit, NameRange};
pub(crate) use sample::Sample;
pub(crate) use set_merge::{MergedMember, SetMerge};
pub(crate) use small::{INTEGERS_MAX, SHORT_BYTES_MAX, in_reply_order, sort_if_intset};

pub use tree_key::TreeKey;

/// The first byte of an element's tree key.
pub const ELEMENT_KIND: u8 = 0x20;
/// The first byte of the storage key of an owner record, which maps a collection's id back to its user key.
pub const OWNER_KIND: u8 = 0x21;
/// The first byte of the storage key of a purge marker, which lets compaction drop a range of a collection's
/// elements.
pub const PURGE_KIND: u8 = 0x22;

/// The size in bytes of an incarnation, the id that prefixes the storage keys of a collection's elements.
const INCARNATION_BYTES: usize = 10;
/// The size in bytes of the log entry id (op id) with which a collection's id (incarnation) begins.
const OP_ID_BYTES: usize = 8;
/// The length of the common prefix of the storage keys of a collection's elements: a marker byte, the
/// collection's id, and a byte for the kind of entry.
const REST: usize = 2 + INCARNATION_BYTES;

/// The id of one lifetime of a collection that is stored with one entry per element. It is never reused: it
/// consists of the id (op id) of the log entry that creates the collection, and an index within that entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Incarnation([u8; INCARNATION_BYTES]);

impl Incarnation {
    /// Creates the id of the `index`th collection that the log entry `op_id` creates.
    pub fn new(op_id: u64, index: u16) -> Incarnation {
        let mut bytes = [0; INCARNATION_BYTES];
        let (op_bytes, index_bytes) = bytes.split_at_mut(OP_ID_BYTES);
        op_bytes.copy_from_slice(&op_id.to_be_bytes());
        index_bytes.copy_from_slice(&index.to_be_bytes());
        Incarnation(bytes)
    }

    /// Returns a placeholder for the `index`th collection id that a command requests before the id of its log
    /// entry is known. No real log entry has the id used here.
    pub(crate) fn requested(index: u16) -> Incarnation {
        Incarnation::new(u64::MAX, index)
    }

    /// Whether this collection id is a placeholder, because the id of the log entry that creates the
    /// collection is not known yet. No elements are stored under a placeholder.
    pub fn is_requested(self) -> bool {
        self.0.starts_with(&u64::MAX.to_be_bytes())
    }

    /// Returns the collection id as it is encoded in the keys of elements and in the collection's metadata.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Decodes the collection id (incarnation) at the start of `bytes`.
    pub fn read(bytes: &[u8]) -> Option<Incarnation> {
        bytes.first_chunk().copied().map(Incarnation)
    }

    /// Returns the id of the log entry that created the collection.
    pub fn op_id(self) -> u64 {
        self.0.first_chunk().copied().map_or(0, u64::from_be_bytes)
    }

    /// Returns the index that distinguishes collections created by the same log item (write transaction).
    pub(crate) fn index(self) -> u16 {
        self.0.last_chunk().copied().map_or(0, u16::from_be_bytes)
    }
}

/// A byte in the key of an element that separates the kinds of entries of one collection, such as the members
/// of a sorted set by name and by score.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Space(pub(crate) u8);

impl Space {
    /// The fields of a hash that have their own expiry, by the hashes of their names.
    pub(crate) const FIELD_TIMES: Space = Space(b'E');
    /// The fields of a hash that have their own expiry, by expiry time.
    pub(crate) const DUE_FIELDS: Space = Space(b'T');
    /// Fields of a hash, by the hashes of their names.
    pub(crate) const FIELDS: Space = Space(b'F');
    /// Elements of a list, by position.
    pub(crate) const LIST: Space = Space(b'L');
    /// The entries that record which ranges of positions a list with gaps occupies.
    pub(crate) const RUNS: Space = Space(b'R');
    /// The fixed-size chunks (pages) of a long string or a Bloom filter, by page number.
    pub(crate) const PAGES: Space = Space(b'B');
    /// Members of a set or sorted set, by the hashes of their names.
    pub(crate) const MEMBERS: Space = Space(b'M');
    /// Members of a sorted set, by score.
    pub(crate) const SCORES: Space = Space(b'Z');
    /// Entries of a stream, by id.
    pub(crate) const STREAM: Space = Space(b'S');

    /// Pending entries of a stream's groups, by id.
    pub(crate) const PENDING: Space = Space(b'P');
    /// The pending entries of a stream's consumer groups, by consumer. This byte must directly follow that of
    /// `PENDING`, which has the same entries by id.
    pub(crate) const PENDING_BY_CONSUMER: Space = Space(b'Q');
}

/// The storage key of one element.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElementKey<'k> {
    owner: &'k [u8],
    tree_key: TreeKey,
}

impl<'k> ElementKey<'k> {
    /// Creates the key of an element of the collection under the user key `owner`. The parts of `rest` are
    /// concatenated to form the suffix.
    #[inline]
    pub(crate) fn new(
        owner: &'k [u8],
        incarnation: Incarnation,
        space: Space,
        rest: &[&[u8]],
    ) -> ElementKey<'k> {
        ElementKey { owner, tree_key: TreeKey::joined(&prefix(incarnation, space), rest) }
    }

    /// The user key of the collection: its shard stores the element.
    pub fn owner(&self) -> &'k [u8] {
        self.owner
    }

    /// Whether the element's collection is new and still has a placeholder id, so that the element cannot be
    /// in storage yet.
    pub fn is_requested(&self) -> bool {
        incarnation_of(&self.tree_key).is_some_and(Incarnation::is_requested)
    }

    /// Returns whether this is the key of an element of a list.
    #[inline]
    pub fn is_in_list(&self) -> bool {
        self.tree_key.get(REST - 1) == Some(&Space::LIST.0)
    }

    /// The whole key in the shard's tree.
    pub fn tree_key(&self) -> &[u8] {
        &self.tree_key
    }
}

/// Returns the start that the keys of a collection's entries of one kind have in common.
#[inline]
fn prefix(incarnation: Incarnation, space: Space) -> [u8; REST] {
    let mut bytes = [ELEMENT_KIND; REST];
    bytes[1..REST - 1].copy_from_slice(&incarnation.0);
    bytes[REST - 1] = space.0;
    bytes
}

fn first_key(incarnation: Incarnation, space: Space) -> TreeKey {
    TreeKey::joined(&prefix(incarnation, space), &[])
}

/// Returns an element's storage key without the prefix that identifies its collection and the kind of entry.
pub fn rest_of(tree_key: &[u8]) -> &[u8] {
    tree_key.get(REST..).unwrap_or_default()
}

/// Returns whether this is the tree key of a sorted set's by-score entry, or a bound of a range of such
/// entries.
pub fn is_by_score(tree_key: &[u8]) -> bool {
    tree_key.get(REST - 1) == Some(&Space::SCORES.0)
}

/// Returns the collection id (incarnation) in a collection's stored value, or `None` if the value holds the
/// elements themselves.
pub fn incarnation_in(value: &[u8]) -> Option<Incarnation> {
    Expanded::incarnation(value)
}

/// Returns the element count in a collection's stored value, or `None` unless the collection stores its
/// elements as separate entries.
pub fn count_in(value: &bytes::Bytes) -> Option<u64> {
    Expanded::read(value, None).map(|all| all.count)
}

/// Returns the collection id (incarnation) in the storage key of an element, or of one of the collection's
/// bookkeeping entries.
pub fn incarnation_of(tree_key: &[u8]) -> Option<Incarnation> {
    Incarnation::read(tree_key.get(1..)?)
}

/// A key range over one kind of a collection's entries, such as a sorted set's members by score, in key order
/// or backwards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElementRange<'k> {
    owner: &'k [u8],
    /// The inclusive lower bound, as a tree key.
    low: TreeKey,
    /// The exclusive upper bound, as a tree key.
    high: TreeKey,
    is_backward: bool,
    limit: usize,
}

impl<'k> ElementRange<'k> {
    /// Returns the range with the [bounds](ElementRange::bounds) `low` and `high` in the collection under `owner`.
    pub fn between(owner: &'k [u8], low: &[u8], high: &[u8], is_backward: bool) -> ElementRange<'k> {
        ElementRange { owner, low: low.into(), high: high.into(), is_backward, limit: usize::MAX }
    }

    /// Returns the range of all entries of one kind (`space`) in a collection, such as a sorted set's members
    /// by score.
    pub(crate) fn all(owner: &'k [u8], incarnation: Incarnation, space: Space) -> ElementRange<'k> {
        let low = first_key(incarnation, space);
        let high = first_key(incarnation, Space(space.0 + 1));
        ElementRange { owner, low, high, is_backward: false, limit: usize::MAX }
    }

    /// Returns the tree key of the element whose key without the common prefix is `rest`.
    pub fn key(&self, rest: &[u8]) -> TreeKey {
        TreeKey::joined(self.low.get(..REST).unwrap_or(&self.low), &[rest])
    }

    /// Sets an inclusive lower bound at the key suffix `rest`.
    #[must_use]
    pub(crate) fn from(mut self, rest: &[u8]) -> Self {
        self.low = self.key(rest);
        self
    }

    /// Sets an exclusive lower bound at the key suffix `rest`.
    #[must_use]
    pub(crate) fn after(mut self, rest: &[u8]) -> Self {
        self.low = self.key(rest);
        self.low.push(0);
        self
    }

    /// Sets an inclusive upper bound at the key suffix `rest`.
    #[must_use]
    pub(crate) fn up_to(mut self, rest: &[u8]) -> Self {
        self.high = self.key(rest);
        self.high.push(0);
        self
    }

    /// Sets an exclusive upper bound at the key suffix `rest`.
    #[must_use]
    pub(crate) fn before(mut self, rest: &[u8]) -> Self {
        self.high = self.key(rest);
        self
    }

    /// Restricts the range to the elements that follow the key suffix `rest` in the direction of the scan.
    #[must_use]
    pub fn beyond(self, rest: &[u8]) -> Self {
        if self.is_backward { self.before(rest) } else { self.after(rest) }
    }

    /// Makes the range run from the last element to the first.
    #[must_use]
    pub(crate) fn backward(mut self) -> Self {
        self.is_backward = true;
        self
    }

    /// Limits the range to `elements` elements. A view need not read more than these from the disk.
    #[must_use]
    pub fn limit(mut self, elements: usize) -> Self {
        self.limit = elements;
        self
    }

    /// Returns this range with the tree keys `low` (inclusive) and `high` (exclusive) as its bounds.
    #[must_use]
    pub fn within(&self, low: &[u8], high: &[u8]) -> ElementRange<'k> {
        let Self { owner, is_backward, limit, .. } = *self;
        ElementRange { owner, low: low.into(), high: high.into(), is_backward, limit }
    }

    /// Returns the unbounded, ascending range over the same collection and the same kind of entries (space).
    #[must_use]
    pub fn whole(&self) -> ElementRange<'k> {
        let space = Incarnation::read(self.low.get(1..).unwrap_or_default()).zip(self.space());
        match space {
            Some((incarnation, space)) => ElementRange::all(self.owner, incarnation, space),
            None => self.clone(),
        }
    }

    /// Whether the range covers by-score entries of a sorted set.
    pub fn is_by_score(&self) -> bool {
        is_by_score(&self.low)
    }

    /// Whether the range covers pending entries of a stream.
    pub fn is_pending(&self) -> bool {
        self.low
            .get(REST - 1)
            .is_some_and(|space| [Space::PENDING.0, Space::PENDING_BY_CONSUMER.0].contains(space))
    }

    /// The user key of the collection: its shard stores the elements.
    pub fn owner(&self) -> &'k [u8] {
        self.owner
    }

    /// Returns the kind of entries (space) that the range covers, such as hash fields or members by score.
    pub(crate) fn space(&self) -> Option<Space> {
        self.low.get(REST - 1).copied().map(Space)
    }

    /// Returns the inclusive lower and exclusive upper bound, as tree keys.
    pub fn bounds(&self) -> (&[u8], &[u8]) {
        (&self.low, &self.high)
    }

    /// Whether the range runs from the last element to the first.
    pub fn is_backward(&self) -> bool {
        self.is_backward
    }

    /// Returns the maximum number of elements to visit.
    pub fn elements_max(&self) -> usize {
        self.limit
    }

    /// Whether the range's collection is new and still has a placeholder id, so that none of its elements can
    /// be in storage yet.
    pub fn is_requested(&self) -> bool {
        incarnation_of(&self.low).is_some_and(Incarnation::is_requested)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_tree_keys_is_stable() {
        let incarnation = Incarnation::new(0x0102_0304_0506_0708, 0x090a);
        let key = ElementKey::new(b"list", incarnation, Space::LIST, &[b"ab", b"c"]);
        assert_eq!(key.tree_key(), b"\x20\x01\x02\x03\x04\x05\x06\x07\x08\x09\x0aLabc");
        assert_eq!(
            (rest_of(key.tree_key()), incarnation_of(key.tree_key())),
            (&b"abc"[..], Some(incarnation))
        );
        assert!(!incarnation.is_requested() && Incarnation::requested(3).is_requested());
    }

    #[test]
    fn a_range_includes_and_excludes_its_ends() {
        let all = || ElementRange::all(b"list", Incarnation::new(1, 0), Space::LIST);
        let has = |range: ElementRange<'_>, rest: &[u8]| {
            let (key, (low, high)) = (range.key(rest), range.bounds());
            low <= &key[..] && &key[..] < high
        };
        assert!(has(all(), b"") && has(all(), &[0xff; 9]));
        assert!(has(all().from(b"b"), b"b") && !has(all().from(b"b"), b"a\xff"));
        assert!(has(all().after(b"b"), b"b\0") && !has(all().after(b"b"), b"b"));
        assert!(has(all().up_to(b"b"), b"b") && !has(all().up_to(b"b"), b"b\0"));
        assert!(has(all().before(b"b"), b"a\xff") && !has(all().before(b"b"), b"b"));
    }
}

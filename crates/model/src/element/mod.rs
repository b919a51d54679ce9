//! The entries of expanded collections: each element has one of its own in the tree of its collection's shard.
//!
//! ```text
//! tree key                                        value
//! 0x20 · incarnation 10 · space 1 · rest          an element
//! 0x21 · incarnation 10                           the user key: the owner record
//! 0x22 · incarnation 10 [· space 1 · from]        number of entries covered [· end]: a purge marker
//! ```
//!
//! The metadata entry under the user key names the incarnation ([`Expanded`]). Every command that changes an element also writes that entry, so its
//! version is that of the whole collection.

mod access;
mod changes;
mod expanded;
mod field_times;
mod growing;
mod list;
mod long_reply;
mod members;
mod name;
mod operands;
mod pages;
mod part;
mod range;
mod runs;
mod sparse;
mod whole;

pub use changes::{Anchor, ElementChange, ElementChanges, Visit, covered, merge_changes};
pub(crate) use expanded::{Expanded, put_varint, varint};
pub use field_times::fields_due_from;
pub(crate) use field_times::{Due, DueTimes, FIELD_TIME_MAX};
pub(crate) use growing::Growing;
pub(crate) use list::{End, List};
pub(crate) use long_reply::Told;
pub use long_reply::{LongReply, LongReplyFn};
pub use name::is_named_by_key;
pub(crate) use operands::{Operand, Within};
pub(crate) use pages::Text;
pub(crate) use pages::pages_of;
pub use pages::string_bytes;
pub(crate) use part::{POPPED_APART_MAX, Part, ScoreRange};
pub(crate) use range::{NameLimit, NameRange};

use smallvec::SmallVec;

/// The first byte of an element's tree key.
pub const ELEMENT_KIND: u8 = 0x20;
/// The first byte of an owner record's tree key.
pub const OWNER_KIND: u8 = 0x21;
/// The first byte of a purge marker's tree key.
pub const PURGE_KIND: u8 = 0x22;

/// Bytes of an incarnation.
const INCARNATION_BYTES: usize = 10;
/// Bytes of its op id.
const OP_ID_BYTES: usize = 8;
/// Where the rest of an element's tree key begins: behind kind, incarnation and space.
const REST: usize = 2 + INCARNATION_BYTES;

/// A key of a tree: short ones need no allocation.
pub type TreeKey = SmallVec<[u8; INLINE_KEY_BYTES]>;
const INLINE_KEY_BYTES: usize = 36;

/// The id of one lifetime of an expanded collection, never reused: the op id of the item that creates the collection, and an index within that item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Incarnation([u8; INCARNATION_BYTES]);

impl Incarnation {
    /// The incarnation with this index of an item.
    pub fn new(op_id: u64, index: u16) -> Incarnation {
        let mut bytes = [0; INCARNATION_BYTES];
        let (op, at) = bytes.split_at_mut(OP_ID_BYTES);
        op.copy_from_slice(&op_id.to_be_bytes());
        at.copy_from_slice(&index.to_be_bytes());
        Incarnation(bytes)
    }

    /// The one that a command has asked for as its `index`th, before its op id is known. No item has this op id.
    pub(crate) fn requested(index: u16) -> Incarnation {
        Incarnation::new(u64::MAX, index)
    }

    /// Whether its op id is not known yet, so that no tree has elements of it.
    pub fn is_requested(self) -> bool {
        self.0.starts_with(&u64::MAX.to_be_bytes())
    }

    /// Its bytes in keys and metadata entries.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Reads the incarnation at the start of `bytes`.
    pub fn read(bytes: &[u8]) -> Option<Incarnation> {
        bytes.first_chunk().copied().map(Incarnation)
    }

    /// Its index within the item.
    pub(crate) fn index(self) -> u16 {
        self.0.last_chunk().copied().map_or(0, u16::from_be_bytes)
    }
}

/// Spaces separate the kinds of element keys of one collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Space(pub(crate) u8);

impl Space {
    /// Fields of a hash that expire by themselves, by the hashes of their names.
    pub(crate) const FIELD_TIMES: Space = Space(b'E');
    /// The same fields in the order in which they expire.
    pub(crate) const DUE_FIELDS: Space = Space(b'T');
    /// Fields of a hash, by the hashes of their names.
    pub(crate) const FIELDS: Space = Space(b'F');
    /// Elements of a list, by position.
    pub(crate) const LIST: Space = Space(b'L');
    /// Runs of elements of a list whose positions are not consecutive.
    pub(crate) const RUNS: Space = Space(b'R');
    /// Pages of a long string.
    pub(crate) const PAGES: Space = Space(b'B');
    /// Members of a set or sorted set, by the hashes of their names.
    pub(crate) const MEMBERS: Space = Space(b'M');
    /// Members of a sorted set, by score.
    pub(crate) const SCORES: Space = Space(b'Z');
    /// Pending entries of a stream's groups, by id.
    pub(crate) const PENDING: Space = Space(b'P');
    /// The same by consumer. It is the next space.
    pub(crate) const PENDING_BY_CONSUMER: Space = Space(b'Q');
}

/// The key of one element: where it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElementKey<'k> {
    owner: &'k [u8],
    tree_key: TreeKey,
}

impl<'k> ElementKey<'k> {
    /// The element of `owner`, a user key, with this rest of its key, which may consist of several parts.
    pub(crate) fn new(
        owner: &'k [u8],
        incarnation: Incarnation,
        space: Space,
        rest: &[&[u8]],
    ) -> ElementKey<'k> {
        let mut tree_key = first_key(incarnation, space);
        rest.iter().for_each(|part| tree_key.extend_from_slice(part));
        ElementKey { owner, tree_key }
    }

    /// The user key of the collection: its shard stores the element.
    pub fn owner(&self) -> &'k [u8] {
        self.owner
    }

    /// Whether no tree has it, because its incarnation was only asked for.
    pub fn is_requested(&self) -> bool {
        incarnation_of(&self.tree_key).is_some_and(Incarnation::is_requested)
    }

    /// The whole key in the shard's tree.
    pub fn tree_key(&self) -> &[u8] {
        &self.tree_key
    }
}

fn first_key(incarnation: Incarnation, space: Space) -> TreeKey {
    // At once: a key that grows byte by byte costs more than a lookup of it.
    let mut bytes = [ELEMENT_KIND; INLINE_KEY_BYTES];
    bytes[1..REST - 1].copy_from_slice(&incarnation.0);
    bytes[REST - 1] = space.0;
    TreeKey::from_buf_and_len(bytes, REST)
}

/// What an element's tree key has behind its space.
pub fn rest_of(tree_key: &[u8]) -> &[u8] {
    tree_key.get(REST..).unwrap_or_default()
}

/// Whether this is the tree key of a member of a sorted set by score, or of an end of a range of them.
pub fn is_by_score(tree_key: &[u8]) -> bool {
    tree_key.get(REST - 1) == Some(&Space::SCORES.0)
}

/// The incarnation that the value of a collection names; `None`: it is packed.
pub fn incarnation_in(value: &[u8]) -> Option<Incarnation> {
    Expanded::incarnation(value)
}

/// How many elements the value of an expanded collection counts.
pub fn count_in(value: &bytes::Bytes) -> Option<u64> {
    Expanded::read(value, None).map(|all| all.count)
}

/// The incarnation that an element, owner record or purge marker belongs to.
pub fn incarnation_of(tree_key: &[u8]) -> Option<Incarnation> {
    Incarnation::read(tree_key.get(1..)?)
}

/// A range of elements in one space of a collection, in the order of their keys or backwards.
#[derive(Debug, PartialEq, Eq)]
pub struct ElementRange<'k> {
    owner: &'k [u8],
    /// The first tree key of it.
    low: TreeKey,
    /// The first tree key behind it.
    high: TreeKey,
    is_backward: bool,
    limit: usize,
}

// The derived one would copy the keys byte by byte.
impl Clone for ElementRange<'_> {
    fn clone(&self) -> Self {
        ElementRange { low: TreeKey::from_slice(&self.low), high: TreeKey::from_slice(&self.high), ..*self }
    }
}

impl<'k> ElementRange<'k> {
    /// All elements of a space.
    pub(crate) fn all(owner: &'k [u8], incarnation: Incarnation, space: Space) -> ElementRange<'k> {
        let (low, high) = (first_key(incarnation, space), first_key(incarnation, Space(space.0 + 1)));
        ElementRange { owner, low, high, is_backward: false, limit: usize::MAX }
    }

    fn key(&self, rest: &[u8]) -> TreeKey {
        let mut key = TreeKey::from_slice(self.low.get(..REST).unwrap_or(&self.low));
        key.extend_from_slice(rest);
        key
    }

    /// Begins with the element whose key has this rest.
    #[must_use]
    pub(crate) fn from(mut self, rest: &[u8]) -> Self {
        self.low = self.key(rest);
        self
    }

    /// Begins behind the element whose key has this rest.
    #[must_use]
    pub(crate) fn after(mut self, rest: &[u8]) -> Self {
        self.low = self.key(rest);
        self.low.push(0);
        self
    }

    /// Ends with the element whose key has this rest.
    #[must_use]
    pub(crate) fn up_to(mut self, rest: &[u8]) -> Self {
        self.high = self.key(rest);
        self.high.push(0);
        self
    }

    /// Ends before the element whose key has this rest.
    #[must_use]
    pub(crate) fn before(mut self, rest: &[u8]) -> Self {
        self.high = self.key(rest);
        self
    }

    /// What comes behind the element whose key has this rest, the way that the range runs.
    #[must_use]
    pub fn beyond(self, rest: &[u8]) -> Self {
        if self.is_backward { self.before(rest) } else { self.after(rest) }
    }

    /// From the last element to the first.
    #[must_use]
    pub(crate) fn backward(mut self) -> Self {
        self.is_backward = true;
        self
    }

    /// At most so many elements. A view may read no more than these from the disk.
    #[must_use]
    pub fn limit(mut self, elements: usize) -> Self {
        self.limit = elements;
        self
    }

    /// The same with other ends: from one tree key up to, but not including, another.
    #[must_use]
    pub fn within(&self, low: &[u8], high: &[u8]) -> ElementRange<'k> {
        let Self { owner, is_backward, limit, .. } = *self;
        ElementRange { owner, low: low.into(), high: high.into(), is_backward, limit }
    }

    /// All elements of its space, the first one first.
    #[must_use]
    pub fn whole(&self) -> ElementRange<'k> {
        let space = Incarnation::read(self.low.get(1..).unwrap_or_default()).zip(self.space());
        match space {
            Some((incarnation, space)) => ElementRange::all(self.owner, incarnation, space),
            None => self.clone(),
        }
    }

    /// Whether it is one of members of a sorted set by score.
    pub fn is_by_score(&self) -> bool {
        is_by_score(&self.low)
    }

    /// Whether it is one of pending entries of a stream.
    pub fn is_pending(&self) -> bool {
        self.low
            .get(REST - 1)
            .is_some_and(|space| [Space::PENDING.0, Space::PENDING_BY_CONSUMER.0].contains(space))
    }

    /// The user key of the collection: its shard stores the elements.
    pub fn owner(&self) -> &'k [u8] {
        self.owner
    }

    /// The space that it is in.
    pub(crate) fn space(&self) -> Option<Space> {
        self.low.get(REST - 1).copied().map(Space)
    }

    /// The first tree key of the range, and the first one behind it.
    pub fn bounds(&self) -> (&[u8], &[u8]) {
        (&self.low, &self.high)
    }

    /// Whether it runs from the last element to the first.
    pub fn is_backward(&self) -> bool {
        self.is_backward
    }

    /// How many elements are wanted at most.
    pub fn elements_max(&self) -> usize {
        self.limit
    }

    /// Whether no tree has elements of it, because its incarnation was only asked for.
    pub fn is_requested(&self) -> bool {
        incarnation_of(&self.low).is_some_and(Incarnation::is_requested)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_keys_are_these_for_ever() {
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

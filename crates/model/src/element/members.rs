//! Converts the elements of hashes, sets and sorted sets between their two storage forms: packed (the whole
//! collection in one value) and expanded (separate entries for each element).

use super::{ElementKey, ElementRange, Incarnation, Space, name};
use crate::context::Context;
use crate::effects::Value;
use crate::float::{score, score_bytes};
use crate::packed::{Packed, Packer};
use crate::value_type::ValueType;
use bytes::Bytes;

/// A name and its value: a field's value, the packed score of a sorted set's member, or empty for a set.
pub(crate) type Member = (Vec<u8>, Vec<u8>);

/// A collection type whose elements are identified by name: hash, set or sorted set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Hash,
    Set,
    Sorted,
}

impl Shape {
    /// Returns the collection type of this type, or `None` unless it is a hash, set or sorted set.
    pub(super) fn of(value_type: ValueType) -> Option<Shape> {
        match value_type {
            ValueType::Hash => Some(Shape::Hash),
            ValueType::Set => Some(Shape::Set),
            ValueType::SortedSet => Some(Shape::Sorted),
            _ => None,
        }
    }

    /// Returns the type of this collection type.
    pub(super) fn value_type(self) -> ValueType {
        match self {
            Shape::Hash => ValueType::Hash,
            Shape::Set => ValueType::Set,
            Shape::Sorted => ValueType::SortedSet,
        }
    }

    /// Returns how many strings encode one field or member in a packed (single-value) collection: 1 for a
    /// set, and otherwise 2, because a value or score accompanies the name.
    pub(super) fn width(self) -> usize {
        if self == Shape::Set { 1 } else { 2 }
    }

    /// The names and values of a packed collection.
    pub(super) fn unpack(self, all: &Packed) -> Box<dyn Iterator<Item = (&[u8], &[u8])> + '_> {
        match self {
            Shape::Hash => Box::new(all.pairs()),
            Shape::Set => Box::new(all.iter().map(|member| (member, &[][..]))),
            Shape::Sorted => Box::new(all.pairs().map(|(score, member)| (member, score))),
        }
    }

    /// Packs these names and values into a collection.
    pub(super) fn pack(self, mut all: Vec<Member>) -> Packer {
        let mut packer = Packer::new(all.iter().map(|(name, value)| name.len() + value.len() + 2).sum());
        if self == Shape::Sorted {
            sort_by_score(&mut all);
        }

        for (name, value) in &all {
            self.push(&mut packer, name, value);
        }
        packer
    }

    /// Appends a name and its value to a packed collection.
    pub(super) fn push(self, packer: &mut Packer, name: &[u8], value: &[u8]) {
        match self {
            Shape::Set => packer.push(name),
            Shape::Hash => {
                packer.push(name);
                packer.push(value);
            }
            Shape::Sorted => {
                packer.push(value);
                packer.push(name);
            }
        }
    }
}

/// Sorts the members of a sorted set by their scores, and then by their names.
pub(super) fn sort_by_score(members: &mut [Member]) {
    let score_order = |(_, value): &Member| u64::from_be_bytes(name::ordered(score(value)));
    // The members of a backward scan are in descending order, which would be the worst case for sorting a short slice.
    if members.first().map(score_order) > members.last().map(score_order) {
        members.reverse();
    }

    members.sort_by(|one @ (one_name, _), other @ (other_name, _)| {
        score_order(one).cmp(&score_order(other)).then_with(|| one_name.cmp(other_name))
    });
}

/// The location of the elements of an expanded hash, set or sorted set.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Members<'k> {
    pub(super) key: &'k [u8],
    pub(super) shape: Shape,
    pub(super) incarnation: Incarnation,
}

impl<'k> Members<'k> {
    fn space(&self) -> Space {
        if self.shape == Shape::Hash { Space::FIELDS } else { Space::MEMBERS }
    }

    pub(super) fn key_of(&self, name: &[u8]) -> ElementKey<'k> {
        name::by_name(self.key, self.incarnation, self.space(), name)
    }

    /// All elements in the order of the hashes of their names.
    pub(super) fn by_name(&self) -> ElementRange<'k> {
        ElementRange::all(self.key, self.incarnation, self.space())
    }

    /// All members of a sorted set in the order of their scores.
    pub(super) fn by_score(&self) -> ElementRange<'k> {
        ElementRange::all(self.key, self.incarnation, Space::SCORES)
    }

    /// Returns the key range of all elements: in score order for a sorted set, and otherwise in the order of
    /// their name hashes.
    pub(super) fn in_order(&self) -> ElementRange<'k> {
        if self.shape == Shape::Sorted { self.by_score() } else { self.by_name() }
    }

    /// Decodes the value of a hash field, or the score of a sorted set member, from the storage entry that is
    /// keyed by its `name`.
    pub(super) fn value_of(&self, name: &[u8], stored: &[u8]) -> Option<Vec<u8>> {
        let is_long = name.len() > name::NAME_BYTES_MAX;
        let value = if is_long { name::split(name, stored)?.1 } else { stored };
        match self.shape {
            Shape::Sorted => name::score(value).map(|score| score_bytes(score).to_vec()),
            _ => Some(value.to_vec()),
        }
    }

    /// Decodes the name and value of a field or member from a storage entry in `range`. `rest` is the entry's
    /// key without the common prefix.
    pub(super) fn read(&self, range: &ElementRange<'_>, rest: &[u8], stored: &[u8]) -> Option<Member> {
        self.read_with(range, rest, stored, |name, value| (name.to_vec(), value.to_vec()))
    }

    /// Decodes the name and value of a field or member from a storage entry in `range`, and passes them to `then`
    /// without copying them. `rest` is the entry's key without the common prefix. The value of a sorted set's member is
    /// its score, converted from the order-preserving to the packed encoding. Returns `None` if the entry is damaged.
    pub(super) fn read_with<T>(
        &self,
        range: &ElementRange<'_>,
        rest: &[u8],
        stored: &[u8],
        then: impl FnOnce(&[u8], &[u8]) -> T,
    ) -> Option<T> {
        // The key of a by-score entry is the score and the name. Any other is the name's hash and the name.
        if range.space() == Some(Space::SCORES) {
            let (score, in_key) = rest.split_at_checked(name::SCORE_BYTES)?;
            let (name, _) = name::split(in_key, stored)?;
            return Some(then(name, &score_bytes(name::score(score)?)));
        }

        let (name, value) = name::split(rest.get(name::HASH_BYTES..)?, stored)?;
        match self.shape {
            Shape::Sorted => Some(then(name, &score_bytes(name::score(value)?))),
            _ => Some(then(name, value)),
        }
    }

    /// Writes one element. `value` comes from the collection `new`, whose buffer it shares if possible. `before` is
    /// the element's previous value, which a sorted set needs to delete the member's old by-score entry.
    pub(super) fn set<'r>(
        &self,
        context: &mut Context<'_, 'r>,
        new: &Packed,
        name: &[u8],
        value: &[u8],
        before: Option<&[u8]>,
    ) where
        'k: 'r,
    {
        match self.shape {
            Shape::Sorted => self.change_score(context, name, before.map(score), Some(score(value))),
            _ => context.set_element(&self.key_of(name), name::value(name, Value::Owned(new.share(value)))),
        }
    }

    /// Deletes the element `name`. For a sorted set, `value` is the member's score, which locates its
    /// by-score entry.
    pub(super) fn delete<'r>(&self, context: &mut Context<'_, 'r>, name: &[u8], value: &[u8])
    where
        'k: 'r,
    {
        match self.shape {
            Shape::Sorted => self.change_score(context, name, Some(score(value)), None),
            _ => context.delete_element(&self.key_of(name)),
        }
    }

    /// Changes both entries of a member of a sorted set: the one by name, whose value is the score, and the one by
    /// score, whose key has it and which must therefore be replaced. A score of `None` stands for the member's absence.
    pub(super) fn change_score<'r>(
        &self,
        context: &mut Context<'_, 'r>,
        name: &[u8],
        old: Option<f64>,
        new: Option<f64>,
    ) where
        'k: 'r,
    {
        let by_name = self.key_of(name);
        match new {
            Some(new) => {
                let stored = Value::Owned(Bytes::copy_from_slice(&name::ordered(new)));
                context.set_element(&by_name, name::value(name, stored));
            }
            None => context.delete_element(&by_name),
        }

        let by_score = |score| name::by_score(self.key, self.incarnation, score, name);
        if let Some(old) = old {
            context.delete_element(&by_score(old));
        }
        if let Some(new) = new {
            context.set_element(&by_score(new), name::value(name, Value::Borrowed(&[])));
        }
    }
}

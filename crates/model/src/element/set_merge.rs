//! Unions, intersections and differences in bounded memory. All sets store their members in the same order,
//! that of the hashes of their names, so they can be merged like sorted files.

use super::cursor::{Cursor, PAGE_BYTES};
use super::members::{Member, Members, Shape};
use super::operands::{LOOKUP_MEMBERS, ResultBound};
use super::{Expanded, Incarnation, Space, TreeKey, name, rest_of};
use crate::context::{Context, damaged};
use crate::error::Stop;
use crate::float::score;
use crate::value_type::ValueType;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The number of inputs up to which each gets a whole page. More inputs share the memory of that many pages.
const WHOLE_PAGES_MAX: usize = 16;

/// A member of the result, with the index and the score of each input that contains it, in ascending order of
/// the index. The members of a plain set have the score 1.
pub(crate) struct MergedMember {
    pub(crate) name: Vec<u8>,
    pub(crate) scores: Vec<(usize, f64)>,
}

/// Produces the members of the result of a set operation, in the order of their hashes.
pub(crate) struct SetMerge<'k> {
    inputs: Vec<Input<'k>>,
    bound: ResultBound,
    /// The index of the input that contains the whole result, unless the result is a union.
    first: usize,
    /// For a union, the next key of each input that has one.
    next_keys: BinaryHeap<Reverse<(TreeKey, usize)>>,
}

enum Input<'k> {
    /// The members of a packed set with their keys, in descending order.
    Packed(Vec<(TreeKey, Member)>),
    Scanned(Members<'k>, Box<Cursor<'k>>),
    /// A set that is much larger than the result, and in which members are therefore looked up.
    LookedUp(Members<'k>),
}

impl<'k> SetMerge<'k> {
    /// Opens the sets under `keys`, which must have one of `value_types`. `bound` says which of them, if any, contains
    /// the whole result. Sets that are much larger than that one are not scanned; its members are looked up in them.
    pub(crate) fn new(
        context: &Context<'_, '_>,
        keys: &[&'k [u8]],
        value_types: &[ValueType],
        bound: ResultBound,
    ) -> Result<SetMerge<'k>, Stop> {
        let sets = keys
            .iter()
            .map(|key| context.operand_without_members(key, value_types))
            .collect::<Result<Vec<_>, _>>()?;
        let first = bound.index_in(&sets);
        let scanned_max =
            first.and_then(|index| sets.get(index)).map(|set| set.size.saturating_mul(LOOKUP_MEMBERS));
        // Many inputs share the memory of `WHOLE_PAGES_MAX` pages.
        let page_bytes = PAGE_BYTES * WHOLE_PAGES_MAX / keys.len().max(WHOLE_PAGES_MAX);

        let mut merge =
            SetMerge { inputs: Vec::new(), bound, first: first.unwrap_or(0), next_keys: BinaryHeap::new() };
        for (index, (key, set)) in keys.iter().zip(&sets).enumerate() {
            let is_scanned = scanned_max.is_none_or(|size| set.size <= size);
            let mut input = Input::open(context, key, is_scanned.then_some(page_bytes))?;
            // No input contains the whole of a union, so it merges them all through a heap of their next keys.
            if first.is_none() {
                merge.next_keys.extend(input.next_key(context)?.map(|key| Reverse((key, index))));
            }
            merge.inputs.push(input);
        }
        Ok(merge)
    }

    /// Returns the next member of the union, intersection or difference. For the latter two, it takes the members of
    /// the input that contains the whole result, and keeps those that all other inputs have, or lack, respectively.
    pub(crate) fn next(&mut self, context: &Context<'_, '_>) -> Result<Option<MergedMember>, Stop> {
        if self.bound == ResultBound::None {
            return self.next_of_union(context);
        }
        'members: loop {
            let Some(first) = self.inputs.get_mut(self.first) else { return Ok(None) };
            let Some((key, (name, value))) = first.take(context)? else { return Ok(None) };

            let mut scores = Vec::new();
            for (index, input) in self.inputs.iter_mut().enumerate() {
                if index == self.first {
                    scores.push((index, score_of(&value)));
                    continue;
                }
                match (input.find(context, &key, &name)?, self.bound) {
                    // `Smallest` stands for an intersection, and `First` for a difference.
                    (Some(value), ResultBound::Smallest) => scores.push((index, score_of(&value))),
                    (None, ResultBound::First) => {}
                    _ => continue 'members,
                }
            }

            return Ok(Some(MergedMember { name, scores }));
        }
    }

    /// Returns the number of members of the result, or `limit` if there are more.
    pub(crate) fn count(mut self, context: &Context<'_, '_>, limit: usize) -> Result<usize, Stop> {
        let mut count = 0;
        while count < limit && self.next(context)?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    /// Returns the member with the lowest key that any input has next, with its score in each input that has it,
    /// and advances those inputs.
    fn next_of_union(&mut self, context: &Context<'_, '_>) -> Result<Option<MergedMember>, Stop> {
        let Some(Reverse((lowest, _))) = self.next_keys.peek().cloned() else { return Ok(None) };

        let mut member = MergedMember { name: Vec::new(), scores: Vec::new() };
        while let Some(index) =
            self.next_keys.peek().and_then(|Reverse((key, index))| (*key == lowest).then_some(*index))
        {
            self.next_keys.pop();
            let Some(input) = self.inputs.get_mut(index) else { continue };
            if let Some((_, (name, value))) = input.take(context)? {
                member.name = name;
                member.scores.push((index, score_of(&value)));
            }
            self.next_keys.extend(input.next_key(context)?.map(|key| Reverse((key, index))));
        }
        Ok(Some(member))
    }
}

fn score_of(value: &[u8]) -> f64 {
    if value.is_empty() { 1.0 } else { score(value) }
}

impl<'k> Input<'k> {
    /// Opens the set under `key`. An expanded set is scanned in pages of `page_bytes`, if that is given. Otherwise its
    /// members are looked up one by one. A packed set is read whole, and sorted by the keys that its members would have
    /// if it were expanded, so that all inputs have the same order.
    fn open(context: &Context<'_, '_>, key: &'k [u8], page_bytes: Option<usize>) -> Result<Input<'k>, Stop> {
        let Some(record) = context.record(key)? else { return Ok(Input::Packed(Vec::new())) };
        let shape = Shape::of(record.value_type).ok_or_else(|| damaged(key, "is damaged"))?;
        if let Some(incarnation) = Expanded::incarnation(&record.value) {
            let members = Members { key, shape, incarnation };
            return Ok(match page_bytes {
                Some(bytes) => {
                    Input::Scanned(members, Box::new(Cursor::with_page_bytes(members.by_name(), bytes)))
                }
                None => Input::LookedUp(members),
            });
        }

        // Only the part of a key after the incarnation is compared, so any incarnation will do.
        let with_key = |(name, value): (&[u8], &[u8])| {
            (
                rest_of(name::by_name(key, Incarnation::new(0, 0), Space::MEMBERS, name).tree_key()).into(),
                (name.to_vec(), value.to_vec()),
            )
        };

        let mut all: Vec<(TreeKey, Member)> =
            shape.unpack(&context.elements_of(key, record)?).map(with_key).collect();
        // The order is descending, so that `pop` yields the lowest key.
        all.sort_unstable_by(|(one_key, _), (other_key, _)| other_key.cmp(one_key));
        Ok(Input::Packed(all))
    }

    fn next_key(&mut self, context: &Context<'_, '_>) -> Result<Option<TreeKey>, Stop> {
        Ok(match self {
            Input::Packed(all) => all.last().map(|(key, _)| TreeKey::from_slice(key)),
            Input::Scanned(_, cursor) => cursor.peek(context)?.map(|(key, _)| TreeKey::from_slice(key)),
            Input::LookedUp(_) => None,
        })
    }

    /// Returns the next member with its key, and advances past it.
    fn take(&mut self, context: &Context<'_, '_>) -> Result<Option<(TreeKey, Member)>, Stop> {
        match self {
            Input::Packed(all) => Ok(all.pop()),
            Input::Scanned(members, cursor) => {
                let Some((key, stored)) = cursor.next(context)? else { return Ok(None) };
                let member = members.read(&members.by_name(), &key, &stored);
                Ok(Some((key, member.ok_or_else(|| damaged(members.key, "is damaged"))?)))
            }
            Input::LookedUp(_) => Ok(None),
        }
    }

    /// Returns the value of the member `name`, whose key is `key`, if this input has it. Calls must come in ascending
    /// order of keys, because an input that is read in order advances past all members up to that key.
    fn find(&mut self, context: &Context<'_, '_>, key: &[u8], name: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
        if let Input::LookedUp(members) = self {
            let Some(stored) = context.element(&members.key_of(name))? else { return Ok(None) };
            return members
                .value_of(name, &stored)
                .map(Some)
                .ok_or_else(|| damaged(members.key, "is damaged"));
        }

        while let Some(next) = self.next_key(context)?.filter(|next| **next <= *key) {
            let member = self.take(context)?;
            if *next == *key {
                return Ok(member.map(|(_, (_, value))| value));
            }
        }
        Ok(None)
    }
}

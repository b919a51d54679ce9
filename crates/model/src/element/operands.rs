//! Reads the operands of set operations. If the result is a subset of one operand, much larger operands are
//! not read in full; only the members of that operand are looked up in them.

use super::Part;
use super::members::Shape;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::packed::Packed;
use crate::value_type::ValueType;
use std::collections::HashSet;

/// The cost of looking up one member, as a number of members read sequentially.
pub(super) const LOOKUP_MEMBERS: usize = 4;

/// The minimum number of members that the first step of a search for common members examines. Each further step
/// examines four times as many.
const SEARCHED_FIRST: usize = 32;

/// Which operand of a set operation is a superset of the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResultBound {
    /// No single operand of the set operation contains the whole result, as in a union.
    None,
    /// The result is a subset of the smallest operand, as in an intersection.
    Smallest,
    /// The result is a subset of the first operand, as in a difference.
    First,
}

impl ResultBound {
    /// Returns the index of the operand that contains the whole result.
    pub(super) fn index_in(self, all: &[Operand]) -> Option<usize> {
        match self {
            ResultBound::None => None,
            ResultBound::Smallest => {
                (0..all.len()).min_by_key(|index| all.get(*index).map(|operand| operand.size))
            }
            ResultBound::First => (0..all.len()).min(),
        }
    }
}

/// A set or sorted set; an absent one is empty.
#[derive(Default)]
pub(crate) struct Operand {
    /// The members that can affect the result.
    pub(crate) elements: Packed,
    /// The type, or `None` if the key is absent.
    pub(crate) value_type: Option<ValueType>,
    /// The total number of members.
    pub(crate) size: usize,
    is_expanded: bool,
}

impl Context<'_, '_> {
    /// Reads the sets under `keys`, which must have one of `value_types`. `admit` is called with each operand after it
    /// has been read, and can abort by returning an error. `within` says which operand, if any, contains the whole
    /// result. That one is read first; of a much larger expanded set (one entry per member), only the members that it
    /// also has are read.
    pub(crate) fn operands(
        &self,
        keys: &[&[u8]],
        value_types: &[ValueType],
        within: ResultBound,
        admit: &mut dyn FnMut(&Operand) -> Result<(), ErrorReply>,
    ) -> Result<Vec<Operand>, Stop> {
        let mut all = keys
            .iter()
            .map(|key| self.operand_without_members(key, value_types))
            .collect::<Result<Vec<_>, _>>()?;
        let bound = within.index_in(&all);

        let mut bounding = None;
        if let Some((key, operand)) = bound.and_then(|index| keys.get(index).zip(all.get_mut(index))) {
            operand.elements = self.all_members(key, operand)?;
            admit(operand)?;
            bounding = Some((operand.elements.clone(), operand.value_type));
        }

        let names: Option<Vec<&[u8]>> =
            bounding.as_ref().map(|(elements, value_type)| names(elements, *value_type).collect());
        for (index, (key, operand)) in keys.iter().zip(&mut all).enumerate() {
            if Some(index) == bound {
                continue;
            }

            operand.elements = if operand.is_expanded
                && let Some(value_type) = operand.value_type
                && let Some(names) = &names
                && names.len().saturating_mul(LOOKUP_MEMBERS) < operand.size
            {
                self.part(key, value_type, &Part::Named(names))?
            } else {
                self.all_members(key, operand)?
            };
            admit(operand)?;
        }
        Ok(all)
    }

    /// Returns whether a search of part of the smallest set finds `wanted` members that are in all the sets under
    /// `keys`. Gives up and returns false once reading the whole sets is cheaper than further lookups. So false does
    /// not mean that there are fewer.
    pub(crate) fn finds_common_members(
        &self,
        keys: &[&[u8]],
        value_types: &[ValueType],
        wanted: usize,
    ) -> Result<bool, Stop> {
        let sets = keys.iter().map(|key| Ok((*key, self.operand_without_members(key, value_types)?)));
        let mut sets = sets.collect::<Result<Vec<_>, Stop>>()?;
        sets.sort_by_key(|(_, set)| set.size);
        // An absent key has no type, and no members in common with anything.
        let [(key, Operand { value_type: Some(value_type), size, .. }), others @ ..] = &sets[..] else {
            return Ok(false);
        };

        let mut cursor = 0;
        let mut count = wanted.max(SEARCHED_FIRST);
        let mut found = 0;
        while count <= size / LOOKUP_MEMBERS {
            // Scan a page of the smallest set as `SSCAN` does, and look its members up in the others. A cursor of 0
            // marks the end of the scan.
            let Some((page, next)) = self.scanned(key, *value_type, cursor, count)? else { break };
            let mut common: Vec<&[u8]> = names(&page, Some(*value_type)).collect();
            for (key, set) in others {
                let Some(value_type) = set.value_type else { return Ok(false) };
                let part = self.part(key, value_type, &Part::Named(&common))?;
                let present: HashSet<&[u8]> = names(&part, set.value_type).collect();
                common.retain(|name| present.contains(name));
            }

            found += common.len();
            if found >= wanted || next == 0 {
                break;
            }
            cursor = next;
            count *= 4;
        }
        Ok(found >= wanted)
    }

    /// Returns the type and size of the set under `key`, which must have one of `value_types`, without its members.
    pub(crate) fn operand_without_members(
        &self,
        key: &[u8],
        value_types: &[ValueType],
    ) -> Result<Operand, Stop> {
        let Some(value_type) = self.record(key)?.map(|record| record.value_type) else {
            return Ok(Operand::default());
        };
        if !value_types.contains(&value_type) {
            return Err(ErrorReply::wrong_type().into());
        }

        let (size, is_expanded) = self.size(key, value_type)?;
        Ok(Operand { elements: Packed::default(), value_type: Some(value_type), size, is_expanded })
    }

    fn all_members(&self, key: &[u8], operand: &Operand) -> Result<Packed, Stop> {
        match operand.value_type {
            Some(value_type) => self.collection(key, value_type),
            None => Ok(Packed::default()),
        }
    }
}

/// Returns the members of a set or sorted set with the type `value_type`, without their scores.
fn names(elements: &Packed, value_type: Option<ValueType>) -> impl Iterator<Item = &[u8]> {
    value_type.and_then(Shape::of).into_iter().flat_map(|shape| shape.unpack(elements)).map(|(name, _)| name)
}

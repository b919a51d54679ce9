//! Reads the operands of set operations. If the result is a subset of one operand, much larger operands are
//! not read in full; only the members of that operand are looked up in them.

use super::Part;
use super::members::Shape;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::packed::Packed;

/// The cost of looking up one member, as a number of members read sequentially.
const LOOKUP_MEMBERS: usize = 4;

/// The operand that contains all members of the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Within {
    /// No single operand, as in a union.
    None,
    /// The smallest operand, as in an intersection.
    Smallest,
    /// The first operand, as in a difference.
    First,
}

/// A set or sorted set; an absent one is empty.
#[derive(Default)]
pub(crate) struct Operand {
    /// The members that can affect the result.
    pub(crate) elements: Packed,
    /// The type tag, or `None` if the key is absent.
    pub(crate) tag: Option<u8>,
    /// The total number of members.
    pub(crate) size: usize,
    is_expanded: bool,
}

impl Context<'_, '_> {
    /// Reads the sets under `keys`, which must have one of `tags`. `admit` is called with each operand after
    /// it has been read, and can abort by returning an error.
    pub(crate) fn operands(
        &self,
        (keys, tags): (&[&[u8]], &[u8]),
        within: Within,
        admit: &mut dyn FnMut(&Operand) -> Result<(), ErrorReply>,
    ) -> Result<Vec<Operand>, Stop> {
        let mut all = keys.iter().map(|key| self.unread(key, tags)).collect::<Result<Vec<_>, _>>()?;
        let places = 0..all.len();
        let bound = match within {
            Within::None => None,
            Within::Smallest => places.min_by_key(|at| all.get(*at).map(|operand| operand.size)),
            Within::First => places.min(),
        };
        let mut bounding = None;
        if let Some((key, operand)) = bound.and_then(|at| keys.get(at).zip(all.get_mut(at))) {
            operand.elements = self.all_members(key, operand)?;
            admit(operand)?;
            bounding = Some((operand.elements.clone(), operand.tag.and_then(Shape::of)));
        }
        let names: Option<Vec<&[u8]>> = bounding.as_ref().map(|(elements, shape)| {
            shape.iter().flat_map(|shape| shape.unpack(elements)).map(|(name, _)| name).collect()
        });
        for (_, (key, operand)) in keys.iter().zip(&mut all).enumerate().filter(|(at, _)| Some(*at) != bound)
        {
            let few =
                names.as_ref().filter(|names| names.len().saturating_mul(LOOKUP_MEMBERS) < operand.size);
            operand.elements = match few.zip(operand.tag).filter(|_| operand.is_expanded) {
                Some((names, tag)) => self.part(key, tag, &Part::Named(names))?,
                None => self.all_members(key, operand)?,
            };
            admit(operand)?;
        }
        Ok(all)
    }

    fn unread(&self, key: &[u8], tags: &[u8]) -> Result<Operand, Stop> {
        let Some(tag) = self.record(key)?.map(|record| record.tag) else { return Ok(Operand::default()) };
        if !tags.contains(&tag) {
            return Err(ErrorReply::wrong_type().into());
        }
        let (size, is_expanded) = self.size(key, tag)?;
        Ok(Operand { elements: Packed::default(), tag: Some(tag), size, is_expanded })
    }

    fn all_members(&self, key: &[u8], operand: &Operand) -> Result<Packed, Stop> {
        operand.tag.map_or_else(|| Ok(Packed::default()), |tag| self.collection(key, tag))
    }
}

//! Stores the result of a command such as `ZUNIONSTORE`.
//!
//! Applications compute such a result again and again under the same key, and little of it changes each time. Reading
//! an element costs much less than writing it, so only the difference to a similar former result is written. That
//! also keeps a history from growing by the whole collection each time.

use super::Expanded;
use super::members::{Members, Shape};
use crate::context::{Context, damaged};
use crate::error::Stop;
use crate::packed::{Packed, Packer};
use crate::value_type::ValueType;
use foldhash::HashMap;
use std::ops::ControlFlow;

/// The members that two sets do not have in common, or have with different scores.
struct ChangedMembers {
    old: Packer,
    new: Packer,
}

impl ChangedMembers {
    /// Returns whether writing the changes is cheaper than writing all of `new`.
    fn are_few(&self, new: &Packed) -> bool {
        self.old.len() + self.new.len() <= new.len() / 2
    }
}

impl<'r> Context<'_, 'r> {
    /// Replaces any value of `key`, and its expiry, with a set or sorted set that is not empty. If the key holds a
    /// large set of the same type with mostly the same members, only the difference is written.
    pub(crate) fn put_result(
        &mut self,
        key: &'r [u8],
        value_type: ValueType,
        result: Packer,
    ) -> Result<(), Stop> {
        self.prepare_overwrite(key)?;
        let Some((former, count)) = self.set_of_similar_size(key, value_type, &result)? else {
            return self.put_collection(key, value_type, result, None);
        };

        let result = result.into_packed(None)?;
        let Some(changed) = self.changed_members(&former, &result)? else {
            // Too much differs, so write the whole result, with an entry for each member.
            return self.expand(key, value_type, &result);
        };

        let old = changed.old.into_packed(None)?;
        let new = changed.new.into_packed(None)?;
        self.put_part((key, former.shape, value_type), (&old, former.incarnation, count), &new)
    }

    /// Returns the set under `key` and its size, if it and `result` both need an entry for each member, and comparing
    /// them may pay off.
    fn set_of_similar_size(
        &self,
        key: &'r [u8],
        value_type: ValueType,
        result: &Packer,
    ) -> Result<Option<(Members<'r>, u64)>, Stop> {
        // A long command (one on the slow path) stores its result in pieces, which delays no other command, so it
        // need not compare. `seen` knows the key only if it holds an expanded collection.
        if self.is_long() || self.seen(key).is_none() {
            return Ok(None);
        }

        let record = self.record(key)?.filter(|record| record.value_type == value_type);
        let former = record.and_then(|record| Expanded::read(&record.value, None));
        let (Some(former), Some(shape)) = (former, Shape::of(value_type)) else { return Ok(None) };

        let limits = self.view().settings().packed_limits;
        let is_large = limits.is_some_and(|limits| result.exceeds(limits, shape.width()));
        let new_count = result.len() / shape.width();
        let former_count = usize::try_from(former.count).unwrap_or(usize::MAX);
        let is_similar = former_count.abs_diff(new_count) <= new_count / 2;
        let is_within_budget = self.expect_work(self.work.get().saturating_add(former_count)).is_ok();

        let members = Members { key, shape, incarnation: former.incarnation };
        Ok((is_large && is_similar && is_within_budget).then_some((members, former.count)))
    }

    /// Compares a stored set with `result`, and returns the members that differ: in `old` those that are removed or get
    /// another score, and in `new` those that are added or get another score. Returns `None` as soon as too much differs.
    fn changed_members(&self, former: &Members<'_>, result: &Packed) -> Result<Option<ChangedMembers>, Stop> {
        let shape = former.shape;
        let mut unmatched = HashMap::default();
        unmatched.reserve(result.len() / shape.width());
        unmatched.extend(shape.unpack(result));

        let mut changed = ChangedMembers { old: Packer::unlimited(0), new: Packer::unlimited(0) };
        let mut is_damaged = false;
        let range = former.by_name();
        self.elements(&range, &mut |rest, stored| {
            let compare = |name: &[u8], value: &[u8]| match unmatched.remove(name) {
                Some(new_value) if new_value == value => {}
                Some(new_value) => {
                    shape.push(&mut changed.old, name, value);
                    shape.push(&mut changed.new, name, new_value);
                }
                None => shape.push(&mut changed.old, name, value),
            };
            is_damaged = former.read_with(&range, rest, stored, compare).is_none();

            if !is_damaged && changed.are_few(result) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        if is_damaged {
            return Err(damaged(former.key, "is damaged"));
        }

        // The unmatched members are new. Iterating over `result` keeps their order independent of the hash map.
        if !unmatched.is_empty() && changed.are_few(result) {
            for (name, value) in shape.unpack(result).filter(|(name, _)| unmatched.contains_key(name)) {
                shape.push(&mut changed.new, name, value);
            }
        }
        Ok(changed.are_few(result).then_some(changed))
    }
}

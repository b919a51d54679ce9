//! Adding elements to hashes and sets. In a collection that is stored with one entry per element, they are
//! written individually, without reading or assembling the other elements.

use super::members::{Members, Shape};
use super::{Expanded, Part, name};
use crate::context::Context;
use crate::effects::Value;
use crate::error::Stop;
use crate::packed::Packed;

/// A hash or set under a key.
pub(crate) enum HashOrSet<'k> {
    /// A collection in a single value; an absent one is empty. Also used for the [part](Part) of a hash whose
    /// fields have their own expiry.
    Packed(Packed),
    /// A collection with one entry per element.
    Long(LongMembers<'k>),
}

/// A hash or set that is stored with one entry per element.
pub(crate) struct LongMembers<'k> {
    members: Members<'k>,
    tag: u8,
    all: Expanded,
}

impl Context<'_, '_> {
    /// Opens the hash or set under `key` for adding elements. `names` returns the names of the new elements.
    pub(crate) fn growing<'k, 'n>(
        &self,
        key: &'k [u8],
        tag: u8,
        names: impl FnOnce() -> Vec<&'n [u8]>,
    ) -> Result<HashOrSet<'k>, Stop> {
        let found = self.record(key)?;
        let record = found.as_ref().filter(|record| record.tag == tag);
        let all = record.and_then(|record| Expanded::read(&record.value, record.expires_at));
        match (all, Shape::of(tag)) {
            // A long command works on a part, because that can be stored by building the collection anew.
            (Some(all), Some(shape)) if all.state.is_empty() && !self.is_long() => {
                let members = Members { key, shape, incarnation: all.incarnation };
                Ok(HashOrSet::Long(LongMembers { members, tag, all }))
            }
            (Some(_), _) => self.part(key, tag, &Part::Named(&names())).map(HashOrSet::Packed),
            (None, _) => self.collection_of(key, found, tag).map(HashOrSet::Packed),
        }
    }
}

impl<'r> LongMembers<'r> {
    /// Sets elements to their values, which are empty for a set. If a name repeats, the last value wins.
    /// Returns the number of new elements.
    pub(crate) fn add(
        mut self,
        context: &mut Context<'_, 'r>,
        new: impl Iterator<Item = (&'r [u8], &'r [u8])>,
    ) -> Result<usize, Stop> {
        let (mut added, mut is_cold) = (0, false);
        let shard = context.view().shard(self.members.key);
        for (name, value) in new {
            let at = self.members.key_of(name);
            let value = name::value(name, Value::Borrowed(value));
            // Check this command's own pending writes separately, because reads do not see them.
            let is_written = context.changed_elements().get(shard, at.tree_key()).is_some();
            match context.element(&at) {
                _ if is_written => {}
                Ok(Some(before)) if before == value.as_slice() => continue,
                Ok(before) => added += usize::from(before.is_none()),
                // Continue after a cache miss, so that all missing entries are recorded and fetched from the
                // disk together.
                Err(Stop::WouldRead) => is_cold = true,
                Err(error) => return Err(error),
            }
            if !is_cold {
                context.set_element(&at, value);
                context.check_written(0)?;
            }
        }
        if is_cold {
            return Err(Stop::WouldRead);
        }
        // A set that already contains all the members is not written.
        if added > 0 || self.members.shape == Shape::Hash {
            self.all.count += added as u64;
            context.put_expanded(self.members.key, self.tag, &self.all);
        }
        Ok(added)
    }
}

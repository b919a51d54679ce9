//! Reads and writes the elements of hashes, sets and sorted sets by their names. In an expanded collection, which has
//! separate entries for each element, this neither reads nor assembles any other element.

use super::members::{Members, Shape};
use super::{Expanded, Part, name};
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::error::Stop;
use crate::packed::Packed;
use crate::value_type::ValueType;
use bytes::Bytes;
use smallvec::SmallVec;

/// A hash, set or sorted set, opened by a command that names the elements that it accesses.
pub(crate) enum ByName<'k> {
    /// A collection in a single value; an absent one is empty. Also used for the [part](Part) of a hash whose
    /// fields have their own expiry, and in long commands.
    Packed(Packed),
    /// A collection with separate entries for each element.
    Expanded(ExpandedMembers<'k>),
}

/// A hash, set or sorted set with separate entries for each element.
pub(crate) struct ExpandedMembers<'k> {
    members: Members<'k>,
    all: Expanded,
}

/// One result for each name of a command, most of which have few.
pub(crate) type PerName<T> = SmallVec<Option<T>, 2>;

impl Context<'_, '_> {
    /// Opens the collection under `key`. The command may only access the elements in `names`.
    #[inline]
    pub(crate) fn by_name<'k, 'n>(
        &self,
        key: &'k [u8],
        value_type: ValueType,
        names: impl IntoIterator<Item = &'n [u8]>,
    ) -> Result<ByName<'k>, Stop> {
        match self.open_without_part(key, value_type)? {
            Some(opened) => Ok(opened),
            None => self.part(key, value_type, &Part::Named(&Vec::from_iter(names))).map(ByName::Packed),
        }
    }

    /// Opens a hash, set or sorted set for access by name. Returns `None` if the command has to read the named elements
    /// with [`Context::part`] instead: the collection is expanded (separate entries for each element), and either its
    /// fields have expiry times (its `state` is not empty) or the command is long (runs on the slow path).
    fn open_without_part<'k>(
        &self,
        key: &'k [u8],
        value_type: ValueType,
    ) -> Result<Option<ByName<'k>>, Stop> {
        let found = self.record(key)?;
        let record = found.as_ref().filter(|record| record.value_type == value_type);
        let all = record.and_then(|record| Expanded::read(&record.value, record.expires_at));

        Ok(match (all, Shape::of(value_type)) {
            // A long command works on a part, because that can be stored by building the collection anew.
            (Some(all), Some(shape)) if all.state.is_empty() && !self.is_long() => {
                let members = Members { key, shape, incarnation: all.incarnation };
                Some(ByName::Expanded(ExpandedMembers { members, all }))
            }
            (Some(_), _) => None,
            (None, _) => Some(ByName::Packed(self.collection_of(key, found, value_type)?)),
        })
    }
}

impl<'r> ExpandedMembers<'r> {
    /// Returns the value of a field. For a member, it is empty in a set, and the encoded score in a sorted set.
    pub(crate) fn value(&self, context: &Context<'_, '_>, name: &[u8]) -> Result<Option<Bytes>, Stop> {
        let Some(stored) = context.element(&self.members.key_of(name))? else { return Ok(None) };
        if name.len() <= name::NAME_BYTES_MAX {
            return Ok(Some(stored));
        }

        // A long name does not fit into the key of its entry, so it is stored together with the value.
        let (_, value) = name::split(name, &stored).ok_or_else(|| self.damaged())?;
        Ok(Some(stored.slice_ref(value)))
    }

    /// Returns the score of a member of a sorted set.
    pub(crate) fn score(&self, context: &Context<'_, '_>, name: &[u8]) -> Result<Option<f64>, Stop> {
        let value = self.value(context, name)?;
        value.map(|value| name::score(&value).ok_or_else(|| self.damaged())).transpose()
    }

    /// Changes the score of a member from `old` to `new`. `None` stands for its absence. Must be followed by
    /// [`ExpandedMembers::store`].
    pub(crate) fn change_score(
        &mut self,
        context: &mut Context<'_, 'r>,
        name: &[u8],
        old: Option<f64>,
        new: Option<f64>,
    ) -> Result<(), Stop> {
        self.members.change_score(context, name, old, new);
        self.all.count = self.all.count + u64::from(new.is_some()) - u64::from(old.is_some());
        context.check_written(0)
    }

    /// Writes the collection's metadata after its elements have changed.
    pub(crate) fn store(self, context: &mut Context<'_, 'r>) {
        match self.all.count {
            0 => context.delete(self.members.key),
            _ => context.put_expanded(self.members.key, self.members.shape.value_type(), &self.all),
        }
    }

    /// Sets the elements of a hash or set to their values, which are empty for a set. If a name repeats, the last value
    /// wins. Returns the number of new elements.
    pub(crate) fn add(
        mut self,
        context: &mut Context<'_, 'r>,
        new: impl Iterator<Item = (&'r [u8], &'r [u8])>,
    ) -> Result<usize, Stop> {
        let mut added = 0;
        let mut has_cache_miss = false;
        let shard = context.view().shard(self.members.key);

        for (name, value) in new {
            let element_key = self.members.key_of(name);
            let value = name::value(name, Value::Borrowed(value));

            // Check this command's own pending writes separately, because reads do not see them.
            let is_written = context.changed_elements().get(shard, element_key.tree_key()).is_some();
            match context.element(&element_key) {
                // A repeated name has been counted already, and only gets its later value.
                _ if is_written => {}
                Ok(Some(before)) if before == value.as_slice() => continue,
                Ok(before) => added += usize::from(before.is_none()),
                // Continue after a cache miss, so that all missing entries are fetched from the disk together. The
                // command is then evaluated again.
                Err(Stop::WouldRead) => has_cache_miss = true,
                Err(error) => return Err(error),
            }

            if !has_cache_miss {
                context.set_element(&element_key, value);
                context.check_written(0)?;
            }
        }
        if has_cache_miss {
            return Err(Stop::WouldRead);
        }

        // A set that already contains all the members is not written. A hash always is, as its values may have changed.
        if added > 0 || self.members.shape == Shape::Hash {
            self.all.count += added as u64;
            self.store(context);
        }
        Ok(added)
    }

    fn damaged(&self) -> Stop {
        damaged(self.members.key, "is damaged")
    }
}

/// Calls `read` for each name. Continues after a cache miss, so that all missing entries are recorded and fetched from the
/// disk together.
pub(crate) fn read_each<'n, T>(
    names: impl IntoIterator<Item = &'n [u8]>,
    mut read: impl FnMut(&'n [u8]) -> Result<Option<T>, Stop>,
) -> Result<PerName<T>, Stop> {
    let names = names.into_iter();
    let mut found = PerName::with_capacity(names.size_hint().0);
    let mut has_cache_miss = false;

    for name in names {
        match read(name) {
            Ok(one) => found.push(one),
            Err(Stop::WouldRead) => has_cache_miss = true,
            Err(error) => return Err(error),
        }
    }
    if has_cache_miss { Err(Stop::WouldRead) } else { Ok(found) }
}

//! How commands read and change expanded collections.
//!
//! ```text
//! let incarnation = context.new_incarnation(key)?;                         // also writes its owner record
//! let at = ElementKey::new(key, incarnation, Space::LIST, &[&position]);
//! context.set_element(&at, Value::Borrowed(element));                      // and always, with each change of an element:
//! context.put_expanded(key, ValueType::List, &Expanded { incarnation, count, state, expires_at });
//!
//! let list = context.expanded(key, ValueType::List)?;                             // absent: none; another type: WRONGTYPE
//! context.element(&at)?;  context.elements(&ElementRange::all(key, incarnation, Space::LIST).limit(10), &mut each)?;
//! context.purge(key, incarnation, count);                                  // with context.delete(key), or another value for it
//! ```

use super::expanded::put_varint;
use super::{
    ElementChange, ElementKey, Expanded, INCARNATION_BYTES, Incarnation, OWNER_KIND, PURGE_KIND, Space,
    TreeKey,
};
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::error::{ErrorReply, Stop};
use crate::value_type::ValueType;
use bytes::Bytes;

impl<'r> Context<'_, 'r> {
    /// Returns the metadata of the collection under `key`, which must have the type `value_type`, or `None` if the
    /// key does not exist. Only for types that are always stored with one entry per element, such as streams.
    pub(crate) fn expanded(&self, key: &[u8], value_type: ValueType) -> Result<Option<Expanded>, Stop> {
        match self.record(key)? {
            None => Ok(None),
            Some(record) if record.value_type != value_type => Err(ErrorReply::wrong_type().into()),
            Some(record) => match Expanded::read(&record.value, record.expires_at) {
                None => Err(damaged(key, "is damaged")),
                found => Ok(found),
            },
        }
    }

    /// The value of an element.
    pub(crate) fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        self.count_work(0)?;
        self.view().element(key)
    }

    /// Requests a new id (incarnation) for a collection under `key`, and writes the record that maps the id back to
    /// `key`. A long command that stages its elements uses the id under which they are staged; any other gets a
    /// placeholder, which is replaced once the id of the command's log entry is known.
    pub(crate) fn new_incarnation(&mut self, key: &'r [u8]) -> Result<Incarnation, Stop> {
        let incarnation = match self.begin_staging(key)? {
            Some(staged) => staged,
            None => {
                let before = self.view().settings().requested_incarnations;
                let index = self.effects_mut().request_incarnation(before);
                let too_many =
                    || ErrorReply::unsupported("ERR too many large collections are written at once");
                Incarnation::requested(index.ok_or_else(too_many)?)
            }
        };

        self.set_owner(key, incarnation);
        Ok(incarnation)
    }

    /// Writes the record that maps the collection id `incarnation` to the user key `key`, which owns the
    /// collection's elements from now on.
    pub(crate) fn set_owner(&mut self, key: &'r [u8], incarnation: Incarnation) {
        self.change(key, &bookkeeping_key(OWNER_KIND, incarnation), Some(Value::Borrowed(key)));
    }

    /// Returns whether the collection with the id `incarnation` still has the record of its owner. The sweep deletes that
    /// together with the elements of an expired collection, whose metadata stays until it is compacted.
    pub(super) fn has_owner(&self, key: &[u8], incarnation: Incarnation) -> Result<bool, Stop> {
        let tree_key = bookkeeping_key(OWNER_KIND, incarnation);
        Ok(self.element(&ElementKey { owner: key, tree_key })?.is_some())
    }

    /// Sets an element.
    pub(crate) fn set_element(&mut self, key: &ElementKey<'r>, value: Value<'r>) {
        self.change(key.owner, &key.tree_key, Some(value));
    }

    /// Fails if the elements that the command has changed so far, plus `more_bytes`, exceed its write limit.
    pub(super) fn check_written(&self, more_bytes: u64) -> Result<(), Stop> {
        self.check_staging()?;
        let bytes = self.changed_elements().batch_bytes() + more_bytes;
        self.view().settings().write_limits.check_batch(bytes).map_err(|error| self.over_limit(error))
    }

    /// Deletes an element.
    pub(crate) fn delete_element(&mut self, key: &ElementKey<'r>) {
        self.change(key.owner, &key.tree_key, None);
    }

    /// Writes the metadata under the key of a collection that is stored with one entry per element. This must
    /// accompany every change of its elements.
    pub(crate) fn put_expanded(&mut self, key: &'r [u8], value_type: ValueType, all: &Expanded) {
        let has_field_times = value_type == ValueType::Hash && !all.state.is_empty();
        self.put_value(key, Value::Owned(all.value(has_field_times)), all.expires_at, value_type);
    }

    /// Marks all `count` elements of the collection with the id `incarnation` as garbage, in constant time.
    /// No key may refer to that id afterwards.
    pub(crate) fn purge(&mut self, key: &'r [u8], incarnation: Incarnation, count: u64) {
        self.end_staging(incarnation);
        self.put_purge_marker(key, &bookkeeping_key(PURGE_KIND, incarnation), count, &[]);
        self.change(key, &bookkeeping_key(OWNER_KIND, incarnation), None);
    }

    /// Marks `count` of a collection's entries of one kind (`space`) as garbage: those whose key suffix is at
    /// least `from` and below `end` (`None`: unbounded). Reads must never enter this range again, except for
    /// elements that are written later.
    pub(crate) fn purge_range(
        &mut self,
        key: &'r [u8],
        incarnation: Incarnation,
        space: Space,
        from: &[u8],
        end: Option<&[u8]>,
        count: u64,
    ) {
        // A purge marker covers every entry that was stored before it, so the command's later writes to this collection
        // must not be staged (stored ahead of its other effects).
        self.end_staging(incarnation);

        // The marker's key holds the start of the range, and its value the end.
        let mut marker = bookkeeping_key(PURGE_KIND, incarnation);
        marker.push(space.0);
        marker.extend_from_slice(from);

        // Without an end, the range extends to the start of the next space.
        let (end_space, end_suffix) = match end {
            Some(end) => (space.0, end),
            None => (space.0 + 1, &[][..]),
        };
        self.put_purge_marker(key, &marker, count, &[incarnation.as_bytes(), &[end_space], end_suffix]);
    }

    /// Writes a purge marker (range deletion) under the tree key `marker`. Its value is the number of covered entries
    /// and then the parts of `end`, which are absent if it covers the whole collection.
    fn put_purge_marker(&mut self, key: &'r [u8], marker: &[u8], count: u64, end: &[&[u8]]) {
        let mut value = Vec::with_capacity(INCARNATION_BYTES);
        put_varint(&mut value, count);
        for part in end {
            value.extend_from_slice(part);
        }

        self.change(key, marker, Some(Value::Owned(value.into())));
    }

    /// Records the put, or for `None` the deletion, of one storage entry of the collection under `owner`. A long
    /// command may store its pending changes at this point.
    fn change(&mut self, owner: &'r [u8], tree_key: &[u8], value: Option<Value<'r>>) {
        // A put is assumed to add an entry, and a deletion to remove one. That holds for the by-score entries of a
        // sorted set, which are the only ones whose `was_there` is relied on.
        let was_there = value.is_none();
        let shard = self.view().shard(owner);
        let change = ElementChange { owner: Value::Borrowed(owner), value, was_there };

        self.effects_mut().elements_mut().set(shard, tree_key, change);
        self.store_full_piece();
    }
}

/// Returns the storage key of a collection's bookkeeping entry: depending on `kind`, the record that names
/// its owning key, or the range deletion of its elements.
fn bookkeeping_key(kind: u8, incarnation: Incarnation) -> TreeKey {
    let mut key = TreeKey::from_slice(&[kind]);
    key.extend_from_slice(incarnation.as_bytes());
    key
}

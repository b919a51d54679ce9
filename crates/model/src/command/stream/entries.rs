//! Access to a stream during evaluation: its state and elements, including the command's own changes.
//!
//! ```text
//! space  rest of the key              value
//! S      id                           field, value, field, value, …, each preceded by its length
//! G      group                        state of the group
//! C      group, consumer              state of the consumer
//! P      group, id                    a pending entry
//! Q      group, consumer, id          –
//! ```

use super::id::{ID_BYTES, StreamId};
use super::record::{Reader, put_byte_string};
use super::state::State;
use super::trim::REMOVED_AT_ONCE;
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::element::{
    ElementKey, ElementRange, Expanded, Incarnation, LongReply, PageItems, Space, merge_changes,
};
use crate::element_value::ElementValue;
use crate::error::Stop;
use crate::reply::Reply;
use crate::room::ReplyBudget;
use crate::value_type::ValueType;
use bytes::Bytes;
use std::ops::ControlFlow;

pub(super) const ENTRIES: Space = Space::STREAM;

/// The minimum number of stream entries that are removed with one range deletion (purge marker) instead of a
/// tombstone each. It equals the number that approximate trimming (`~`) removes at once.
const PURGED_MIN: u64 = REMOVED_AT_ONCE;

/// A selection of entries, in ascending or descending id order.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntrySelection {
    pub(super) first: StreamId,
    pub(super) last: StreamId,
    pub(super) is_backward: bool,
    pub(super) limit: usize,
}

impl EntrySelection {
    /// Selects all entries from this id on.
    pub(super) fn from(first: StreamId) -> EntrySelection {
        EntrySelection { first, last: StreamId::MAX, is_backward: false, limit: usize::MAX }
    }

    pub(super) fn limit(self, limit: usize) -> EntrySelection {
        EntrySelection { limit, ..self }
    }
}

/// A stream that the running command has opened.
pub(super) struct Stream<'r> {
    pub(super) key: &'r [u8],
    pub(super) state: State,
    incarnation: Incarnation,
    pub(super) expires_at: Option<u64>,
    /// Whether [`save`](Stream::save) has to write the metadata entry.
    is_changed: bool,
}

impl<'r> Stream<'r> {
    /// The stream under this key, if there is one.
    pub(super) fn open(context: &Context<'_, 'r>, key: &'r [u8]) -> Result<Option<Stream<'r>>, Stop> {
        let Some(all) = context.expanded(key, ValueType::Stream)? else { return Ok(None) };
        let Some(state) = State::read(all.count, &all.state) else { return Err(damaged(key, "is damaged")) };
        let Expanded { incarnation, expires_at, .. } = all;
        Ok(Some(Stream { key, state, incarnation, expires_at, is_changed: false }))
    }

    /// A new stream, without entries.
    pub(super) fn create(context: &mut Context<'_, 'r>, key: &'r [u8]) -> Result<Stream<'r>, Stop> {
        let incarnation = context.new_incarnation(key)?;
        Ok(Stream { key, state: State::default(), incarnation, expires_at: None, is_changed: true })
    }

    /// A new stream with the state and the time to live of another one.
    pub(super) fn create_like(
        context: &mut Context<'_, 'r>,
        key: &'r [u8],
        other: &Stream<'_>,
    ) -> Result<Stream<'r>, Stop> {
        let new = Stream::create(context, key)?;
        Ok(Stream { state: other.state, expires_at: other.expires_at, ..new })
    }

    /// Returns the stream's state for modification, and marks it as changed so that it is saved.
    pub(super) fn state_mut(&mut self) -> &mut State {
        self.is_changed = true;
        &mut self.state
    }

    /// Writes the stream's metadata under its key if the stream has changed. Returns whether it has.
    pub(super) fn save(&self, context: &mut Context<'_, 'r>) -> bool {
        if self.is_changed {
            let count = self.state.length;
            let state = self.state.to_bytes().into();
            let all = Expanded { incarnation: self.incarnation, count, state, expires_at: self.expires_at };
            context.put_expanded(self.key, ValueType::Stream, &all);
        }
        self.is_changed
    }

    fn at(&self, space: Space, rest: &[&[u8]]) -> ElementKey<'r> {
        ElementKey::new(self.key, self.incarnation, space, rest)
    }

    /// Returns the key range of one kind of element, such as all entries or all groups, for
    /// [`visit`](Stream::visit).
    pub(super) fn all(&self, space: Space) -> ElementRange<'r> {
        ElementRange::all(self.key, self.incarnation, space)
    }

    /// Returns the stored value of one part of the stream, such as an entry, group or consumer, including
    /// this command's changes.
    pub(super) fn element(
        &self,
        context: &Context<'_, 'r>,
        space: Space,
        rest: &[&[u8]],
    ) -> Result<Option<Bytes>, Stop> {
        let key = self.at(space, rest);
        match context.changed_elements().get(context.view().shard(self.key), key.tree_key()) {
            Some(change) => Ok(change.value.as_ref().map(Value::to_bytes)),
            None => context.element(&key),
        }
    }

    /// Visits a key range of the stream's stored parts, such as its entries or groups, including this
    /// command's changes. `each` receives the suffix of each storage key, and its value.
    pub(super) fn visit(
        &self,
        context: &Context<'_, 'r>,
        range: &ElementRange<'_>,
        mut each: impl FnMut(&[u8], &ElementValue<'_>) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        // The visitor of `merge_changes` cannot fail, so an error of `each` ends the visit and is kept in `outcome`.
        let mut outcome = Ok(());
        let mut checked = |rest: &[u8], value: &ElementValue<'_>| {
            each(rest, value).unwrap_or_else(|stop| {
                outcome = Err(stop);
                ControlFlow::Break(())
            })
        };
        merge_changes(
            context.view().shard(self.key),
            range,
            context.changed_elements(),
            &mut checked,
            |range, each| context.elements(range, each),
        )?;
        outcome
    }

    /// Writes one part of the stream, such as an entry, group or consumer, and marks the stream as changed so that it
    /// is saved. `space` is the kind of the part, and `rest` the suffix of its storage key.
    pub(super) fn set(
        &mut self,
        context: &mut Context<'_, 'r>,
        space: Space,
        rest: &[&[u8]],
        value: impl Into<Bytes>,
    ) {
        context.set_element(&self.at(space, rest), Value::Owned(value.into()));
        self.is_changed = true;
    }

    /// Copies a range of another stream's entries into the same space of this stream.
    pub(super) fn copy_range(
        &self,
        context: &mut Context<'_, 'r>,
        space: Space,
        range: ElementRange<'_>,
    ) -> Result<(), Stop> {
        context.copy_range(range, self.key, self.incarnation, space).map(drop)
    }

    pub(super) fn remove(&mut self, context: &mut Context<'_, 'r>, space: Space, rest: &[&[u8]]) {
        context.delete_element(&self.at(space, rest));
        self.is_changed = true;
    }

    /// Returns the error for a stream whose stored data cannot be decoded.
    pub(super) fn damaged(&self) -> Stop {
        damaged(self.key, "is damaged")
    }

    /// The fields of an entry, if there is one with this id.
    pub(super) fn entry(&self, context: &Context<'_, 'r>, id: StreamId) -> Result<Option<Bytes>, Stop> {
        // Trimmed entries may still be stored, and must not be found.
        if self.state.length == 0 || id < self.state.first_id {
            return Ok(None);
        }
        self.element(context, ENTRIES, &[&id.to_bytes()])
    }

    /// Returns the key range of the selected entries, or `None` if there can be none.
    fn range(&self, wanted: EntrySelection) -> Option<ElementRange<'r>> {
        // Trimmed entries may still be stored below the first id.
        let first = wanted.first.max(self.state.first_id);
        if self.state.length == 0 || first > wanted.last {
            return None;
        }

        let range = self.all(ENTRIES).from(&first.to_bytes()).up_to(&wanted.last.to_bytes());
        let range = range.limit(wanted.limit);
        Some(if wanted.is_backward { range.backward() } else { range })
    }

    /// Returns the selected entries as a paged reply, or `None` if there are none.
    pub(super) fn paged_reply(
        &self,
        context: &Context<'_, 'r>,
        wanted: EntrySelection,
    ) -> Result<Option<LongReply>, Stop> {
        let Some(range) = self.range(wanted) else { return Ok(None) };
        // The number of entries must be known before the first page. For the whole stream, they need not be counted.
        let is_whole = wanted.first <= self.state.first_id && wanted.last >= self.state.last_id;
        let count = if is_whole { self.state.length } else { context.view().count(&range)? };
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(wanted.limit);

        let entry = |rest: &[u8], fields: &Bytes| {
            let (id, _) = StreamId::read(rest)?;
            Some(entry_reply(id, words(&fields.into())?))
        };
        Ok((count > 0).then(|| LongReply::new(&range, PageItems::Each(entry), count)))
    }

    /// Calls `each` with the id and the encoded fields of each selected stream entry.
    pub(super) fn entries(
        &self,
        context: &Context<'_, 'r>,
        wanted: EntrySelection,
        mut each: impl FnMut(StreamId, &ElementValue<'_>) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        let Some(range) = self.range(wanted) else { return Ok(()) };
        self.visit(context, &range, |rest, fields| {
            let (id, _) = StreamId::read(rest).ok_or_else(|| self.damaged())?;
            each(id, fields)
        })
    }

    /// Returns the ids of the selected stream entries.
    pub(super) fn ids(
        &self,
        context: &Context<'_, 'r>,
        wanted: EntrySelection,
    ) -> Result<Vec<StreamId>, Stop> {
        let mut ids = Vec::new();
        self.entries(context, wanted, |id, _| {
            ids.push(id);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(ids)
    }

    /// The id of the last entry; 0-0 if there is none.
    pub(super) fn top_id(&self, context: &Context<'_, 'r>) -> Result<StreamId, Stop> {
        let last = EntrySelection { is_backward: true, ..EntrySelection::from(StreamId::ZERO).limit(1) };
        Ok(self.ids(context, last)?.first().copied().unwrap_or(StreamId::ZERO))
    }

    /// Returns the selected entries in reply format.
    pub(super) fn replies(
        &self,
        context: &Context<'_, 'r>,
        room: &mut ReplyBudget,
        wanted: EntrySelection,
    ) -> Result<Vec<Reply>, Stop> {
        let mut replies = Vec::new();
        self.entries(context, wanted, |id, fields| {
            replies.push(self.reply(room, id, fields)?);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(replies)
    }

    /// Formats an entry for a reply: its id, then its fields and values. Charges its size to the reply's budget `room`.
    pub(super) fn reply(
        &self,
        room: &mut ReplyBudget,
        id: StreamId,
        fields: &ElementValue<'_>,
    ) -> Result<Reply, Stop> {
        room.take(fields.len())?;
        let words = words(fields).ok_or_else(|| self.damaged())?;
        room.take_items(words.len() + 2)?;
        Ok(entry_reply(id, words))
    }

    /// Adds an entry with an id that is greater than the last one.
    pub(super) fn append(&mut self, context: &mut Context<'_, 'r>, id: StreamId, words: &[&[u8]]) {
        let bytes = words.iter().fold(0usize, |sum, word| sum.saturating_add(word.len() + 2));
        let mut fields = Vec::with_capacity(bytes);
        for word in words {
            put_byte_string(&mut fields, word);
        }
        self.set(context, ENTRIES, &[&id.to_bytes()], fields);

        let state = self.state_mut();
        if state.length == 0 {
            state.first_id = id;
        }
        state.last_id = id;
        state.length += 1;
        state.entries_added = state.entries_added.saturating_add(1);
    }

    /// Deletes the stream entry with this id, and returns whether it existed. If it was the first entry, the caller
    /// must call [`update_first_id`](Stream::update_first_id) afterwards.
    pub(super) fn delete(&mut self, context: &mut Context<'_, 'r>, id: StreamId) -> Result<bool, Stop> {
        if self.entry(context, id)?.is_none() {
            return Ok(false);
        }

        self.remove(context, ENTRIES, &[&id.to_bytes()]);
        let state = self.state_mut();
        state.length = state.length.saturating_sub(1);
        state.max_deleted_id = state.max_deleted_id.max(id);
        Ok(true)
    }

    /// Updates the id of the stream's first entry after entries were deleted. It is 0-0 if none remain.
    pub(super) fn update_first_id(&mut self, context: &Context<'_, 'r>) -> Result<(), Stop> {
        let first = self.ids(context, EntrySelection::from(StreamId::ZERO).limit(1))?;
        self.state_mut().first_id = first.first().copied().unwrap_or(StreamId::ZERO);
        Ok(())
    }

    /// Removes the first `count` entries of the stream, which must have at least that many. From `PURGED_MIN` entries
    /// on, one range deletion replaces their tombstones.
    pub(super) fn remove_first(&mut self, context: &mut Context<'_, 'r>, count: u64) -> Result<(), Stop> {
        let remaining = self.state.length.saturating_sub(count);
        let number = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
        let all = EntrySelection::from(StreamId::ZERO);
        let uses_range_deletion = count >= PURGED_MIN;

        let new_first_id = if remaining == 0 && uses_range_deletion {
            None
        } else if remaining < count && uses_range_deletion {
            // Fewer entries remain than are removed, so find the new first entry by scanning from the end.
            let retained = EntrySelection { is_backward: true, ..all.limit(number(remaining)) };
            self.ids(context, retained)?.last().copied()
        } else {
            // These are the ids to remove, followed by that of the new first entry if one remains.
            let leading_ids = self.ids(context, all.limit(number(count.saturating_add(1))))?;
            if !uses_range_deletion {
                for id in leading_ids.iter().take(number(count)) {
                    self.remove(context, ENTRIES, &[&id.to_bytes()]);
                }
            }
            leading_ids.get(number(count)).copied()
        };

        if uses_range_deletion {
            let end = new_first_id.map(StreamId::to_bytes);
            let end = end.as_ref().map(<[u8; ID_BYTES]>::as_slice);
            context.purge_range(self.key, self.incarnation, ENTRIES, &[], end, count);
        }

        let state = self.state_mut();
        state.length = remaining;
        state.first_id = new_first_id.unwrap_or(StreamId::ZERO);
        Ok(())
    }

    /// Deletes the trimmed entries after `id` that compaction has not dropped yet, in a stream that is empty.
    /// This is needed when `XSETID` lowers the last id, because future entries may then have lower ids than
    /// the trimmed ones.
    pub(super) fn delete_trimmed_after(
        &mut self,
        context: &mut Context<'_, 'r>,
        id: StreamId,
    ) -> Result<(), Stop> {
        let mut suffixes = Vec::new();
        self.visit(context, &self.all(ENTRIES).after(&id.to_bytes()), |rest, _| {
            suffixes.push(rest.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;

        for rest in &suffixes {
            self.remove(context, ENTRIES, &[rest]);
        }
        Ok(())
    }
}

/// Decodes the fields and values of an entry. Returns `None` if the entry is damaged.
fn words(fields: &ElementValue<'_>) -> Option<Vec<Reply>> {
    let mut reader = Reader::new(fields);
    let mut words = Vec::new();
    while !reader.is_empty() {
        words.push(Reply::Bulk(fields.share(reader.byte_string()?)));
    }
    Some(words)
}

/// Formats an entry for a reply.
fn entry_reply(id: StreamId, words: Vec<Reply>) -> Reply {
    Reply::Array(vec![id.reply(), Reply::Array(words)])
}

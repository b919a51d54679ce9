//! Reading and writing whole collections. A collection is stored as a single value or with one entry per
//! element. It is read into one buffer from either encoding, and written in the encoding appropriate for its
//! size.

use super::entry_size::expanded_bytes_min;
use super::list::{LongList, position};
use super::members::{Members, Shape};
use super::name::NAME_BYTES_MAX;
use super::{ElementKey, ElementRange, Expanded, Space, pages_of};
use crate::context::{Context, damaged, read_packed};
use crate::effects::Value;
use crate::error::Stop;
use crate::packed::{Packed, Packer};
use crate::value_type::ValueType;
use crate::view::{Record, expired_since};
use bytes::Bytes;
use std::ops::ControlFlow;

/// The length of an element's key without its suffix.
const KEY_BYTES: usize = super::REST;

/// The positions of the first stored pages of a string, from which the number of its other pages is estimated.
#[derive(Default)]
struct SampledPages {
    last: Option<u64>,
    /// The least distance between two of them. A mean would let one long gap hide all data behind it.
    step_min: Option<u64>,
}

impl SampledPages {
    /// Adds the page whose key has this suffix.
    fn add(&mut self, suffix: &[u8]) {
        let Ok(number) = suffix.try_into() else { return };
        let page = u64::from(u32::from_be_bytes(number));

        if let Some(last) = self.last.replace(page) {
            let step = page.saturating_sub(last).max(1);
            self.step_min = Some(self.step_min.map_or(step, |least| least.min(step)));
        }
    }

    /// Estimates how many pages are stored after the sampled ones, in a string with room for `pages_max`.
    fn following(&self, pages_max: u64) -> u64 {
        let passed = self.last.map_or(0, |last| last + 1);
        pages_max.saturating_sub(passed) / self.step_min.unwrap_or(1)
    }
}

/// Returns whether collections of this type can be stored with one entry per element (expanded) instead of as
/// a single value. All commands for such a type support both encodings.
fn is_expandable(value_type: ValueType) -> bool {
    value_type == ValueType::List || Shape::of(value_type).is_some()
}

/// Receives an element of a list, or the name of a field or member with its value or packed score, and its expiry time.
type EachElement<'e> = &'e mut dyn FnMut(&[u8], &[u8], Option<u64>);

impl<'r> Context<'_, 'r> {
    /// Returns the elements of the collection in `record`. If they are stored as separate entries, they are
    /// read into one buffer.
    pub(crate) fn elements_of(&self, key: &[u8], record: Record) -> Result<Packed, Stop> {
        if !Expanded::is(&record.value) {
            return read_packed(key, record);
        }

        let all =
            Expanded::read(&record.value, record.expires_at).filter(|_| is_expandable(record.value_type));
        let all = all.ok_or_else(|| damaged(key, "is damaged"))?;
        self.expect_work(usize::try_from(all.count).unwrap_or(usize::MAX))?;

        // Only lists have elements without names, and so no shape.
        let Some(shape) = Shape::of(record.value_type) else { return self.gather_list(key, &all) };
        self.gather_members(&Members { key, shape, incarnation: all.incarnation }, &all)
    }

    /// Passes the elements of the collection in `record` to `each`, without expired hash fields. Unlike
    /// [`elements_of`](Context::elements_of), this has no limit, because it retains nothing.
    pub(crate) fn visit_collection(
        &self,
        key: &[u8],
        record: Record,
        each: EachElement<'_>,
    ) -> Result<(), Stop> {
        let shape = Shape::of(record.value_type);
        if !Expanded::is(&record.value) {
            let all = read_packed(key, record)?;
            match shape {
                Some(shape) => shape.unpack(&all).for_each(|(name, value)| each(name, value, None)),
                None => all.iter().for_each(|item| each(item, &[], None)),
            }
            return Ok(());
        }

        let all =
            Expanded::read(&record.value, record.expires_at).ok_or_else(|| damaged(key, "is damaged"))?;
        let count = match shape {
            Some(shape) => {
                self.visit_expanded(&Members { key, shape, incarnation: all.incarnation }, each)?
            }
            None => self.visit_list(key, &all, each)?,
        };
        if count == all.count { Ok(()) } else { Err(damaged(key, "has lost elements")) }
    }

    /// Passes the unexpired elements of an expanded hash, set or sorted set to `each`. Returns how many are stored.
    fn visit_expanded(&self, members: &Members<'_>, each: EachElement<'_>) -> Result<u64, Stop> {
        let range = members.in_order();
        let mut visit = |name: &[u8], value: &[u8]| {
            let time_ms = self.due_times(members.key, &[name])?.remove(name);
            if expired_since(time_ms, self.expiry_ms()).is_none() {
                each(name, value, time_ms);
            }
            Ok(())
        };

        let mut count = 0;
        let mut outcome = Ok(());
        self.elements(&range, &mut |rest, stored| {
            count += 1;
            let visited = members.read_with(&range, rest, stored, &mut visit);
            outcome = visited.unwrap_or_else(|| Err(damaged(members.key, "is damaged")));
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        outcome.map(|()| count)
    }

    /// Passes the elements of an expanded list to `each`, and returns their number.
    fn visit_list(&self, key: &[u8], all: &Expanded, each: EachElement<'_>) -> Result<u64, Stop> {
        let list = LongList::new(key, all.clone()).ok_or_else(|| damaged(key, "is damaged"))?;
        let mut count = 0;
        for part in list.places(self, &(0..list.len()))? {
            self.elements(&part, &mut |_, item| {
                count += 1;
                each(item, &[], None);
                ControlFlow::Continue(())
            })?;
        }
        Ok(count)
    }

    /// Reads all elements of an expanded hash, set or sorted set into one buffer, without expired hash fields. Fails if
    /// their number differs from the count in the metadata `all`.
    fn gather_members(&self, members: &Members<'_>, all: &Expanded) -> Result<Packed, Stop> {
        let expired = self.expired_field_names(members, all, None)?;
        let range = members.in_order();
        let mut packer = Packer::unlimited(0);
        let mut count = 0;
        let mut has_long_names = false;

        self.visit_members(members, &range, |_| true, 0, &mut |name, value| {
            count += 1;
            has_long_names |= name.len() > NAME_BYTES_MAX;
            if expired.is_empty() || !expired.contains(name) {
                members.shape.push(&mut packer, name, value);
            }
        })?;

        if count != all.count {
            return Err(damaged(members.key, "has lost elements"));
        }

        let packed = packer.into_packed(all.expires_at)?;
        if members.shape != Shape::Sorted || !has_long_names {
            return Ok(packed);
        }
        // Keys contain only the beginning of a long name, so their order may differ from that of the names.
        let owned = Shape::Sorted.unpack(&packed).map(|(name, score)| (name.to_vec(), score.to_vec()));
        Ok(Shape::Sorted.pack(owned.collect()).into_packed(all.expires_at)?)
    }

    /// Reads all elements of an expanded list into one buffer. Fails if they exceed the limit on reads, or if their
    /// number differs from the count in the metadata `all`.
    fn gather_list(&self, key: &[u8], all: &Expanded) -> Result<Packed, Stop> {
        let list = LongList::new(key, all.clone()).ok_or_else(|| damaged(key, "is damaged"))?;
        let mut packer = Packer::unlimited(0);
        let bytes_max = self.reply_bytes_max();
        let mut bytes = 0;

        for part in list.places(self, &(0..list.len()))? {
            self.elements(&part, &mut |_, element| {
                packer.push(element);
                bytes += element.len() as u64;
                if bytes > bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }

        self.check_read(bytes)?;
        if packer.len() as u64 != all.count {
            return Err(damaged(key, "has lost elements"));
        }
        Ok(packer.into_packed(all.expires_at)?)
    }

    /// Sets `key` to a collection of this type. Depending on its size, it is stored as a single value or with one entry
    /// per element. An empty collection deletes the key. If the command has read only a part of an expanded collection,
    /// `elements` replaces only that part.
    pub(crate) fn put_collection(
        &mut self,
        key: &'r [u8],
        value_type: ValueType,
        elements: Packer,
        expires_at: Option<u64>,
    ) -> Result<(), Stop> {
        if let (Some((old, incarnation, count)), Some(shape)) = (self.part_of(key), Shape::of(value_type)) {
            let new = elements.into_packed(expires_at)?;
            return self.put_part((key, shape, value_type), (&old, incarnation, count), &new);
        }

        let limits = self.view().settings().packed_limits.filter(|_| is_expandable(value_type));
        let width = Shape::of(value_type).map_or(1, Shape::width);
        let is_large = limits.is_some_and(|limits| {
            elements.exceeds(limits, width)
                && !(value_type == ValueType::Hash && self.is_small_hash(&elements, limits))
        });

        // A collection that has already expired is not expanded, because `put_value` deletes its key.
        if is_large && expired_since(expires_at, self.expiry_ms()).is_none() {
            return self.expand(key, value_type, &elements.into_packed(expires_at)?);
        }

        match elements.finish()? {
            Some(value) => self.put_value(key, Value::Owned(value), expires_at, value_type),
            None => self.delete(key),
        }
        Ok(())
    }

    /// Writes a collection with one entry per element (the expanded encoding), under a new collection id. Fails before
    /// it builds any entry if they cannot fit into the command's budget or write limit.
    pub(super) fn expand(
        &mut self,
        key: &'r [u8],
        value_type: ValueType,
        elements: &Packed,
    ) -> Result<(), Stop> {
        self.expect_work(elements.len() / Shape::of(value_type).map_or(1, Shape::width))?;
        // A long command (one on the slow path) stores the entries in pieces, so they need not fit into one write.
        if !self.is_long() {
            self.check_written(expanded_bytes_min(value_type, elements))?;
        }

        let incarnation = self.new_incarnation(key)?;
        // Hashes, sets and sorted sets have a shape. What remains is a list.
        if let Some(shape) = Shape::of(value_type) {
            let members = Members { key, shape, incarnation };
            for (name, value) in shape.unpack(elements) {
                members.set(self, elements, name, value, None);
            }

            let count = (elements.len() / shape.width()) as u64;
            let state = Bytes::new();
            self.put_expanded(
                key,
                value_type,
                &Expanded { incarnation, count, state, expires_at: elements.expires_at() },
            );
            return Ok(());
        }

        for (rank, element) in (0..).zip(elements.iter()) {
            let element_key =
                ElementKey::new(key, incarnation, Space::LIST, &[&position(rank).to_be_bytes()]);
            self.set_element(&element_key, Value::Owned(elements.share(element)));
        }

        let all = Expanded {
            incarnation,
            count: elements.len() as u64,
            state: LongList::state(position(0)),
            expires_at: elements.expires_at(),
        };
        self.put_expanded(key, ValueType::List, &all);
        Ok(())
    }

    /// Returns the number of separately stored elements and their mean size in bytes, including keys. The
    /// mean is taken over the first `samples` elements, or over all if `samples` is 0. Both are 0 for a value without
    /// separate entries. For a paged string, the number of pages is estimated unless all were sampled.
    pub(crate) fn sampled(
        &self,
        key: &[u8],
        record: &Record,
        samples: usize,
    ) -> Result<(usize, usize), Stop> {
        // The bytes of a plain string may happen to look like metadata.
        let all = Expanded::read(&record.value, None).filter(|_| record.value_type != ValueType::String);
        let Some(all) = all else { return Ok((0, 0)) };

        let samples = if samples == 0 { usize::MAX } else { samples };
        let mut sampled = 0usize;
        let mut bytes = 0usize;
        let range = match Shape::of(record.value_type) {
            Some(shape) => Members { key, shape, incarnation: all.incarnation }.by_name(),
            None if matches!(record.value_type, ValueType::PagedString | ValueType::Bloom) => {
                ElementRange::all(key, all.incarnation, Space::PAGES)
            }
            None if record.value_type == ValueType::Stream => {
                ElementRange::all(key, all.incarnation, Space::STREAM)
            }
            None => ElementRange::all(key, all.incarnation, Space::LIST),
        };

        let range = range.limit(samples);
        let mut pages = SampledPages::default();
        self.elements(&range, &mut |rest, element| {
            sampled += 1;
            pages.add(rest);
            bytes = bytes.saturating_add(KEY_BYTES + rest.len() + element.len());
            ControlFlow::Continue(())
        })?;

        let count = match record.value_type {
            // A sparse string stores fewer pages than its length allows.
            ValueType::PagedString if sampled < samples => sampled as u64,
            ValueType::PagedString => sampled as u64 + pages.following(pages_of(all.count)),
            _ => all.count,
        };
        Ok((usize::try_from(count).unwrap_or(usize::MAX), bytes / sampled.max(1)))
    }

    /// Reads a key that the command is about to overwrite or delete, and writes nothing itself. If the key holds a
    /// collection whose elements are stored as separate entries, the later write then purges those entries too.
    pub(crate) fn prepare_overwrite(&self, key: &[u8]) -> Result<(), Stop> {
        if self.meta(key)?.is_some_and(|meta| meta.value_type != ValueType::String) {
            // Reading the record makes the context remember an expanded collection.
            self.record(key)?;
            self.forget_part(key);
        }
        Ok(())
    }
}

//! Replies with the elements of one collection that is stored with one entry per element. They are produced
//! page by page, so that only one page has to be in memory however long the reply is.
//!
//! The caller must pass a view of the same state for every page; otherwise the pages would be inconsistent.

use super::members::{Members, Shape};
use super::name::{HASH_BYTES, NAME_BYTES_MAX, SCORE_BYTES, score, split};
use super::range::Selection;
use super::ties::tied_prefix;
use super::{ElementRange, Expanded, Part, TreeKey};
use crate::args::Args;
use crate::context::{Context, damaged};
use crate::effects::Effects;
use crate::error::Stop;
use crate::reply::Reply;
use crate::room::ITEM_BYTES;
use crate::value_type::ValueType;
use crate::view::View;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// Prepares the paged reply of a command that reads one collection. Returns `None` if the command must be
/// evaluated normally, because the collection is not stored with one entry per element or the command does
/// more than read it.
pub type LongReplyFn = for<'r> fn(&Context<'_, 'r>, Args<'r>) -> Result<Option<LongReply>, Stop>;

/// A paged reply with a range of a sorted set reaches its start by scanning past the preceding members if
/// there are at most this many.
const SKIPPED_MIN: usize = 10_000;
/// A paged reply with a range of a sorted set may scan past this many preceding members for each member that
/// it returns. For a few members deep inside the set, the in-memory index of ranks is used instead.
const SKIPPED_PER_RETURNED: usize = 16;

/// A page that ends among tied members has to read all of them. To avoid that, it may grow until it has the
/// size limit of a reply divided by this number.
const TIED_PAGE_DIVISOR: u64 = 4;

/// The number of elements for which a page reserves memory at once.
const RESERVED_ELEMENTS_MAX: usize = 4_096;
/// The size of the buffers that the keys of a page share.
const KEY_BUFFER_BYTES: usize = 8 << 10;

/// The parts of each element that a reply contains.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PageItems {
    /// Members of a set.
    Members,
    /// Fields of a hash with their values.
    Fields,
    FieldNames,
    FieldValues,
    /// Elements of a list.
    Elements,
    /// Members of a sorted set.
    Sorted {
        has_scores: bool,
    },
    /// One reply item per element, built by this function from the element's key suffix and value. The
    /// function returns `None` for a damaged element.
    Each(fn(&[u8], &Bytes) -> Option<Reply>),
}

/// The remainder of a reply that returns the elements of one collection page by page.
#[derive(Debug, Clone)]
pub struct LongReply {
    key: Vec<u8>,
    /// The bounds of the tree keys that remain to be read in the current range.
    low: TreeKey,
    high: TreeKey,
    /// The bounds of the storage key ranges that the reply reads after the current one.
    further: VecDeque<(TreeKey, TreeKey)>,
    is_backward: bool,
    items: PageItems,
    /// The number of leading elements still to skip.
    to_skip: usize,
    /// The number of elements still to return.
    left: usize,
    /// The metadata of the hash, if it contains expired fields.
    hash_with_expired_fields: Option<Expanded>,
}

fn size(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl Context<'_, '_> {
    /// Prepares a paged reply with all elements of a hash or set that is stored with one entry per element.
    /// Returns `None` if the key holds no such collection.
    pub(crate) fn paged_all(
        &self,
        key: &[u8],
        value_type: ValueType,
        items: PageItems,
    ) -> Result<Option<LongReply>, Stop> {
        let found = self.record(key)?.filter(|record| record.value_type == value_type);
        let all = found.and_then(|record| Expanded::read(&record.value, record.expires_at));
        let (Some(all), Some(shape)) = (all, Shape::of(value_type)) else { return Ok(None) };

        let expired_fields = self.count_expired_fields(key, value_type, &all)?;
        let members = Members { key, shape, incarnation: all.incarnation };
        // A small set of integers is returned sorted, which needs all members at once.
        if self.is_expanded_intset(&members, all.count)? {
            return Ok(None);
        }

        let reply = LongReply::new(&members.by_name(), items, size(all.count.saturating_sub(expired_fields)));
        Ok(Some(LongReply { hash_with_expired_fields: (expired_fields > 0).then_some(all), ..reply }))
    }

    /// Prepares a paged reply with a part of a sorted set that is stored with one entry per member. Returns
    /// `None` if the key holds no such set, or if normal evaluation finds the part more efficiently.
    pub(crate) fn paged_part(
        &self,
        key: &[u8],
        part: &Part<'_>,
        has_scores: bool,
    ) -> Result<Option<LongReply>, Stop> {
        let found = self.record(key)?.filter(|record| record.value_type == ValueType::SortedSet);
        let Some(all) = found.and_then(|record| Expanded::read(&record.value, None)) else { return Ok(None) };
        let members = Members { key, shape: Shape::Sorted, incarnation: all.incarnation };
        let Some((range, selection)) = self.selection(&members, all.count, part)? else { return Ok(None) };

        let Selection { is_reversed, skip: to_skip, count: count_max } = selection;
        let range = if is_reversed { range.backward() } else { range };
        let count = match part {
            // Ranks are already clamped to the set. The members in a range of scores or names have to be counted.
            Part::Ranks { .. } => count_max,
            _ => {
                let wanted = range.clone().limit(to_skip.saturating_add(count_max));
                size(self.view().count(&wanted)?).saturating_sub(to_skip)
            }
        };

        // A paged reply scans past the skipped members, whereas normal evaluation can use the index of ranks.
        if to_skip > SKIPPED_MIN.max(count.saturating_mul(SKIPPED_PER_RETURNED)) {
            return Ok(None);
        }
        Ok(Some(LongReply { to_skip, ..LongReply::new(&range, PageItems::Sorted { has_scores }, count) }))
    }
}

impl LongReply {
    /// Creates a reply with the first `left` elements of `range`.
    pub(crate) fn new(range: &ElementRange<'_>, items: PageItems, left: usize) -> LongReply {
        let ElementRange { owner, low, high, is_backward, .. } = range.clone();
        let key = owner.to_vec();
        let further = VecDeque::new();
        LongReply {
            key,
            low,
            high,
            further,
            is_backward,
            items,
            to_skip: 0,
            left,
            hash_with_expired_fields: None,
        }
    }

    /// Appends further ranges, which are read after the first one.
    pub(crate) fn with_more_ranges(self, further: &[ElementRange<'_>]) -> LongReply {
        let further = further.iter().map(|range| (range.low.clone(), range.high.clone()));
        LongReply { further: further.collect(), ..self }
    }

    /// Begins the paged reply to a command. Returns `None` if the command must be evaluated normally.
    pub fn begin(
        plan: LongReplyFn,
        args: Args<'_>,
        view: &dyn View,
        now_ms: u64,
    ) -> Result<Option<LongReply>, Stop> {
        plan(&Context::reading(view, now_ms, &mut Effects::new()), args)
    }

    /// Returns the number of remaining elements. Pairs count once.
    pub fn left(&self) -> usize {
        self.left
    }

    /// Returns the next page as an array, set or map: about `bytes_max` bytes of elements, or a single larger
    /// element. A page may be empty although elements remain. `view` and `now_ms` must be those with which
    /// the reply began.
    pub fn next(&mut self, view: &dyn View, now_ms: u64, bytes_max: u64) -> Result<Reply, Stop> {
        let (mut found, mut bytes) = self.read(view, bytes_max)?;
        // A read that leaves room in the page has exhausted its range, so continue with the next range.
        while bytes < bytes_max
            && let Some(next) = self.further.pop_front()
        {
            (self.low, self.high) = next;
            let (more, more_bytes) = self.read(view, bytes_max - bytes)?;
            found.extend(more);
            bytes += more_bytes;
        }

        if found.is_empty() && self.left > 0 {
            return Err(damaged(&self.key, "has lost elements"));
        }

        let page = self.page(view, now_ms, found)?;
        let returned = length(&page);
        if returned > self.left {
            return Err(damaged(&self.key, "has more elements than it counts"));
        }
        self.left -= returned;
        Ok(page)
    }

    /// Reads the next entries of the current range, as key suffix and value, and advances past them. Also
    /// returns their size in bytes, which is below `bytes_max` if the range is exhausted.
    fn read(&mut self, view: &dyn View, bytes_max: u64) -> Result<(Vec<(Bytes, Bytes)>, u64), Stop> {
        let mut found =
            Vec::with_capacity(self.left.min(size(bytes_max / ITEM_BYTES)).min(RESERVED_ELEMENTS_MAX));
        let mut bytes = 0;
        let mut last = Vec::new();
        // The keys share a buffer, which saves an allocation for each.
        let mut keys = BytesMut::with_capacity(KEY_BUFFER_BYTES);
        let reply_bytes_max = view.settings().reply_bytes_max;

        // Expired hash fields are still stored but do not count towards the reply's remaining elements, so
        // that number cannot limit the read.
        let count_max = if self.hash_with_expired_fields.is_some() { usize::MAX } else { self.left };
        let to_skip = &mut self.to_skip;
        let is_sorted = matches!(self.items, PageItems::Sorted { .. });
        let mut range = ElementRange {
            owner: &self.key,
            low: self.low.clone(),
            high: self.high.clone(),
            is_backward: self.is_backward,
            limit: count_max.saturating_add(*to_skip),
        };

        view.elements(&range, &mut |rest, stored| {
            // Members are tied if they have the same score and long names that begin alike. A page that ends among them
            // has to read them all to find their order, so it may grow instead.
            let is_tied = is_sorted && tied_prefix(rest).is_some() && tied_prefix(rest) == tied_prefix(&last);
            let may_grow = is_tied && bytes < reply_bytes_max / TIED_PAGE_DIVISOR;
            if bytes > reply_bytes_max || bytes >= bytes_max && !may_grow {
                return ControlFlow::Break(());
            }

            last.clear();
            last.extend_from_slice(rest);
            if *to_skip > 0 {
                *to_skip -= 1;
                return ControlFlow::Continue(());
            }

            bytes += (rest.len() + stored.len()) as u64 + ITEM_BYTES;
            keys.extend_from_slice(rest);
            found.push((keys.split().freeze(), stored.to_bytes()));
            ControlFlow::Continue(())
        })?;

        if !last.is_empty() {
            range = if self.is_backward { range.before(&last) } else { range.after(&last) };
            self.low = range.low;
            self.high = range.high;
        }
        Ok((found, bytes))
    }

    /// Converts the storage entries of one page (key suffix and value) into the reply items that `self.items` asks for,
    /// without expired hash fields.
    fn page(&self, view: &dyn View, now_ms: u64, found: Vec<(Bytes, Bytes)>) -> Result<Reply, Stop> {
        let wrong = || damaged(&self.key, "is damaged");
        Ok(match self.items {
            PageItems::Elements => {
                Reply::Array(found.into_iter().map(|(_, element)| Reply::Bulk(element)).collect())
            }
            PageItems::Each(to_reply) => {
                let all = found.iter().map(|(rest, value)| to_reply(rest, value));
                Reply::Array(all.collect::<Option<_>>().ok_or_else(wrong)?)
            }
            PageItems::Sorted { has_scores } => {
                let found = self.resolve_ties(view, now_ms, found)?;
                self.sorted(&found, has_scores).ok_or_else(wrong)?
            }
            PageItems::Members | PageItems::Fields | PageItems::FieldNames | PageItems::FieldValues => {
                let named = found.iter().map(|(rest, stored)| named(rest, stored, HASH_BYTES));
                let mut all: Vec<(Bytes, Bytes)> = named.collect::<Option<_>>().ok_or_else(wrong)?;
                self.remove_expired_fields(view, now_ms, &mut all)?;
                let all = all.into_iter().map(|(name, value)| (Reply::Bulk(name), Reply::Bulk(value)));
                match self.items {
                    PageItems::Members => Reply::Set(all.map(|(name, _)| name).collect()),
                    PageItems::FieldNames => Reply::Array(all.map(|(name, _)| name).collect()),
                    PageItems::FieldValues => Reply::Array(all.map(|(_, value)| value).collect()),
                    _ => Reply::Map(all.collect()),
                }
            }
        })
    }

    /// Removes the hash fields that have expired by `now_ms` from `fields`, which are names with their values. Does
    /// nothing unless the hash had expired fields when the reply began.
    fn remove_expired_fields(
        &self,
        view: &dyn View,
        now_ms: u64,
        fields: &mut Vec<(Bytes, Bytes)>,
    ) -> Result<(), Stop> {
        let Some(all) = &self.hash_with_expired_fields else { return Ok(()) };

        let mut effects = Effects::new();
        let context = Context::reading(view, now_ms, &mut effects);
        let members = Members { key: &self.key, shape: Shape::Hash, incarnation: all.incarnation };

        let names: Vec<&[u8]> = fields.iter().map(|(name, _)| name.as_ref()).collect();
        let due = context.expired_field_names(&members, all, Some(&names))?;
        fields.retain(|(name, _)| !due.contains(name.as_ref()));
        Ok(())
    }

    /// Corrects a page of a sorted set that begins or ends among tied members: those with the same score and long names
    /// that begin alike, whose keys are not in the order of their names. Returns the entries of the members that really
    /// have the ranks of the adjacent entries `found`.
    fn resolve_ties(
        &self,
        view: &dyn View,
        now_ms: u64,
        mut found: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<(Bytes, Bytes)>, Stop> {
        let Some(((first, _), (last, _))) = found.first().zip(found.last()) else { return Ok(found) };
        let mut effects = Effects::new();
        let context = Context::reading(view, now_ms, &mut effects);
        // This range only identifies the set: `slice` ignores its bounds.
        let set = ElementRange::between(&self.key, &self.low, &self.high, false);

        let slice = context.slice(&set, first, last)?;
        if slice.splits_run() {
            found.clear();
            context.visit_slice(&slice, |entry| {
                found.push((Bytes::copy_from_slice(entry.rest), entry.stored.to_bytes()));
            })?;
        }
        Ok(found)
    }

    /// Converts by-score entries of a sorted set into a reply with the members, and with their scores if `has_scores`.
    /// Returns `None` if an entry is damaged.
    fn sorted(&self, found: &[(Bytes, Bytes)], has_scores: bool) -> Option<Reply> {
        let named = |(rest, stored): &(Bytes, Bytes)| {
            let encoded_score = rest.first_chunk::<SCORE_BYTES>().copied()?;
            let (name, _) = named(rest, stored, SCORE_BYTES)?;
            Some((encoded_score, name))
        };
        let mut all: Vec<([u8; SCORE_BYTES], Bytes)> = found.iter().map(named).collect::<Option<_>>()?;

        if all.iter().any(|(_, name)| name.len() > NAME_BYTES_MAX) {
            // Storage keys contain only a prefix of long member names, so their order may differ from the
            // order of the names.
            all.sort_unstable();
            if self.is_backward {
                all.reverse();
            }
        }

        let scored = |(encoded_score, name): ([u8; SCORE_BYTES], Bytes)| {
            Some((Reply::Bulk(name), Reply::Double(score(&encoded_score)?)))
        };
        Some(match has_scores {
            true => Reply::Pairs(all.into_iter().map(scored).collect::<Option<_>>()?),
            false => Reply::Array(all.into_iter().map(|(_, name)| Reply::Bulk(name)).collect()),
        })
    }
}

/// Returns the number of elements in a page.
fn length(page: &Reply) -> usize {
    match page {
        Reply::Array(all) | Reply::Set(all) => all.len(),
        Reply::Map(all) | Reply::Pairs(all) => all.len(),
        _ => 0,
    }
}

/// Returns the name and value of a field or member from its storage entry, without copying. `before` is the
/// number of bytes that precede the name in the key suffix `rest`.
fn named(rest: &Bytes, stored: &Bytes, before: usize) -> Option<(Bytes, Bytes)> {
    let in_key = rest.get(before..)?;
    let (name, value) = split(in_key, stored)?;
    let name = if in_key.len() > NAME_BYTES_MAX { stored.slice_ref(name) } else { rest.slice(before..) };
    Some((name, stored.slice_ref(value)))
}

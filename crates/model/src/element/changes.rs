//! Pending changes of elements, ordered by key.

use super::change_totals::{BUCKET_CHANGES, ChangeTotals, Totals};
use super::empty_ranges::EmptyRanges;
use super::expanded::varint;
use super::{
    ELEMENT_KIND, ElementRange, INCARNATION_BYTES, Incarnation, PURGE_KIND, REST, Space, TreeKey,
    incarnation_of, prefix,
};
use crate::effects::Value;
use crate::error::Stop;
use crate::hints::Anchor;
use crate::invariant::Invariant;
use crate::write_limits::WRITE_OVERHEAD_BYTES;
use std::collections::BTreeMap;
use std::collections::btree_map::{self, Entry};
use std::ops::Bound;

/// The maximum number of element changes that are kept in a sorted array instead of a `BTreeMap`. Most
/// commands change only one or two elements.
const FEW: usize = 32;

/// A put or delete of one storage entry of a collection: an element, the record that names the collection's
/// owning key, or a range deletion (purge marker).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElementChange<'r> {
    /// The user key of the collection: its shard stores the entry.
    pub owner: Value<'r>,
    /// The new value; `None`: deleted.
    pub value: Option<Value<'r>>,
    /// Whether the entry existed before these changes. Reliable only for the entries that order a sorted
    /// set's members by score, where every put adds an entry and every deletion removes one.
    pub was_there: bool,
}

impl ElementChange<'_> {
    /// Returns the size of the change in a write batch, given the length of its tree key.
    pub fn batch_bytes(&self, key_bytes: usize) -> u64 {
        let value_bytes = self.value.as_ref().map_or(0, |value| value.as_slice().len());
        (key_bytes + value_bytes) as u64 + WRITE_OVERHEAD_BYTES
    }

    fn totals(&self) -> Totals {
        Totals { changes: 1, growth: i64::from(self.value.is_some()) - i64::from(self.was_there) }
    }
}

/// The number of times that the search for an anchor corrects its guess.
const ANCHOR_GUESSES_MAX: usize = 4;

/// The size of a shard number in bytes.
const SHARD_BYTES: usize = 2;

/// Pending changes to the storage entries of collections, at most one per shard and storage key; the last one
/// wins. The shard matters because the collection ids in the keys are unique only within a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ElementChanges<'r> {
    /// The changes sorted by key, which begins with the shard number. Empty while `many` is in use.
    few: Vec<(TreeKey, ElementChange<'r>)>,
    many: BTreeMap<TreeKey, ElementChange<'r>>,
    /// The total size of the changes in a write batch.
    batch_bytes: u64,
    pub(super) empty_ranges: EmptyRanges,
    /// Describes `many`.
    totals: ChangeTotals,
}

impl<'r> ElementChanges<'r> {
    /// Adds a change, replacing an earlier one of the same key. A range deletion (purge marker) also drops
    /// the earlier changes in its range: once stored, they would have the same version as the deletion, so it
    /// would not cover them.
    pub fn set(&mut self, shard: u16, tree_key: &[u8], change: ElementChange<'r>) {
        if tree_key.first() == Some(&PURGE_KIND)
            && let Some(value) = &change.value
        {
            self.drop_covered(shard, tree_key, value.as_slice());
        }
        self.insert(in_shard(shard, tree_key), change);
    }

    /// Adds a change without dropping any others. If it is a range deletion (purge marker), the caller must
    /// ensure that it covers no earlier change.
    fn insert(&mut self, key: TreeKey, mut change: ElementChange<'r>) {
        let key_bytes = tree_key(&key).len();
        // A put invalidates any cached knowledge that a range around its key is empty.
        if change.value.is_some() {
            self.empty_ranges.fill(&key);
        }
        self.batch_bytes += change.batch_bytes(key_bytes);

        // The changes are either all in the map `many` or all in the sorted vector `few`. In both, a change that
        // replaces another inherits `was_there`, which describes the state before any of them.
        if !self.many.is_empty() {
            match self.many.entry(key) {
                Entry::Vacant(place) => {
                    self.totals.adjust(place.key(), change.totals());
                    place.insert(change);
                }
                Entry::Occupied(mut place) => {
                    let former = place.get();
                    change.was_there = former.was_there;
                    self.batch_bytes -= former.batch_bytes(key_bytes);
                    self.totals.adjust(place.key(), change.totals() - former.totals());
                    place.insert(change);
                }
            }
            return;
        }

        match self.place(&key) {
            Ok(place) => {
                if let Some((_, former)) = self.few.get_mut(place) {
                    change.was_there = former.was_there;
                    self.batch_bytes -= former.batch_bytes(key_bytes);
                    *former = change;
                }
            }
            Err(_) if self.few.len() >= FEW => {
                self.many = self.few.drain(..).collect();
                self.many.insert(key, change);
            }
            Err(place) => self.few.insert(place, (key, change)),
        }
    }

    /// Creates a set from changes with distinct keys. If these are nearly sorted, that takes linear time.
    fn from_distinct(mut changes: Vec<(TreeKey, ElementChange<'r>)>) -> ElementChanges<'r> {
        let batch_bytes = changes.iter().map(|(key, change)| change.batch_bytes(tree_key(key).len())).sum();
        if changes.len() > FEW {
            return ElementChanges {
                many: BTreeMap::from_iter(changes),
                batch_bytes,
                ..ElementChanges::default()
            };
        }

        changes.sort_by(|(one, _), (other, _)| one.cmp(other));
        ElementChanges { few: changes, batch_bytes, ..ElementChanges::default() }
    }

    fn place(&self, wanted: &[u8]) -> Result<usize, usize> {
        self.few.binary_search_by(|(key, _)| key.as_slice().cmp(wanted))
    }

    fn drop_covered(&mut self, shard: u16, marker: &[u8], value: &[u8]) {
        let (low, high) = covered(marker, value);
        let low = in_shard(shard, &low);
        let high = in_shard(shard, &high);
        self.take_range(&low, &high);
    }

    /// Removes the changes from `low` (inclusive) to `high` (exclusive), and returns them.
    fn take_range(&mut self, low: &TreeKey, high: &TreeKey) -> ElementChanges<'r> {
        // The changes are either all in the sorted vector `few` or all in the map `many`, so `taken` is sorted.
        let mut taken = Vec::from_iter(self.few.extract_if(.., |(key, _)| *low <= *key && *key < *high));
        if low < high {
            taken.extend(self.many.extract_if(low..high, |_, _| true));
        }

        // `totals` caches sums over `many`, and is rebuilt on demand after it has been cleared.
        for (key, change) in &taken {
            self.totals.adjust(key, Totals::default() - change.totals());
        }
        if self.many.is_empty() {
            self.totals.clear();
        }

        let batch_bytes = taken.iter().map(|(key, change)| change.batch_bytes(tree_key(key).len())).sum();
        self.batch_bytes -= batch_bytes;
        ElementChanges { few: taken, batch_bytes, ..ElementChanges::default() }
    }

    /// The change of an entry in a shard, if there is one.
    pub fn get(&self, shard: u16, tree_key: &[u8]) -> Option<&ElementChange<'r>> {
        if self.is_empty() {
            return None;
        }

        let key = in_shard(shard, tree_key);
        if !self.many.is_empty() {
            return self.many.get(&key);
        }
        self.few.get(self.place(&key).ok()?).map(|(_, change)| change)
    }

    fn all(&self) -> impl DoubleEndedIterator<Item = (&TreeKey, &ElementChange<'r>)> {
        self.few.iter().map(|(key, change)| (key, change)).chain(self.many.iter())
    }

    /// All changes with their tree keys, shard by shard.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], &ElementChange<'r>)> {
        self.all().map(|(key, change)| (tree_key(key), change))
    }

    /// Returns the changes from `low` (inclusive) to `high` (exclusive).
    pub(super) fn range(
        &self,
        low: &[u8],
        high: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&TreeKey, &ElementChange<'r>)> + Clone + use<'_, 'r> {
        // The changes are either all in the sorted vector `few` or all in the map `many`, so the chain is in key order.
        let place = |key: &[u8]| self.place(key).unwrap_or_else(|place| place);
        let few = self.few.get(place(low)..place(high)).unwrap_or_default();
        let many = match self.many.is_empty() {
            true => btree_map::Range::default(),
            false => self.many.range::<[u8], _>(between(low, high)),
        };
        few.iter().map(|(key, change)| (key, change)).chain(many)
    }

    /// Returns the changes of the by-score entries of a sorted set, with their tree keys.
    pub fn by_score(
        &self,
        shard: u16,
        incarnation: Incarnation,
    ) -> impl Iterator<Item = (&[u8], &ElementChange<'r>)> {
        self.in_spaces(shard, incarnation, Space::SCORES, Space::SCORES)
    }

    /// Returns the changes to the pending entries lists of a stream's consumer groups, with their tree keys.
    pub fn pending(
        &self,
        shard: u16,
        incarnation: Incarnation,
    ) -> impl Iterator<Item = (&[u8], &ElementChange<'r>)> {
        self.in_spaces(shard, incarnation, Space::PENDING, Space::PENDING_BY_CONSUMER)
    }

    fn in_spaces(
        &self,
        shard: u16,
        incarnation: Incarnation,
        first: Space,
        last: Space,
    ) -> impl Iterator<Item = (&[u8], &ElementChange<'r>)> {
        let low = first_in_shard(shard, incarnation, first);
        let high = first_in_shard(shard, incarnation, Space(last.0 + 1));
        self.range(&low, &high).map(|(key, change)| (tree_key(key), change))
    }

    /// Returns the number of sorted set members in the score range `range` after these changes, given that
    /// there were `before`.
    pub fn count_after(&self, shard: u16, range: &ElementRange<'_>, before: u64) -> u64 {
        before.saturating_add_signed(self.totals_in(shard, range).growth)
    }

    /// Returns the number of pending changes in `range`, and the net number of entries that they add. Beyond
    /// `BUCKET_CHANGES` changes, it uses cached sums instead of visiting each one.
    fn totals_in(&self, shard: u16, range: &ElementRange<'_>) -> Totals {
        let (low, high) = range.bounds();
        if self.is_empty() || low >= high {
            return Totals::default();
        }

        let low = in_shard(shard, low);
        let high = in_shard(shard, high);
        let mut totals = Totals::default();
        for (_, change) in self.range(&low, &high) {
            if totals.changes == BUCKET_CHANGES {
                return self.totals_before(&high) - self.totals_before(&low);
            }
            totals = totals + change.totals();
        }
        totals
    }

    fn totals_before(&self, end: &[u8]) -> Totals {
        self.totals.before(end, |first| {
            let changes = self.many.range::<[u8], _>((Bound::Included(first), Bound::Unbounded));
            changes.map(|(key, change)| (key, change.totals()))
        })
    }

    /// Returns an element at or before `rank` in a range of a sorted set's by-score entries, as a starting point for a
    /// scan, with these changes applied. `below` performs the same lookup on the state before the changes. The result
    /// (an anchor) is the element's key suffix and its rank.
    ///
    /// # Errors
    /// Returns the error of `below`.
    pub fn anchor_after(
        &self,
        shard: u16,
        range: &ElementRange<'_>,
        rank: u64,
        below: impl Fn(u64) -> Result<Option<Anchor>, Stop>,
    ) -> Result<Option<Anchor>, Stop> {
        let rank_after = |rest: &[u8], before| self.count_after(shard, &range.clone().before(rest), before);

        // Each pending change shifts a member's rank by at most one, so look up a rank that is lower by their
        // number.
        let changed = self.totals_in(shard, range).changes.unsigned_abs();
        let Some((rest, before)) = below(rank.saturating_sub(changed))? else { return Ok(None) };
        let anchor_rank = rank_after(&rest, before);

        // With more changes than `rank`, even the first stored member may have moved past it. Only the start of the
        // range is then known to be at or before `rank`.
        let (mut best_rest, mut best_rank) =
            if anchor_rank <= rank { (rest, anchor_rank) } else { (TreeKey::from_slice(&[]), 0) };

        // The shifts of many changes mostly cancel, so a few corrected guesses come much closer.
        let near = 2 * BUCKET_CHANGES.unsigned_abs();
        let mut guess = rank.saturating_sub(near / 2);
        for _ in 0..ANCHOR_GUESSES_MAX {
            if changed <= near || best_rank + near >= rank {
                break;
            }

            let Some((rest, before)) = below(guess)? else { break };
            let anchor_rank = rank_after(&rest, before);
            if (best_rank..=rank).contains(&anchor_rank) {
                best_rest = rest;
                best_rank = anchor_rank;
            }
            // The changes have shifted this member by `anchor_rank - before`. Assume the same shift near `rank`, and
            // aim a little below it.
            guess = (before + rank).saturating_sub(anchor_rank + near / 2);
        }

        Ok(Some((best_rest, best_rank)))
    }

    /// Number of changed entries.
    #[inline]
    pub fn len(&self) -> usize {
        self.few.len() + self.many.len()
    }

    /// Returns the size of the changes in a write batch, in bytes. Takes constant time.
    pub fn batch_bytes(&self) -> u64 {
        self.batch_bytes
    }

    /// Whether nothing changes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes all changes.
    #[inline]
    pub fn clear(&mut self) {
        self.empty_ranges.clear();
        // Clearing even empty collections takes as long as a simple command's own work.
        if !self.is_empty() {
            self.clear_changes();
        }
    }

    fn clear_changes(&mut self) {
        self.few.clear();
        self.batch_bytes = 0;
        self.totals.clear();
        if !self.many.is_empty() {
            self.many.clear();
        }
    }

    fn take(&mut self) -> impl Iterator<Item = (TreeKey, ElementChange<'r>)> + use<'r> {
        let ElementChanges { few, many, .. } = std::mem::take(self);
        few.into_iter().chain(many)
    }

    /// Returns the changes of one collection's elements.
    pub fn of_collection(
        &self,
        shard: u16,
        incarnation: Incarnation,
    ) -> impl Iterator<Item = (&[u8], &ElementChange<'r>)> {
        let key = |space| first_in_shard(shard, incarnation, Space(space));
        self.range(&key(u8::MIN), &key(u8::MAX)).map(|(key, change)| (tree_key(key), change))
    }

    /// Removes the changes of one collection's elements, and returns them.
    pub(crate) fn take_elements(&mut self, shard: u16, incarnation: Incarnation) -> ElementChanges<'r> {
        let prefix = in_shard(shard, &[&[ELEMENT_KIND], incarnation.as_bytes()].concat());
        self.empty_ranges.clear();
        self.take_range(&prefix, &prefix_end(prefix.clone()))
    }

    pub(crate) fn has_purge_marker(&self, shard: u16, incarnation: Incarnation) -> bool {
        let prefix = in_shard(shard, &[&[PURGE_KIND], incarnation.as_bytes()].concat());
        self.range(&prefix, &prefix_end(prefix.clone())).next().is_some()
    }

    /// Divides the changes, in key order, into pieces that take at most `piece_bytes` in a write batch. A larger change
    /// is a piece of its own.
    pub(crate) fn into_pieces(mut self, piece_bytes: u64) -> Vec<ElementChanges<'r>> {
        let mut pieces = Vec::new();
        let mut piece = ElementChanges::default();
        for (key, change) in self.take() {
            if !piece.is_empty() && piece.batch_bytes + change.batch_bytes(key.len()) > piece_bytes {
                pieces.push(std::mem::take(&mut piece));
            }
            piece.insert(key, change);
        }

        if !piece.is_empty() {
            pieces.push(piece);
        }
        pieces
    }

    /// Replaces the placeholder ids (incarnations) of new collections in the changed keys with the final ids
    /// that `settle` returns. `settle` also receives the user key.
    pub(crate) fn settle(&mut self, settle: impl Fn(&[u8], Incarnation) -> Incarnation) {
        let mut changes = Vec::from_iter(self.take());
        // Group the changes whose keys agree in the shard, the kind byte and the id, and that have the same user key.
        let collections = changes.chunk_by_mut(|(key, change), (next_key, next_change)| {
            let prefix = ..=SHARD_BYTES + INCARNATION_BYTES;
            key.get(prefix) == next_key.get(prefix) && change.owner == next_change.owner
        });

        for collection in collections {
            let Some((key, change)) = collection.first() else { continue };
            let requested = incarnation_of(tree_key(key)).filter(|incarnation| incarnation.is_requested());
            let Some(requested) = requested else { continue };

            let settled = settle(change.owner.as_slice(), requested);
            for (key, _) in collection {
                // The id follows the shard number and the kind byte.
                if let Some(place) = key.get_mut(SHARD_BYTES + 1..=SHARD_BYTES + INCARNATION_BYTES) {
                    place.copy_from_slice(settled.as_bytes());
                }
            }
        }

        // The new ids may have changed the order of the keys, so the set is built anew.
        *self = ElementChanges::from_distinct(changes);
    }

    /// Adds changes that were made on top of these.
    pub fn extend(&mut self, later: &ElementChanges<'r>) {
        // Cloning many changes is faster than inserting them one by one.
        if self.is_empty() && later.len() > FEW {
            *self = later.clone();
            return;
        }

        // Apply the purge markers (range deletions) of `later` first, so that they drop only earlier changes
        // and none of `later` itself.
        for (key, change) in later.all() {
            if let (Some(&PURGE_KIND), Some(value)) = (tree_key(key).first(), &change.value) {
                // The keys in this set begin with the shard number.
                let shard = key.first_chunk().copied().map_or(0, u16::from_be_bytes);
                self.drop_covered(shard, tree_key(key), value.as_slice());
            }
        }

        for (key, change) in later.all() {
            self.insert(TreeKey::from_slice(key), change.clone());
        }
    }

    /// Copies the bytes borrowed from the client's request, so that the changes can outlive it.
    pub fn into_owned(mut self) -> ElementChanges<'static> {
        let mut changes = Vec::with_capacity(self.len());
        // Adjacent changes share one copy of their owner.
        let mut last_owner = Value::Borrowed(&[]);

        for (key, ElementChange { owner, value, was_there }) in self.take() {
            if owner.as_slice() != last_owner.as_slice() {
                last_owner = owner.into_owned();
            }

            let value = value.map(Value::into_owned);
            changes.push((key, ElementChange { owner: last_owner.clone(), value, was_there }));
        }

        ElementChanges::from_distinct(changes)
    }
}

/// Prefixes a tree key with its shard number, which keeps the changes of different shards apart.
#[inline]
pub(super) fn in_shard(shard: u16, tree_key: &[u8]) -> TreeKey {
    TreeKey::joined(&shard.to_be_bytes(), &[tree_key])
}

/// Returns [`in_shard`] of the start that the keys of a collection's entries of one kind have in common.
#[inline]
fn first_in_shard(shard: u16, incarnation: Incarnation, space: Space) -> [u8; SHARD_BYTES + REST] {
    let mut key = [0; SHARD_BYTES + REST];
    key[..SHARD_BYTES].copy_from_slice(&shard.to_be_bytes());
    key[SHARD_BYTES..].copy_from_slice(&prefix(incarnation, space));
    key
}

#[inline]
pub(super) fn tree_key(key: &[u8]) -> &[u8] {
    key.get(SHARD_BYTES..).expect_or_default()
}

/// Returns the half-open range of tree keys that a range deletion (purge marker) covers. `marker` and `value`
/// are the key and the value of its entry.
pub fn covered(marker: &[u8], value: &[u8]) -> (TreeKey, TreeKey) {
    let key = |rest: &[u8]| {
        let mut key = TreeKey::from_slice(&[ELEMENT_KIND]);
        key.extend_from_slice(rest);
        key
    };

    // After its own kind byte, the marker's key is the start of the range.
    let low = key(marker.get(1..).unwrap_or_default());
    // The value is a count and then the end of the range. Without an end, the marker covers all keys that begin with
    // `low`.
    let high = match varint(value) {
        Some((_, end)) if !end.is_empty() => key(end),
        _ => prefix_end(low.clone()),
    };
    (low, high)
}

/// Returns the smallest key that is greater than all keys beginning with `prefix`.
fn prefix_end(mut prefix: TreeKey) -> TreeKey {
    while let Some(last) = prefix.pop() {
        if let Some(next) = last.checked_add(1) {
            prefix.push(next);
            break;
        }
    }
    prefix
}

/// Returns bounds for a `BTreeMap` range. Reversed bounds become an empty range, because the map would panic
/// on them.
fn between<'k>(low: &'k [u8], high: &'k [u8]) -> (Bound<&'k [u8]>, Bound<&'k [u8]>) {
    (Bound::Included(low), Bound::Excluded(high.max(low)))
}

#[cfg(test)]
mod tests;

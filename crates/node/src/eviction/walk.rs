//! Finds the sizes of a shard's keys, in order or one by one, in steps of bounded work.
//!
//! The size of a key includes the elements that its collection stores as separate entries. Entries that no live
//! key refers to are not visited, so sizes do not depend on compaction or on the orphan sweep.

use super::element_sizes::ElementSizes;
use kvorum_catalog::Result;
use kvorum_catalog::keys::{KeyKind, USER_KEYS_END, end_of_prefix, user_key};
use kvorum_catalog::purged::PurgeFilter;
use kvorum_engine::{Direction, Found, ScanLimit, Tree, View, Visited};
use kvorum_model::{
    Incarnation, Invariant, ValueType, compact_element_bytes, compact_value_bytes, expired_since,
    incarnation_in, key_expiry,
};
use std::ops::{Bound, ControlFlow};

/// The work that one step may do, in entries. Tests take many small steps.
const STEP_ENTRIES_MAX: u64 = if cfg!(test) { 64 } else { 64 << 10 };

/// Reading this many bytes of values counts as one more entry.
const BYTES_PER_ENTRY: u64 = 256;

/// The lookup of a key counts as this many entries.
const LOOKUP_ENTRIES: u64 = 4;

/// What the engine adds to the key and value of an entry when it reports its size.
const ENTRY_OVERHEAD_BYTES: u64 = 16;

/// The work that is left in a step, in entries.
pub(super) struct Budget(u64);

impl Budget {
    pub(super) fn of_step() -> Budget {
        Budget(STEP_ENTRIES_MAX)
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.0 == 0
    }

    pub(super) fn spend_lookup(&mut self) {
        self.0 = self.0.saturating_sub(LOOKUP_ENTRIES);
    }

    fn spend(&mut self, found: &Found) -> ControlFlow<()> {
        self.0 = self.0.saturating_sub(1 + found.value.len() as u64 / BYTES_PER_ENTRY);
        if self.is_used_up() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// What a walk knows about a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyInfo {
    pub(super) version: u64,
    /// Whether the key itself has a time to live, whatever its fields have.
    pub(super) has_expiry: bool,
    /// The last millisecond in which the key exists.
    pub(super) expires_at: Option<u64>,
    /// The size with which the key, its value and its elements count towards the limit.
    pub(super) bytes: u64,
}

impl KeyInfo {
    /// Describes the entry of a key, without any elements. Returns `None` if the key has expired at `now_ms`.
    fn of(found: &Found, stored_bytes: u64, now_ms: u64) -> Option<KeyInfo> {
        let Found { version, expires_at, tag, .. } = *found;
        let value_type = ValueType::from_tag(tag);
        let has_expiry = key_expiry(value_type, &found.value, expires_at).is_some();
        let bytes = stored_bytes - found.value.len() as u64 + compact_value_bytes(value_type, &found.value);

        let is_live = expired_since(expires_at, now_ms).is_none();
        is_live.then_some(KeyInfo { version, has_expiry, expires_at, bytes })
    }
}

/// Returns the size with which an element counts towards the limit, given the size that the engine reports.
pub(super) fn element_bytes(tree_key: &[u8], found: &Found, stored_bytes: u64) -> u64 {
    // The engine passes a value that is in a blob file empty, but includes it in the size.
    let passed_bytes = (tree_key.len() + found.value.len()) as u64;
    let blob_bytes = stored_bytes.saturating_sub(passed_bytes + ENTRY_OVERHEAD_BYTES);
    compact_element_bytes(tree_key, &found.value).map_or(0, |bytes| bytes + blob_bytes)
}

/// The receiver of a walk's keys.
pub(super) trait Visitor {
    /// Returns whether to visit a key. The elements of other keys are not read.
    fn wants(&self, key: &[u8], has_expiry: bool) -> bool;

    /// Takes a key, and returns whether the walk should pause.
    fn visit(&mut self, key: &[u8], info: KeyInfo) -> ControlFlow<()>;
}

/// A position in a shard. It refers to no files, so it can be kept for any time.
#[derive(Default)]
pub(super) struct Walk {
    /// The tree key of the last user key that was reached, or empty at the start.
    last: Vec<u8>,
    /// The collection of that key, while its elements are being added up.
    collection: Option<Collection>,
}

struct Collection {
    incarnation: Incarnation,
    /// The key without its elements.
    info: KeyInfo,
    element_bytes: u64,
    /// The tree key of the last element that was added.
    last: Option<Vec<u8>>,
}

impl Walk {
    /// Passes the next keys of the shard with their sizes to the visitor, until it pauses or the budget is used up.
    /// Returns whether the end of the shard was reached. Keys that have expired at `now_ms` are skipped. Blocks.
    pub(super) fn advance(
        &mut self,
        tree: &Tree,
        view: &View<'_>,
        now_ms: u64,
        budget: &mut Budget,
        visitor: &mut impl Visitor,
    ) -> Result<bool> {
        while !budget.is_used_up() {
            // `visit_keys` stops at a key whose elements are stored separately, and leaves it in `self.collection`.
            // That key is visited only after the sizes of all its elements have been added up.
            let Some(collection) = &mut self.collection else {
                let is_at_end = self.visit_keys(tree, view, now_ms, budget, visitor)?;
                if self.collection.is_none() {
                    return Ok(is_at_end);
                }
                continue;
            };

            let has_all_elements = collection.add_elements(tree, view, budget)?;
            if has_all_elements {
                let info = collection.total();
                self.collection = None;
                let key = self.last.get(1..).expect_or_default();
                if visitor.visit(key, info).is_break() {
                    break;
                }
            }
        }

        Ok(false)
    }

    /// Passes the next keys to the visitor, until it pauses, the budget is used up, or a wanted key stores its elements
    /// separately. Such a key is left in `self.collection`, for the caller to add up. Returns whether the end of the
    /// shard was reached.
    fn visit_keys(
        &mut self,
        tree: &Tree,
        view: &View<'_>,
        now_ms: u64,
        budget: &mut Budget,
        visitor: &mut impl Visitor,
    ) -> Result<bool> {
        let first = user_key(b"");
        let low =
            if self.last.is_empty() { Bound::Included(&first[..]) } else { Bound::Excluded(&self.last[..]) };
        let keys = (low, Bound::Excluded(USER_KEYS_END));
        let scan = tree.scan(keys, view, Direction::Forward, ScanLimit::NONE)?;

        let visited = scan.visit_sizes(&mut |tree_key, found, bytes| {
            self.last.clear();
            self.last.extend_from_slice(tree_key);

            let key = tree_key.get(1..).expect_or_default();
            if let Some(info) = KeyInfo::of(found, bytes, now_ms)
                && visitor.wants(key, info.has_expiry)
            {
                self.collection = Collection::of(found, info);
                if self.collection.is_some() {
                    return ControlFlow::Break(());
                }
                visitor.visit(key, info)?;
            }
            budget.spend(found)
        })?;

        Ok(visited == Visited::End)
    }
}

/// The lookup of a single key, which takes several steps if the key has many elements.
#[derive(Default)]
pub(super) struct KeyLookup {
    collection: Option<Collection>,
}

impl KeyLookup {
    /// Looks up the size of one key, including its elements. Returns `Break` with the result, which is `None` for a
    /// missing or expired key. `Continue` means that the budget is used up, and the next call must be for the same key
    /// and view. `sizes` caches the sizes of large collections in that view. Blocks.
    pub(super) fn advance(
        &mut self,
        tree: &Tree,
        view: &View<'_>,
        sizes: &mut ElementSizes,
        tree_key: &[u8],
        now_ms: u64,
        budget: &mut Budget,
    ) -> Result<ControlFlow<Option<KeyInfo>>> {
        while !budget.is_used_up() {
            if let Some(collection) = &mut self.collection {
                if let Some(bytes) = sizes.get(collection.incarnation) {
                    collection.element_bytes = bytes;
                } else if collection.add_elements(tree, view, budget)? {
                    sizes.offer(collection.incarnation, collection.element_bytes);
                } else {
                    // Elements are left, because the budget is used up.
                    continue;
                }
                return Ok(ControlFlow::Break(self.collection.take().map(|collection| collection.total())));
            }

            budget.spend_lookup();
            let Some((found, bytes)) = tree.get_with_size(tree_key, view)? else {
                return Ok(ControlFlow::Break(None));
            };

            let info = KeyInfo::of(&found, bytes, now_ms);
            self.collection = info.and_then(|info| Collection::of(&found, info));
            if self.collection.is_none() {
                return Ok(ControlFlow::Break(info));
            }
        }

        Ok(ControlFlow::Continue(()))
    }
}

impl Collection {
    /// Returns the collection of a key, if it stores its elements as separate entries.
    fn of(found: &Found, info: KeyInfo) -> Option<Collection> {
        if ValueType::from_tag(found.tag) == ValueType::String {
            return None;
        }

        let incarnation = incarnation_in(&found.value)?;
        Some(Collection { incarnation, info, element_bytes: 0, last: None })
    }

    /// Returns the key with the elements that have been added.
    fn total(&self) -> KeyInfo {
        KeyInfo { bytes: self.info.bytes + self.element_bytes, ..self.info }
    }

    /// Adds the sizes of further elements, and returns whether the last one was reached. If the budget is used up
    /// first, the next call continues after `self.last`.
    fn add_elements(&mut self, tree: &Tree, view: &View<'_>, budget: &mut Budget) -> Result<bool> {
        // Trimmed parts of lists and streams stay readable until they are compacted.
        let mut purged = PurgeFilter::of_collection(tree, view, self.incarnation.as_bytes())?;

        let first = [&[KeyKind::Element as u8], self.incarnation.as_bytes()].concat();
        let end = end_of_prefix(&first).unwrap_or_default();
        let low = self.last.as_deref().map_or(Bound::Included(&first[..]), Bound::Excluded);
        let scan = tree.scan((low, Bound::Excluded(&end[..])), view, Direction::Forward, ScanLimit::NONE)?;

        let visited = scan.visit_sizes(&mut |key, found, bytes| {
            if !purged.has(key, found.version) {
                self.element_bytes += element_bytes(key, found, bytes);
            }
            let flow = budget.spend(found);
            if flow.is_break() {
                self.last = Some(key.to_vec());
            }
            flow
        })?;

        Ok(visited == Visited::End)
    }
}

//! The filter of a compaction, which takes the sorted input entries and yields those that must be kept. It
//! does no I/O, so it can be tested against a model of what every view sees.
//!
//! A *pair* is a key and a version; its entries arrive from the newest source to the oldest. *Views* are the
//! sequences that readers may use. An entry's *stripe* is the set of views that see it and do not see the
//! next newer entry of its pair.

use super::departures::{Departure, Departures};
use super::purge::Sweep;
use super::rules::{KeyRules, Rules};
use crate::iter::Cleared;
use crate::mutations::{Mutation, has_test_mutation};
use crate::types::{InternalEntry, Kind, Sequence, Space, Version};
use bytes::Bytes;

/// An entry that is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeptEntry {
    pub(crate) entry: InternalEntry,
    /// Whether the output table must store the entry's sequence number, for example because a live snapshot
    /// must not see the entry.
    pub(crate) keep_sequence: bool,
    /// Whether the entry moves to the past.
    pub(crate) is_past: bool,
}

/// A summary of the dropped entries, for the caller.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DropSummary {
    /// The number of dropped entries of all kinds.
    pub(crate) entries: u64,
    /// The highest version of any dropped deletion: a tombstone for a key, for the whole tree (clear) or for
    /// a range (purge marker).
    pub(crate) tombstone: Option<Version>,
    /// The version and sequence of each dropped clear (a tombstone for the whole tree).
    pub(crate) clears: Vec<(Version, Sequence)>,
    /// The keys whose newest entry has expired, with its version, until the caller takes them.
    pub(crate) expired: Vec<(Bytes, Version)>,
    /// The highest version of a tombstone or an expired value that has moved to the past without being shadowed.
    pub(crate) moved_deletion: Version,
    /// The latest expiry time of such a value.
    pub(crate) moved_expiry: u64,
}

impl DropSummary {
    /// Adds the summary of another key space.
    pub(crate) fn add(&mut self, other: DropSummary) {
        self.entries += other.entries;
        self.tombstone = self.tombstone.max(other.tombstone);
        self.clears.extend(other.clears);
        self.moved_deletion = self.moved_deletion.max(other.moved_deletion);
        self.moved_expiry = self.moved_expiry.max(other.moved_expiry);
    }
}

/// Decides which entries a flush or compaction keeps, within one key space: user data, the caller's opaque
/// records (notes), or tombstones for the whole tree (clears).
pub(crate) struct Stream<'r> {
    rules: &'r Rules,
    space: Space,
    key_rules: KeyRules<'r>,
    clear: Option<(Version, Sequence)>,
    purges: Sweep<'r>,
    departures: Option<Departures>,
    /// Versions of the current key below this are garbage, because a purge marker (a range deletion that only
    /// compaction applies) covers them.
    garbage_below: Version,
    /// For each snapshot, and finally for reads of the newest state, whether it sees an entry of the current
    /// key that shadows all lower versions.
    covered: Vec<bool>,
    /// For each snapshot, and finally for the newest state, whether lower versions of the current key are
    /// shadowed once the current version is included. This replaces `covered` after that version is
    /// processed.
    covered_next: Vec<bool>,
    /// The entries of the current key and version that at least one snapshot or the newest state sees, newest
    /// first. Each comes with the index of the oldest snapshot that sees it.
    pair: Vec<(usize, InternalEntry)>,
    clears: Vec<InternalEntry>,
    dropped: DropSummary,
    /// Whether the current version is the highest version of its key that was not retracted.
    is_newest: bool,
    /// Whether an entry of the current key and version has expired.
    has_expired: bool,
}

impl<'r> Stream<'r> {
    /// Creates the filter that decides by `rules` which entries of one key space a flush or compaction keeps.
    pub(crate) fn new(rules: &'r Rules, space: Space) -> Stream<'r> {
        Stream {
            rules,
            space,
            key_rules: KeyRules::new(rules),
            clear: rules.settled_clear(),
            purges: Sweep::new(&rules.purges),
            // Only data moves to the past, which holds the old entries that reads of earlier states need.
            departures: if space == Space::Data { Departures::new(rules) } else { None },
            garbage_below: 0,
            // One flag for each snapshot, and one for reads of the newest state.
            covered: vec![false; rules.views.len() + 1],
            covered_next: Vec::new(),
            pair: Vec::new(),
            clears: Vec::new(),
            dropped: DropSummary::default(),
            is_newest: true,
            has_expired: false,
        }
    }

    /// Processes the next entry, and appends the entries that are now known to be kept to `out`.
    ///
    /// Entries arrive sorted by key and then by descending version. Those of one key and version (a "pair") are
    /// buffered, and decided together when the next pair begins.
    pub(crate) fn offer(&mut self, entry: InternalEntry, out: &mut Vec<KeptEntry>) {
        // There are few clears (tombstones for the whole tree), so `finish` decides about all of them at once.
        if self.space == Space::Clears {
            self.clears.push(entry);
            return;
        }

        let same_key = self.key_rules.key() == Some(&entry.key);
        if !same_key || self.pair.first().is_none_or(|(_, first)| first.version != entry.version) {
            self.close_pair(out);
        }

        // A new key begins: move the trackers of other tables and of range deletions to it, and reset the state of the
        // key.
        if !same_key {
            self.key_rules.enter(entry.key.clone());
            self.garbage_below = if self.space == Space::Data { self.purges.enter(&entry.key) } else { 0 };
            if let Some(departures) = &mut self.departures {
                departures.enter();
            }
            self.is_newest = true;
            self.covered.fill(false);
        }

        self.buffer_unless_garbage(entry);
    }

    /// Returns the expired keys found so far, for the caller to drain.
    pub(crate) fn expired(&mut self) -> &mut Vec<(Bytes, Version)> {
        &mut self.dropped.expired
    }

    /// Processes the remaining entries.
    pub(crate) fn finish(mut self, out: &mut Vec<KeptEntry>) -> DropSummary {
        self.close_pair(out);
        self.decide_clears(out);
        self.dropped
    }

    /// Buffers an entry of the current key and version, unless it is garbage or a newer entry supersedes it for every
    /// reader that sees it. An expired value is buffered as a tombstone.
    fn buffer_unless_garbage(&mut self, mut entry: InternalEntry) {
        // `clear` is the highest tombstone for the whole tree that is final. It spares the writes of its own batch.
        let under_clear = self.clear.is_some_and(|(version, batch)| {
            entry.version < version || entry.version == version && entry.sequence < batch
        });
        let released = self.space == Space::Notes && entry.version < self.rules.notes_floor;
        // The stripe is the index of the oldest snapshot that sees the entry. If that one also sees a newer entry
        // of this key and version, no reader needs this one.
        let stripe = self.rules.oldest_view_seeing(entry.sequence);
        let hidden = self.pair.last().is_some_and(|(newer, _)| *newer <= stripe);
        let purged = entry.version < self.garbage_below;

        let cleared = under_clear && self.space == Space::Data;
        if cleared && let Some((version, _)) = self.clear {
            self.record_dropped_deletion(version);
        }

        if hidden || released || purged || cleared {
            self.dropped.entries += 1;
            return;
        }

        let expired = entry.expires_at.is_some_and(|expires_at| expires_at <= self.rules.expiry_floor);
        if expired && matches!(entry.kind, Kind::Value | Kind::BlobPointer) {
            // The expired value becomes a tombstone with the same version, so that the result is the same on
            // every replica, whenever it compacts.
            entry.kind = Kind::Tombstone;
            entry.expires_at = None;
            entry.payload = Bytes::new();
            self.has_expired = true;
        }

        self.pair.push((stripe, entry));
    }

    /// Decides about the buffered entries of the current key and version, and appends those that stay to `out`.
    ///
    /// `pair` holds them newest first, each with its stripe: the index of the oldest snapshot that sees it, where 0
    /// means that every reader does. `is_past` marks entries that only reads of earlier states need.
    fn close_pair(&mut self, out: &mut Vec<KeptEntry>) {
        let Some(version) = self.pair.first().map(|(_, entry)| entry.version) else { return };
        let count_before = self.pair.len();
        // Read first, because `note_expired` updates it for the key's next version.
        let is_newest = self.is_newest;
        self.note_expired(version);

        if self.space == Space::Data {
            // `covered` has the views in which a higher version shadows this one. Those in which this version shadows
            // the lower ones are computed before any entry is dropped, and take effect for the next version.
            self.compute_covered_next(version);
            self.drop_shadowed();
            self.drop_retract_markers();
            self.drop_tombstone(version);
            self.drop_purge_marker(version);
            std::mem::swap(&mut self.covered, &mut self.covered_next);
        } else {
            self.drop_retract_markers();
        }
        self.dropped.entries += (count_before - self.pair.len()) as u64;

        let is_past = self.departs(version, is_newest);
        for (stripe, mut entry) in self.pair.drain(..) {
            // The late flag makes lookups search older tables too. It stays only if those may have this or a higher
            // version of the key.
            entry.late = entry.late
                && self.key_rules.older_may_reach(version)
                && !has_test_mutation(Mutation::LateBitCleared);
            let keep_sequence =
                // Notes (the caller's opaque records) keep their sequence, because the table that a note is
                // in does not indicate its age.
                stripe > 0 || self.space == Space::Notes || self.rules.stands_with_clear(&entry);
            out.push(KeptEntry { entry, keep_sequence, is_past });
        }
    }

    /// Returns whether the remaining entries of the current key and version move to the past (the files that only
    /// reads of earlier states search). Records a tombstone or an expired value that moves in `dropped`. `is_newest`
    /// means that this is the key's highest version that was not retracted.
    fn departs(&mut self, version: Version, is_newest: bool) -> bool {
        let departure =
            self.departures.as_mut().and_then(|departures| departures.decide(&self.pair, &self.key_rules));
        if let Some(Departure::Deleted | Departure::Expired(_)) = departure {
            self.dropped.moved_deletion = self.dropped.moved_deletion.max(version);
        }

        if let Some(Departure::Expired(time)) = departure {
            self.dropped.moved_expiry = self.dropped.moved_expiry.max(time);
            // Some values move before their expiry time, and those must not be reported as expired.
            if is_newest && self.rules.present.is_some_and(|present| time <= present.expired_by) {
                self.dropped.expired.extend(self.key_rules.key().map(|key| (key.clone(), version)));
            }
        }
        departure.is_some()
    }

    /// Records the current key and version as expired, if the entry has expired and is the newest of its key.
    /// Afterwards, the key's next version counts as the newest only if this one consists of retract markers.
    fn note_expired(&mut self, version: Version) {
        let has_expired = std::mem::take(&mut self.has_expired);
        if has_expired && self.is_newest {
            self.dropped.expired.extend(self.key_rules.key().map(|key| (key.clone(), version)));
        }
        self.is_newest &= self.pair.iter().all(|(_, entry)| entry.kind == Kind::Retract);
    }

    /// Computes `covered_next`: the read views in which lower versions of the key are shadowed once the
    /// entries at `version` are included.
    fn compute_covered_next(&mut self, version: Version) {
        let covered = &mut self.covered_next;
        covered.clone_from(&self.covered);

        // The version shadows lower ones for good only if no history is kept below it, and nothing can undo it.
        if self.rules.shadows(version) && !self.key_rules.newer_may_retract() {
            // Each entry is the newest for the views from the oldest that sees it (`stripe`) up to the first that
            // sees the next newer entry (`end`).
            let mut end = covered.len();
            for (stripe, entry) in &self.pair {
                if entry.kind != Kind::Retract {
                    for view in covered.iter_mut().take(end).skip(*stripe) {
                        *view = true;
                    }
                }
                end = *stripe;
            }
        }
    }

    /// Drops the entries of the current key and version that a higher version shadows for every reader.
    /// Retract markers, which undo a write, are handled separately.
    fn drop_shadowed(&mut self) {
        // An entry is read by the views from the oldest that sees it (`stripe`) up to the first that sees the next
        // newer entry (`end`). `covered` says for each view whether it sees a higher version of the key.
        let mut end = self.covered.len();
        let covered = &self.covered;
        self.pair.retain(|(stripe, entry)| {
            let views = covered.iter().take(end).skip(*stripe);
            end = *stripe;
            entry.kind == Kind::Retract || !views.copied().all(|view| view)
        });
    }

    /// Drops retract markers, which undo the write of one key and version, if they have nothing to undo: no
    /// older entry of that key and version is in the compaction's inputs, and no older table can hold one.
    fn drop_retract_markers(&mut self) {
        let Some(version) = self.pair.first().map(|(_, entry)| entry.version) else { return };
        let may_have_older = match self.space {
            Space::Notes => self.rules.note_elsewhere(version),
            _ => self.key_rules.older_may_hold(version),
        };
        let may_have_older = may_have_older && !has_test_mutation(Mutation::RetractDroppedTooEarly);

        while !may_have_older && self.pair.last().is_some_and(|(_, entry)| entry.kind == Kind::Retract) {
            self.pair.pop();
        }
    }

    /// Drops the current key's tombstone at `version` if it no longer hides anything from any reader.
    fn drop_tombstone(&mut self, version: Version) {
        // The tombstone must be the only entry of its version, and the oldest snapshot (index 0) must see it.
        if let [(0, entry)] = &self.pair[..]
            && entry.kind == Kind::Tombstone
            && self.rules.shadows(version)
            && (self.key_rules.tombstone_may_go(version)
                || has_test_mutation(Mutation::TombstoneDroppedTooEarly))
        {
            self.pair.clear();
            self.record_dropped_deletion(version);
        }
    }

    /// Drops the current entry, a purge marker (a range deletion that only compaction applies), if it no
    /// longer covers anything for any reader.
    fn drop_purge_marker(&mut self, version: Version) {
        // The marker must be the only entry of its version, and the oldest snapshot (index 0) must see it.
        if let [(0, entry)] = &self.pair[..]
            && entry.kind != Kind::Retract
            && self.rules.purges.marker_may_go(&entry.key, version)
        {
            self.pair.clear();
            self.record_dropped_deletion(version);
        }
    }

    /// Records that a deletion at `version` was dropped.
    fn record_dropped_deletion(&mut self, version: Version) {
        self.dropped.tombstone = self.dropped.tombstone.max(Some(version));
    }

    /// Decides which clears (tombstones for the whole tree) to keep. There are few, so they are processed
    /// together, using the list of all clears of the tree.
    fn decide_clears(&mut self, out: &mut Vec<KeptEntry>) {
        let entries = std::mem::take(&mut self.clears);
        let (clears, markers): (Vec<_>, Vec<_>) = entries.into_iter().partition(|e| e.kind == Kind::Clear);

        let mut retained = Vec::new();
        let mut dropped = Vec::new();
        for clear in clears {
            if self.clear_goes(&clear) {
                dropped.push((clear.version, clear.sequence));
            } else {
                retained.push(clear);
            }
        }

        // A marker that undoes clears (tombstones for the whole tree) is kept only while one of those clears
        // still exists.
        let rules = self.rules;
        let stands = |marker: &InternalEntry| {
            let target = |cleared: &Cleared| {
                cleared.version == marker.version
                    && cleared.sequence < marker.sequence
                    && !dropped.contains(&(cleared.version, cleared.sequence))
            };
            rules.clears.marks.iter().any(|mark| target(&mark.cleared))
        };
        retained.extend(markers.into_iter().filter(stands));

        // Sort by descending version, and then by descending sequence.
        retained.sort_by_key(|entry| (!entry.version, !entry.sequence));
        self.dropped.entries += dropped.len() as u64;
        self.dropped.clears.append(&mut dropped);
        out.extend(retained.into_iter().map(|entry| KeptEntry {
            entry,
            keep_sequence: true,
            is_past: false,
        }));
    }

    /// Returns whether a clear (a tombstone for the whole tree) can be dropped: a higher clear is final, it was
    /// undone before any snapshot saw it, or it is final itself and covers nothing outside the compaction's inputs. A
    /// clear is final ("settled") once every reader sees it and it can no longer be undone. Only the last case loses a
    /// deletion, so only that one is recorded in `dropped`.
    fn clear_goes(&mut self, clear: &InternalEntry) -> bool {
        let identity = (clear.version, clear.sequence);
        let mark =
            self.rules.clears.marks.iter().find(|m| (m.cleared.version, m.cleared.sequence) == identity);
        let retracted = mark.and_then(|mark| mark.retracted);
        let stripe = self.rules.oldest_view_seeing(clear.sequence);

        if self.clear.is_some_and(|(settled, _)| clear.version < settled) {
            return true;
        }
        if let Some(retracted) = retracted {
            // Drop the clear (a tombstone for the whole tree) if it was undone before any snapshot saw it.
            return self.rules.oldest_view_seeing(retracted) == stripe;
        }

        let Some((settled, _)) = self.clear else { return false };
        let goes = clear.version == settled && stripe == 0 && self.rules.clear_may_go(clear.version);
        if goes {
            self.record_dropped_deletion(clear.version);
        }
        goes
    }
}

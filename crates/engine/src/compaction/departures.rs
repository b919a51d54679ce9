//! Decides which of the entries that a compaction keeps move from the present to the past. It establishes the rules
//! that are listed with [the runs](crate::version::Past).
//!
//! An entry moves if it would be dropped in a tree whose history ends at the present floor.

use super::rules::{KeyRules, Present, Rules};
use crate::mutations::{Mutation, has_test_mutation};
use crate::types::{InternalEntry, Kind, Version};

/// The reason why the entries of a key and version move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Departure {
    /// A higher version or a clear hides them from every reader of the present.
    Shadowed,
    /// The entry is a tombstone that hides nothing in the present any more.
    Deleted,
    /// The same for a value that expires at this time.
    Expired(u64),
}

pub(super) struct Departures {
    present: Present,
    /// A clear hides all versions below this one.
    cleared_below: Version,
    /// The index of the oldest view from which on all views see a higher version of the current key that is at or
    /// below the present floor.
    shadowed_from: Option<usize>,
}

impl Departures {
    /// Returns `None` if no entry may move.
    pub(super) fn new(rules: &Rules) -> Option<Departures> {
        let cleared_below = rules.present_clear().unwrap_or(0);
        Some(Departures { present: rules.present?, cleared_below, shadowed_from: None })
    }

    /// Begins the next key.
    pub(super) fn enter(&mut self) {
        self.shadowed_from = None;
    }

    /// Returns why the entries of the current key's next lower version move to the past (the files that only reads of
    /// earlier states search), or `None` if they stay in the present. `pair` has the entries of that key and version,
    /// newest first, each with the index of the oldest view that sees it.
    pub(super) fn decide(
        &mut self,
        pair: &[(usize, InternalEntry)],
        key: &KeyRules<'_>,
    ) -> Option<Departure> {
        let (oldest_view, version) = pair.last().map(|(view, entry)| (*view, entry.version))?;
        if version > self.present.floor {
            return None;
        }

        // The version is shadowed if a clear of the whole tree hides it, or if every view that sees it also sees a
        // higher version of the key.
        let is_shadowed = version < self.cleared_below
            || self
                .shadowed_from
                .is_some_and(|from| from <= oldest_view || has_test_mutation(Mutation::MovedUnseen));

        // Record for the key's lower versions the oldest view from which on this version shadows them. A retract marker
        // undoes the entries that are older than it, so those do not count.
        let standing = pair.iter().take_while(|(_, entry)| entry.kind != Kind::Retract);
        self.shadowed_from = standing.map(|(view, _)| *view).chain(self.shadowed_from).min();

        if is_shadowed {
            // All entries of a key and version must move together, so they stay if another source may have one. Only an
            // entry that was written late, below versions that were already stored, can have one in an older table.
            let is_late = pair.iter().any(|(_, entry)| entry.late);
            let is_elsewhere = key.newer_may_interfere(version) || is_late && key.older_may_hold(version);
            return (!is_elsewhere || has_test_mutation(Mutation::MovedInPart))
                .then_some(Departure::Shadowed);
        }

        // A version that is not shadowed moves only if it is a single dead entry that even the oldest view sees.
        let [(0, entry)] = pair else { return None };
        let hides_nothing =
            || !key.others_may_be_below(version) || has_test_mutation(Mutation::TombstoneMovedTooEarly);
        self.death_of(entry).filter(|_| hides_nothing())
    }

    /// Returns why an entry that nothing shadows can leave the present: it is a tombstone, or a value that has
    /// expired. A value with an expiry time counts as expired at once if only reads of the past use its key
    /// (`past_keys`). Returns `None` for a live entry.
    fn death_of(&self, entry: &InternalEntry) -> Option<Departure> {
        match (entry.kind, entry.expires_at) {
            (Kind::Tombstone, _) => Some(Departure::Deleted),
            (Kind::Value | Kind::BlobPointer, Some(time)) => {
                let is_past_key =
                    self.present.past_keys.is_some_and(|first| entry.key.first() == Some(&first));
                (time <= self.present.expired_by || is_past_key).then_some(Departure::Expired(time))
            }
            _ => None,
        }
    }
}

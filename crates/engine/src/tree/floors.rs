//! The floors of a tree, by which the caller allows compaction to drop or move old entries.

use super::Tree;
use crate::error::{Error, Result};
use crate::types::Version;
use crate::version::FloorKind;
use std::sync::atomic::Ordering::Acquire;

impl Tree {
    /// Allows compaction to drop the notes (opaque records stored with `Batch::note`) below a version. A
    /// crash soon after may bring some back.
    pub fn retain_notes_from(&self, version: Version) {
        self.shared.raise_floor(&self.state, FloorKind::Notes, version);
    }

    /// Raises the history floor. Reads below it fail with `HistoryGone`, writes at or below it fail with
    /// `BelowFloor`, and compaction may drop entries that are shadowed at it. An attempt to lower it is
    /// ignored. The floor becomes durable shortly, and always before any data is dropped because of it.
    ///
    /// # Errors
    /// `Invalid` for a tree without history, or a dropped one.
    pub fn set_floor(&self, floor: Version) -> Result<()> {
        self.check_has_history()?;
        self.raise(FloorKind::History, floor)
    }

    /// Raises the present floor, for a tree whose history is much longer than the time in which a write can still
    /// be retracted or arrive late. Writes at or below it fail with `BelowFloor`.
    ///
    /// Flushes and compactions then move the entries that are shadowed or deleted at this version into separate
    /// files, the *past*, until the [history floor](Tree::set_floor) and the tombstone floor pass them. A read at or
    /// above the present floor does not touch the past, and so costs as much as in a tree without history. It may no
    /// longer find a tombstone that is at or below the present floor; [`Tree::with_past`] does.
    ///
    /// The floor must be set again after each restart. It has no effect until the store has
    /// [format 3](crate::Store::raise_format).
    ///
    /// # Errors
    /// `Invalid` for a tree without history, or a dropped one.
    pub fn set_present_floor(&self, floor: Version) -> Result<()> {
        self.check_has_history()?;
        if self.shared.may_store_past() {
            self.state.raise_present_floor(floor);
        }
        Ok(())
    }

    fn check_has_history(&self) -> Result<()> {
        self.state.check_exists()?;
        if self.state.settings.newest_only {
            return Err(Error::Invalid(format!("tree {} keeps no history and so has no floor", self.name())));
        }
        Ok(())
    }

    /// Raises the version up to which compaction may drop tombstones and clears (tombstones for the whole
    /// tree).
    ///
    /// # Errors
    /// `Invalid` for a dropped tree.
    pub fn set_tombstone_floor(&self, floor: Version) -> Result<()> {
        self.state.check_exists()?;
        self.raise(FloorKind::Tombstone, floor)
    }

    /// Returns the version up to which compaction may drop tombstones and clears (tombstones for the whole
    /// tree). This is the highest value ever set, also before a restart, unless a crash occurred before it
    /// was durable. In that case nothing was dropped because of it.
    pub fn tombstone_floor(&self) -> Version {
        self.state.floor(FloorKind::Tombstone)
    }

    /// Returns the version up to which compaction may have dropped tombstones and clears (tombstones for the
    /// whole tree), or moved them to the past. Reads still find those with higher versions. The value is raised
    /// before anything is dropped.
    pub fn dropped_tombstones(&self) -> Version {
        self.state.floor(FloorKind::Gc).max(self.state.moved_deletions.load(Acquire))
    }

    /// Returns the size of the files of the past that only the [tombstone floor](Tree::set_tombstone_floor) keeps.
    /// No read needs them any more, because the history floor and the expiry horizon have passed their entries.
    pub fn discarded_past_bytes(&self) -> u64 {
        let floor = self.state.floor(FloorKind::History);
        let horizon = self.state.expiry_horizon();
        let past = &self.state.sources.load().past;

        let passed = past.count_passed(|until| until.version <= floor && until.time <= horizon);
        past.runs()[..passed].iter().map(|run| run.file_bytes).sum()
    }

    /// Sets the time up to which compaction turns expired entries into tombstones. It may be lowered, because
    /// a clock may have been wrong. It must be set again after each restart; until then nothing counts as
    /// expired.
    ///
    /// # Errors
    /// `Invalid` for a dropped tree.
    pub fn set_expiry_floor(&self, floor: u64) -> Result<()> {
        self.set_expiry_floor_keeping(floor, u64::MAX)
    }

    /// Like [`Tree::set_expiry_floor`], but keeps the entries that expired after `horizon` for
    /// [reads of the past](Tree::with_past). They leave the present only if the tree has a present floor.
    ///
    /// # Errors
    /// `Invalid` for a dropped tree.
    pub fn set_expiry_floor_keeping(&self, floor: u64, horizon: u64) -> Result<()> {
        self.state.check_exists()?;
        self.state.set_expiry(floor, horizon);
        Ok(())
    }

    /// Raises one of the tree's floors to `value`, unless it is already that high. The next manifest edit makes it
    /// durable.
    fn raise(&self, floor: FloorKind, value: u64) -> Result<()> {
        if value <= self.state.floor(floor) {
            return Ok(());
        }

        self.state.check_exists()?;
        self.shared.raise_floor(&self.state, floor, value);
        Ok(())
    }
}

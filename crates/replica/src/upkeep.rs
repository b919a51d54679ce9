//! Raises a replica's GC watermarks, so that compaction may purge its tree.

use crate::attachment::Attachment;
use crate::gc_watermarks::GcWatermarks;
use crate::outbox::Outbox;
use crate::replica::ShardReplica;
use kvorum_sync::{Input, Moment, OpId, RoleName};

impl ShardReplica {
    /// Raises the GC watermarks. Call this about once a second.
    ///
    /// `history_micros` is how long overwritten values stay readable. `passed_ms` is a time, in Unix
    /// milliseconds, that has definitely passed. It is needed because the time of an item comes from a single
    /// clock.
    ///
    /// # Errors
    /// Returns `Invalid` if the tree was dropped.
    pub fn upkeep(
        &mut self,
        now: Moment,
        history_micros: u64,
        passed_ms: u64,
        out: &mut Outbox,
    ) -> kvorum_engine::Result<()> {
        if self.halted.is_some() || !self.waiting.is_empty() {
            return Ok(());
        }
        self.floors.sample(now, history_micros.max(self.config.tombstone_micros));
        let pinned = self.sources.lowest_needed().min(self.pause.lowest_needed(now));
        let history = self.floors.aged(now, history_micros).min(pinned).min(self.replica.floor_limit());
        if history > self.floors.history {
            self.trees.iter().try_for_each(|(_, tree)| tree.set_floor(history.version()))?;
            self.floors.history = history;
        }
        let tombstones = self.tombstone_gc_limit(now).min(self.floors.history);
        if tombstones > self.floors.tombstones {
            self.trees.iter().try_for_each(|(_, tree)| tree.set_tombstone_floor(tombstones.version()))?;
            self.floors.tombstones = tombstones;
        }
        // Subtract one, because a key still exists during the whole millisecond in which it expires.
        let expired_ms = self.floors.time_ms.min(passed_ms).saturating_sub(1);
        let GcWatermarks { history, tombstones, .. } = self.floors;
        for (_, tree) in self.trees.iter() {
            tree.set_expiry_floor(expired_ms)?;
            // Trim the log entries (notes) of every tree. Only the group's first tree gets new ones, but any
            // tree may hold some from before a split or merge.
            tree.retain_notes_from(history.version() + 1);
        }
        let told = Input::GcWatermarks { floor: history, gc_floor: tombstones };
        self.feed(now, told, Attachment::Nothing, out);
        Ok(())
    }

    /// Returns the op id up to which every member has either received all deletions or been away for longer
    /// than the tombstone grace period.
    fn tombstone_gc_limit(&self, now: Moment) -> OpId {
        let aged = self.floors.aged(now, self.config.tombstone_micros);
        match self.replica.slowest_applied() {
            Some(slowest) if self.replica.role() == RoleName::Leader => slowest.max(aged),
            _ => aged,
        }
    }
}

//! Raises a replica's GC watermarks, so that compaction may purge its tree.

use crate::attachment::Attachment;
use crate::gc_watermarks::GcWatermarks;
use crate::outbox::Outbox;
use crate::replica::ShardReplica;
use kvorum_catalog::clock::TrustedTime;
use kvorum_engine::Tree;
use kvorum_sync::{Input, Moment, OpId, RoleName};

/// The minimum interval at which a busy replica trims its history.
const TRIM_EVERY_MICROS: u64 = 100_000;

/// How long an idle group may keep expired entries.
const EXPIRY_DELAY_MS: u64 = 10_000;

/// Expired history below this size is kept, because freeing it would force an absent member to fetch all files.
const DISCARDED_BYTES_MIN: u64 = 16 << 20;

impl ShardReplica {
    /// Raises the GC watermarks, so that compaction may purge overwritten versions, tombstones and expired entries.
    /// Call this about once a second.
    ///
    /// `history_micros` is how long other replicas can catch up from overwritten values. `passed` is a time
    /// that has certainly passed. Expired entries are freed only up to it, because the time of an item comes from a
    /// single clock, which may be wrong.
    ///
    /// # Errors
    /// Returns `Invalid` if the tree was dropped.
    pub fn upkeep(
        &mut self,
        now: Moment,
        history_micros: u64,
        passed: TrustedTime,
        out: &mut Outbox,
    ) -> kvorum_engine::Result<()> {
        // Records are queued only while a rebuilding replica waits for its empty tree.
        if self.halted.is_some() || !self.queued_records.is_empty() {
            return Ok(());
        }

        // A full disk suspends the grace period of tombstones, so that they can be purged sooner.
        if self.store.out_of_space().is_some() {
            self.floors.short_of_space_until = now.after_micros(self.config.tombstone_micros);
        }

        // Samples of the applied index must reach back over the longer of the two retention periods.
        self.floors.longest_micros = history_micros.max(self.config.tombstone_micros);
        let history = self.raise_history(now, history_micros, OpId::from_version(u64::MAX))?;
        // An idle group must leave the room for cached items to the busy ones.
        self.recent.forget_upto(history);

        let retention = self.retention();
        let tombstones = self.tombstone_gc_limit(now).min(history).min(OpId::from_version(retention.version));
        if tombstones > self.floors.tombstones {
            for tree in self.trees.as_slice() {
                tree.set_tombstone_floor(tombstones.version())?;
            }
            self.floors.tombstones = tombstones;
        }

        // An entry is freed only if it has also expired by the group's time at the durable applied index.
        let passed = passed.at_most(self.floors.time_ms);
        for tree in self.trees.as_slice() {
            passed.free_expired_keeping(tree, retention.time_ms)?;
        }

        self.announce_watermarks(now, out);
        Ok(())
    }

    /// Returns whether the leader should propose an empty item. Replicas free expired entries by the time of the last
    /// item, which does not advance while the group gets no writes.
    pub fn needs_time_for_expiry(&self, passed: TrustedTime) -> bool {
        let item_ms = self.replica.shard_time();
        self.leads()
            && passed.unix_ms() >= item_ms.saturating_add(EXPIRY_DELAY_MS)
            && self.trees.iter().any(|(_, tree)| tree.may_expire_between(item_ms, passed.unix_ms()))
    }

    /// Lets the trees drop versions that were overwritten more than `history_micros` ago, unless the replica
    /// knows of something that may need them, such as a member that is behind. Call this several times a second
    /// while the group is busy, so that flushes need not write those versions.
    ///
    /// Does nothing while the replica has no leader, is catching up or rebuilding, or is sealed for a split or merge,
    /// nor within `TRIM_EVERY_MICROS` of the last trim.
    ///
    /// # Errors
    /// Returns `Invalid` if the tree was dropped.
    pub fn trim_history(
        &mut self,
        now: Moment,
        history_micros: u64,
        out: &mut Outbox,
    ) -> kvorum_engine::Result<()> {
        let is_steady = self.replica.leader().is_some() && self.is_readable() && !self.is_behind();
        if !is_steady || !self.queued_records.is_empty() || self.seal.is_on || now < self.floors.trimmed_next
        {
            return Ok(());
        }
        if self.has_released_history() {
            return Ok(());
        }

        self.floors.trimmed_next = now.after_micros(TRIM_EVERY_MICROS);
        self.floors.longest_micros = self.floors.longest_micros.max(history_micros);

        // Only the leader knows how far the other members are.
        let slowest = self.replica.slowest_applied().unwrap_or(self.replica.applied().op);
        self.raise_history(now, history_micros, slowest)?;
        self.announce_watermarks(now, out);
        Ok(())
    }

    /// Returns whether the history watermark has reached the applied index, so that only a write can raise it again.
    pub fn has_released_history(&self) -> bool {
        self.floors.history >= self.replica.applied().op
    }

    /// Suspends [`ShardReplica::trim_history`] for a reader that is about to use older versions.
    pub fn keep_history_until(&mut self, until: Moment) {
        self.floors.trimmed_next = self.floors.trimmed_next.max(until);
    }

    /// Raises the history watermark to the applied index of `micros` ago, but not above `limit` or anything that
    /// is still needed. Returns that op id, which the watermark may have passed already.
    fn raise_history(&mut self, now: Moment, micros: u64, limit: OpId) -> kvorum_engine::Result<OpId> {
        self.floors.sample(now, self.floors.longest_micros);
        let pinned = self.sources.lowest_needed().min(self.pause.lowest_needed(now));
        let old_enough = self.floors.aged(now, micros);
        let history = old_enough.min(pinned).min(self.replica.floor_limit()).min(limit);

        let retention = self.retention();
        for tree in self.trees.as_slice() {
            retention.free_overwritten(tree, history.version())?;
        }

        self.floors.history = self.floors.history.max(history);
        Ok(history)
    }

    /// Releases the stored log entries up to the history watermark, and reports both GC watermarks to the
    /// replication state machine, so that it offers other replicas nothing that may be purged.
    fn announce_watermarks(&mut self, now: Moment, out: &mut Outbox) {
        let GcWatermarks { history, tombstones, .. } = self.floors;

        // Trim the log entries (notes) of every tree. Only the group's first tree gets new ones, but any tree may
        // hold some from before a split or merge.
        for tree in self.trees.as_slice() {
            tree.retain_notes_from(history.version() + 1);
        }

        let input = Input::GcWatermarks { floor: history, gc_floor: tombstones };
        self.feed(now, input, Attachment::Nothing, out);
    }

    /// Returns the op id up to which every member has either received all deletions or been away for longer
    /// than the tombstone grace period. Returns `OpId::MAX` if space is short or mostly taken by expired history.
    fn tombstone_gc_limit(&self, now: Moment) -> OpId {
        if now < self.floors.short_of_space_until || self.is_mostly_expired_history() {
            // Space matters more than a quick return of an absent member, which can still receive all files.
            return OpId::MAX;
        }

        let aged = self.floors.aged(now, self.config.tombstone_micros);
        match self.replica.slowest_applied() {
            Some(slowest) if self.replica.role() == RoleName::Leader => slowest.max(aged),
            _ => aged,
        }
    }

    /// Returns whether more than half of the replica's tables hold expired history, which is kept only so that an absent
    /// member can catch up with a delta. Sending that member all other files would then be cheaper.
    fn is_mostly_expired_history(&self) -> bool {
        let trees = || self.trees.iter().map(|(_, tree)| tree);
        let discarded_bytes: u64 = trees().map(Tree::discarded_past_bytes).sum();
        if discarded_bytes < DISCARDED_BYTES_MIN {
            return false;
        }

        let table_bytes: u64 = trees().map(|tree| tree.stats().table_bytes).sum();
        discarded_bytes > table_bytes / 2
    }
}

//! Lists the changes of one key. All functions block.

use crate::feed::Listed;
use crate::feed::{Change, ChangeKind, FeedQuery, ShardFeed};
use crate::past::ShardHistory;
use crate::stamp::{Position, Stamp};
use kvorum_catalog::Result;
use kvorum_engine::{FoundKind, Version};

impl ShardHistory<'_> {
    /// Returns the changes of `key` up to the closed stamp `upto`, newest first. `shard` is the index of this shard.
    /// The list ends with the value that the key had at the horizon, if any.
    pub fn changes_of(&self, shard: u16, key: &[u8], upto: Stamp, query: &FeedQuery) -> Result<Vec<Change>> {
        let segments = self.segments(self.window.horizon, Stamp::MAX)?;
        ShardHistory { known_segments: Some(&segments), ..*self }.list_changes(shard, key, upto, query)
    }

    /// Walks back from `upto` through the versions of `key`, and describes each change, newest first, until the page is
    /// full. Ends with the value that the key had at the horizon (the oldest readable stamp), if any.
    fn list_changes(
        &self,
        shard: u16,
        key: &[u8],
        mut upto: Stamp,
        query: &FeedQuery,
    ) -> Result<Vec<Change>> {
        let horizon = self.window.horizon;
        let mut changes = Vec::new();
        let mut bytes = 0;
        let oldest = self.state_at(horizon)?;

        while upto >= horizon && !query.is_full(changes.len(), bytes) {
            let state = self.state_at(upto)?;
            let view = state.view(self.snapshot);
            let Some(found) = self.entry(key, &view)? else { break };

            // This version was written before the history begins, so it is the last to be listed.
            if oldest.includes(found.version) {
                // The value is listed at the last stamp at which it existed, unless it had expired before the horizon.
                let last_seen = upto.min(found.expires_at.map_or(Stamp::MAX, Stamp::last_of));
                if found.kind == FoundKind::Value && last_seen >= horizon {
                    let position = Position::of_initial_value(last_seen);
                    changes.push(self.describe(position, key, &view, None, query)?);
                }
                break;
            }

            let stamp = self.stamp_of(found.version, upto)?;
            upto = stamp.previous();
            // After a flush, a lookup reports a tombstone for any key, even for one that did not exist.
            if found.kind == FoundKind::Tombstone && !self.exists_at(key, upto)? {
                continue;
            }

            let listed = self.listing_of(shard, key, stamp)?;
            let position =
                listed.as_ref().map_or(Position { stamp, shard: 0, index: 0 }, |listed| listed.position);
            let versions = listed.as_ref().map(|listed| listed.versions);
            let mut change = self.describe(position, key, &view, versions, query)?;
            // No change record names the key, so a flush has deleted it.
            if listed.is_none() && change.kind == ChangeKind::Delete {
                change.kind = ChangeKind::Flush;
            }

            bytes += change.bytes();
            changes.push(change);
        }

        Ok(changes)
    }

    fn exists_at(&self, key: &[u8], stamp: Stamp) -> Result<bool> {
        let found = self.entry(key, &self.state_at(stamp)?.view(self.snapshot))?;
        Ok(found.is_some_and(|found| found.kind == FoundKind::Value))
    }

    /// Returns the stamp of the write with this version, which is after the horizon and not after `upto`. It searches by
    /// bisection for the first stamp whose state includes the version.
    fn stamp_of(&self, version: Version, upto: Stamp) -> Result<Stamp> {
        let mut stamp_without_write = self.window.horizon;
        let mut stamp_with_write = upto;
        // If the guess is right, these two steps end the search.
        let mut guesses =
            self.guess_stamp(version, upto)?.into_iter().flat_map(|guess| [guess, guess.previous()]);

        while stamp_without_write.next() < stamp_with_write {
            let guess = guesses.find(|guess| stamp_without_write < *guess && *guess < stamp_with_write);
            let middle = guess.unwrap_or(Stamp(stamp_without_write.0.midpoint(stamp_with_write.0)));
            if self.state_at(middle)?.includes(version) {
                stamp_with_write = middle;
            } else {
                stamp_without_write = middle;
            }
        }
        Ok(stamp_with_write)
    }

    /// Guesses the stamp of the write with `version` by a binary search of the change records up to `upto`, as if they
    /// were in the order of their versions, as nearly all are. Returns `None` if that finds no record.
    fn guess_stamp(&self, version: Version, mut upto: Stamp) -> Result<Option<Stamp>> {
        let mut after = self.window.horizon;
        let mut middle = self.window.horizon;
        let segments = self.known_segments.unwrap_or_default();
        // The segments between flushes are ordered newest first, so this finds the one that contains the version.
        let segment = segments[..segments.partition_point(|segment| segment.top >= version)].last().copied();

        while let Some(segment) = segment
            && after < upto
        {
            match self.records(segment, middle, upto)?.next().transpose()?.map(|record| record.commit) {
                Some(commit) if commit.op < version => after = commit.stamp,
                // The version is above `before` and not above `op`, so it belongs to this commit.
                Some(commit) if commit.before < version => return Ok(Some(commit.stamp)),
                _ => upto = middle,
            }
            middle = Stamp(after.0.midpoint(upto.0));
        }
        Ok(None)
    }

    /// Returns the change with which the feed lists `key` with `stamp`.
    fn listing_of(&self, shard: u16, key: &[u8], stamp: Stamp) -> Result<Option<Listed>> {
        let mut feed = ShardFeed::new(shard, *self, Position::end_of(stamp.previous()), stamp)?;
        while let Some(listed) = feed.next()? {
            if listed.key.as_deref() == Some(key) {
                return Ok(Some(listed));
            }
        }
        Ok(None)
    }
}

//! The sending side of a delta transfer: the entries that changed between two op ids, tree by tree.
//!
//! The cursor of a piece names its last entry, so that another source can continue after it:
//!
//! ```text
//! transfer kind u8 · [offset of the shard u16, in a group of several shards] · version u64 · key
//! ```

use super::chunk::PieceBuilder;
use super::source::{ReadPiece, SourceFailed};
use crate::group::Trees;
use crate::write_set::Write;
use kvorum_catalog::reach;
use kvorum_engine::{Delta, DeltaEntry, Error, FoundKind, Snapshot, View};
use kvorum_history::may_have_history;
use kvorum_sync::{OpId, TransferKind};
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;

/// The reading state of one delta transfer.
pub(super) struct OutgoingDelta {
    /// An iterator over the changed keys of each tree that has not been read to the end, with the offset of
    /// the tree's shard within the replica group.
    deltas: VecDeque<(u16, Delta)>,
    /// Whether the replica group has several shards, so that the cursor at which a transfer resumes must
    /// include a shard.
    has_shards: bool,
    /// The next entry, which has been read but not sent, with the offset of its shard.
    next: Option<(u16, DeltaEntry)>,
    /// The sorted op ids of the log items that the receiver holds without knowing whether they are committed.
    doubtful: Vec<OpId>,
    /// The clears (tombstones for a whole shard) to transfer, each as the shard's offset within the replica
    /// group and a version. They are sent with the first piece.
    clears: Vec<(u16, u64)>,
}

impl OutgoingDelta {
    /// Begins to read the changes after `since` and up to `upto`. `cursor` is the position up to which the
    /// receiver has them, without the byte for the transfer kind. With `with_history`, a shard that has a
    /// history also sends the entries that were flushed.
    ///
    /// `doubtful` lists the receiver's log items of which it does not know whether they are committed.
    pub(super) fn new(
        trees: &Trees,
        snapshot: &Snapshot,
        since: OpId,
        upto: OpId,
        doubtful: &[OpId],
        cursor: Option<&[u8]>,
        with_history: bool,
    ) -> Result<OutgoingDelta, SourceFailed> {
        reach!("transfer/delta-sent");

        let has_shards = trees.as_slice().len() > 1;
        let last_sent = cursor.and_then(|cursor| decode_cursor(cursor, has_shards));
        let view = View::at(upto.version()).of(snapshot);

        let mut deltas = VecDeque::new();
        let mut clears = Vec::new();
        let finished_trees = last_sent.map_or(0, |(shard, ..)| usize::from(shard));
        for (shard, tree) in trees.iter().skip(finished_trees) {
            let delta = tree.delta(since.version(), &view).map_err(|error| match error {
                // The tree has purged tombstones that this delta needs. The error says up to which version.
                Error::HistoryGone { asked, floor } if asked == since.version() => {
                    SourceFailed { gc_floor: OpId::from_version(floor), ..SourceFailed::of(&error) }
                }
                error => SourceFailed::of(error),
            })?;

            // A receiver that resumes from a cursor already has the clears (tombstones for a whole shard), so
            // do not resend them.
            if cursor.is_none() {
                clears.extend(delta.clears().iter().map(|version| (shard, *version)));
            }

            let needs_cleared = with_history && may_have_history(tree);
            deltas.push_back((shard, if needs_cleared { delta.with_cleared() } else { delta }));
        }

        let mut doubtful = doubtful.to_vec();
        doubtful.sort_unstable();
        let mut outgoing = OutgoingDelta { deltas, has_shards, next: None, doubtful, clears };

        let was_sent = |(shard, entry): &(u16, DeltaEntry)| {
            last_sent.is_some_and(|last| (*shard, &entry.key[..], Reverse(entry.version)) <= last)
        };
        // Read the first entry, and skip those up to the cursor.
        outgoing.advance()?;
        while outgoing.next.as_ref().is_some_and(was_sent) {
            outgoing.advance()?;
        }
        Ok(outgoing)
    }

    /// Reads the next entry, moving on to the next tree at the end of one.
    fn advance(&mut self) -> Result<(), SourceFailed> {
        self.next = None;
        while let Some((shard, delta)) = self.deltas.front_mut() {
            if let Some(entry) = delta.next().transpose().map_err(SourceFailed::of)? {
                self.next = Some((*shard, entry));
                break;
            }
            self.deltas.pop_front();
        }
        Ok(())
    }

    /// Reads the changes for the transfer's next message, about `piece_bytes` bytes of them. Blocks.
    ///
    /// The result also has a cursor from which another source can continue, and lists those items of the piece for
    /// which the receiver has asked whether they are committed.
    pub(super) fn read(&mut self, piece_bytes: usize) -> Result<ReadPiece, SourceFailed> {
        let mut out = PieceBuilder::with_capacity(piece_bytes);
        let clears = std::mem::take(&mut self.clears);
        let mut confirmed_items: Vec<OpId> = Vec::new();
        let mut cursor: Arc<[u8]> = Arc::new([]);

        for (_, version) in &clears {
            self.confirm_if_doubtful(*version, &mut confirmed_items);
        }
        out.clears(&clears);

        while out.bytes() < piece_bytes
            && let Some((shard, entry)) = self.next.take()
        {
            self.confirm_if_doubtful(entry.version, &mut confirmed_items);
            let DeltaEntry { key, version, kind, value, expires_at, tag } = entry;
            let value = (kind == FoundKind::Value).then_some(value);
            let write = Write { shard, key, value, expires_at, tag };
            out.entry(version, &write);

            self.advance()?;
            let is_last_of_piece = out.bytes() >= piece_bytes || self.next.is_none();
            if is_last_of_piece {
                let shard = shard.to_le_bytes();
                let shard = if self.has_shards { &shard[..] } else { &[] };
                cursor =
                    [&[TransferKind::Delta as u8], shard, &version.to_le_bytes(), &write.key].concat().into();
            }
        }

        let last = self.next.is_none();
        Ok(ReadPiece { payload: out.finish(last), items: confirmed_items, cursor, last })
    }

    /// Adds the item with this version to `seen` if the receiver does not know whether it is committed.
    fn confirm_if_doubtful(&self, version: u64, seen: &mut Vec<OpId>) {
        let op = OpId::from_version(version);
        if self.doubtful.binary_search(&op).is_ok() && !seen.contains(&op) {
            seen.push(op);
        }
    }
}

/// Decodes a cursor into a value that sorts like the entries: by shard, by key, then by descending version.
fn decode_cursor(cursor: &[u8], has_shards: bool) -> Option<(u16, &[u8], Reverse<u64>)> {
    let (shard, rest) = if has_shards { cursor.split_first_chunk()? } else { (&[0; 2], cursor) };
    let (version, key) = rest.split_first_chunk()?;
    Some((u16::from_le_bytes(*shard), key, Reverse(u64::from_le_bytes(*version))))
}

//! The state of a replica's outgoing transfers, which send its data to other replicas in numbered chunks
//! (pieces). Each transfer runs one disk job at a time and caches a few pieces for resending.

use super::source::{ReadPiece, Source};
use crate::jobs::Job;
use crate::outbox::Outbox;
use bytes::Bytes;
use kvorum_sync::{OpId, TransferId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The number of pieces cached for each transfer. A receiver never requests a piece that is further back than
/// its credit, the number of pieces that it allows in flight.
pub(super) const PIECES_KEPT: usize = 16;

/// All outgoing data transfers of a replica. The replication state machine (`kvorum-sync`) limits their
/// number.
#[derive(Default)]
pub(crate) struct OutgoingTransfers {
    pub(super) serving: BTreeMap<TransferId, Serving>,
    /// The readers of ended transfers whose hard links to table files still have to be removed.
    ended: Vec<Source>,
}

/// The progress of a transfer out of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransferProgress {
    /// The store of the replica that receives the transfer.
    pub to: kvorum_sync::StoreId,
    /// The time at which the transfer started.
    pub began: kvorum_sync::Moment,
    /// Bytes sent so far.
    pub sent_bytes: u64,
    /// The size of the replica when the transfer began.
    pub total_bytes: u64,
}

pub(super) struct Serving {
    /// The progress to report. `None` for a transfer of individual log entries, and after the last chunk of
    /// the transfer.
    pub(super) progress: Option<TransferProgress>,
    /// Set when the transfer is abandoned, so that a queued disk job skips its read.
    pub(super) abandoned: Arc<AtomicBool>,
    /// The reader of the transfer's data, or `None` while a disk job owns it.
    pub(super) source: Option<Box<Source>>,
    pub(super) needs: OpId,
    pub(super) wanted: VecDeque<u64>,
    pub(super) pieces: VecDeque<(u64, ReadPiece)>,
    /// The number of pieces of the transfer's data that have been read from disk so far.
    pub(super) read: u64,
    pub(super) ended: bool,
}

impl Serving {
    pub(super) fn cached_piece(&self, number: u64) -> Option<&ReadPiece> {
        self.pieces.iter().find(|(cached, _)| *cached == number).map(|(_, piece)| piece)
    }
}

impl OutgoingTransfers {
    pub(crate) fn len(&self) -> usize {
        self.serving.len()
    }

    pub(crate) fn progress(&self) -> impl Iterator<Item = TransferProgress> {
        self.serving.values().filter(|serving| !serving.ended).filter_map(|serving| serving.progress)
    }

    /// Returns the cached payload of piece `number` of an outgoing transfer, or empty bytes if it is not
    /// cached.
    pub(crate) fn piece(&self, transfer: TransferId, number: u64) -> Bytes {
        let cached = self.serving.get(&transfer).and_then(|serving| serving.cached_piece(number));
        cached.map(|piece| piece.payload.clone()).unwrap_or_default()
    }

    /// Returns the lowest op id whose history an outgoing transfer still needs. The tree's GC watermark must
    /// not pass it.
    pub(crate) fn lowest_needed(&self) -> OpId {
        self.serving.values().map(|serving| serving.needs).min().unwrap_or(OpId::MAX)
    }

    /// Ends an outgoing transfer: cancels its queued read, and has the hard links that it created removed.
    pub(crate) fn end(&mut self, transfer: TransferId) {
        let Some(serving) = self.serving.get_mut(&transfer) else { return };
        serving.ended = true;
        serving.abandoned.store(true, Relaxed);

        // If a disk job owns the source, the transfer is removed when that job returns.
        if serving.source.is_some()
            && let Some(source) = self.serving.remove(&transfer).and_then(|serving| serving.source)
        {
            self.release(*source);
        }
    }

    pub(super) fn release(&mut self, source: Source) {
        if source.has_files() {
            self.ended.push(source);
        }
    }

    /// Issues the jobs that clean up after ended transfers, and a read for each transfer that awaits a piece.
    pub(super) fn start(&mut self, issuer: &std::sync::Arc<()>, out: &mut Outbox) {
        out.jobs.extend(self.ended.drain(..).map(|source| Job::end(issuer, source)));

        for (transfer, serving) in &mut self.serving {
            if serving.wanted.is_empty() || serving.ended {
                continue;
            }
            if let Some(source) = serving.source.take() {
                // Only a transfer of files or of a delta has a progress, and only its reads may be throttled.
                let replica_for = serving.progress.map(|progress| progress.to);
                out.jobs.push(Job::read(issuer, *transfer, source, replica_for));
            }
        }
    }
}

//! The state of a replica's outgoing transfers. Each runs one job at a time and caches a few pieces for
//! resending.

use super::source::{ReadPiece, Source};
use crate::jobs::Job;
use crate::outbox::Outbox;
use bytes::Bytes;
use kvorum_sync::{OpId, TransferId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The number of pieces cached for each transfer. A receiver never requests a piece that is further back than
/// its credit.
pub(super) const PIECES_KEPT: usize = 16;

/// All outgoing transfers of a replica. The core bounds their number.
#[derive(Default)]
pub(crate) struct Sources {
    pub(super) serving: BTreeMap<TransferId, Serving>,
    /// The sources of ended transfers whose hard links still have to be removed.
    ended: Vec<Source>,
}

/// The progress of a transfer out of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sending {
    /// The receiver.
    pub to: kvorum_sync::StoreId,
    /// The time at which the transfer started.
    pub began: kvorum_sync::Moment,
    /// Bytes sent so far.
    pub sent_bytes: u64,
    /// The size of the replica when the transfer began.
    pub total_bytes: u64,
}

pub(super) struct Serving {
    /// The progress to report. `None` for a transfer of single items, and after the last piece.
    pub(super) progress: Option<Sending>,
    /// Set to make a queued job skip its read.
    pub(super) abandoned: Arc<AtomicBool>,
    /// The source, or `None` while a job owns it.
    pub(super) source: Option<Box<Source>>,
    pub(super) needs: OpId,
    pub(super) wanted: VecDeque<u64>,
    pub(super) pieces: VecDeque<(u64, ReadPiece)>,
    /// The number of pieces read so far.
    pub(super) read: u64,
    pub(super) ended: bool,
}

impl Serving {
    pub(super) fn kept(&self, number: u64) -> Option<&ReadPiece> {
        self.pieces.iter().find(|(kept, _)| *kept == number).map(|(_, piece)| piece)
    }
}

impl Sources {
    pub(crate) fn len(&self) -> usize {
        self.serving.len()
    }

    pub(crate) fn progress(&self) -> impl Iterator<Item = Sending> {
        self.serving.values().filter(|serving| !serving.ended).filter_map(|serving| serving.progress)
    }

    /// Returns the payload of a cached piece.
    pub(crate) fn piece(&self, transfer: TransferId, number: u64) -> Bytes {
        let kept = self.serving.get(&transfer).and_then(|serving| serving.kept(number));
        kept.map(|piece| piece.payload.clone()).unwrap_or_default()
    }

    /// Returns the op id that the tree's history floor must not pass.
    pub(crate) fn lowest_needed(&self) -> OpId {
        self.serving.values().map(|serving| serving.needs).min().unwrap_or(OpId::MAX)
    }

    pub(crate) fn end(&mut self, transfer: TransferId) {
        let Some(serving) = self.serving.get_mut(&transfer) else { return };
        serving.ended = true;
        serving.abandoned.store(true, Relaxed);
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

    pub(super) fn start(&mut self, out: &mut Outbox) {
        out.jobs.extend(self.ended.drain(..).map(Job::end));
        for (transfer, serving) in &mut self.serving {
            if serving.wanted.is_empty() || serving.ended {
                continue;
            }
            if let Some(source) = serving.source.take() {
                out.jobs.push(Job::read(*transfer, source));
            }
        }
    }
}

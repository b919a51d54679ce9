//! The transfers out of a member: one job at a time for each, a few pieces kept to be sent again.

use super::source::{ReadPiece, Source};
use crate::jobs::Job;
use crate::outbox::Outbox;
use bytes::Bytes;
use kvorum_sync::{OpId, TransferId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Pieces kept of a transfer. A receiver asks again for none that is further back than its credit.
pub(super) const PIECES_KEPT: usize = 16;

/// All transfers out of a member. Their number is bounded by the core.
#[derive(Default)]
pub(crate) struct Sources {
    pub(super) serving: BTreeMap<TransferId, Serving>,
    /// Done with, with links on the disk.
    ended: Vec<Source>,
}

/// The progress of a transfer out of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sending {
    /// The receiver.
    pub to: kvorum_sync::StoreId,
    /// When it began.
    pub began: kvorum_sync::Moment,
    /// Bytes sent so far.
    pub sent_bytes: u64,
    /// The size of the replica when the transfer began.
    pub total_bytes: u64,
}

pub(super) struct Serving {
    /// `None` for a few single items, and after the last piece.
    pub(super) progress: Option<Sending>,
    /// Tells a job that waits in the queue not to read.
    pub(super) abandoned: Arc<AtomicBool>,
    /// None while a job uses it.
    pub(super) source: Option<Box<Source>>,
    pub(super) needs: OpId,
    pub(super) wanted: VecDeque<u64>,
    pub(super) pieces: VecDeque<(u64, ReadPiece)>,
    /// Pieces read so far.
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

    /// What a piece carries.
    pub(crate) fn piece(&self, transfer: TransferId, number: u64) -> Bytes {
        let kept = self.serving.get(&transfer).and_then(|serving| serving.kept(number));
        kept.map(|piece| piece.payload.clone()).unwrap_or_default()
    }

    /// The floor of the tree's history must not pass this.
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

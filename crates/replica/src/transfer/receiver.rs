//! The state of a replica's incoming transfers. Jobs run one at a time and in order, and the receiver's
//! credit bounds the queue.

use super::chunk;
use super::files_in::FilesIn;
use super::receive::ReceiveJob;
use crate::write_set::Payload;
use bytes::Bytes;
use kvorum_engine::{Error, Sequence, Tree};
use kvorum_sync::{OpId, TransferId, TransferKind};
use std::collections::{BTreeMap, VecDeque};

/// Consecutive pieces are combined into one batch until they reach this size.
const AT_ONCE_BYTES: usize = 1 << 20;

/// A unit of work in the receiver's queue.
pub(crate) enum Work {
    /// Creates an empty tree for a replica that is rebuilding.
    Empty,
    /// Creates the directory and the tree for a file transfer.
    Begin { transfer: TransferId, ceiling: OpId },
    /// Stores a piece of a file transfer.
    Files { transfer: TransferId, number: u64, payload: Bytes },
    /// Stores a piece that contains items or a delta.
    Data { transfer: TransferId, number: u64, way: TransferKind, ceiling: OpId, payload: Bytes },
    /// Removes files that are no longer needed.
    Discard(Box<FilesIn>),
    /// Drops a tree that has been replaced.
    Retire { old: Tree, new: Tree },
}

#[derive(Default)]
pub(crate) struct Receiver {
    pub(super) queue: VecDeque<Work>,
    pub(super) busy: bool,
    /// The files being received. Also `None` while a job owns them.
    pub(super) files: Option<Box<FilesIn>>,
    /// The transfer that the files belong to.
    pub(super) current: Option<TransferId>,
    /// The tree that is being or has been built from the files. Items that the replica stores meanwhile are
    /// written to it too.
    pub(super) filling: Option<Tree>,
    /// The completely received files, waiting for the record that advances the applied index.
    pub(super) built: Option<Box<FilesIn>>,
    installed_upto: OpId,
    staged: BTreeMap<OpId, Payload>,
    staged_bytes: usize,
    /// Trees to be dropped once a sequence is durable.
    retiring: VecDeque<(Sequence, Tree, Tree)>,
    /// A job that was refused because the job queue was full. It is retried before all other work.
    pub(super) refused: Option<ReceiveJob>,
    /// Whether the data that the running job stores is no longer needed.
    pub(super) void: bool,
    /// The number of trees and directories created since startup.
    pub(super) made: u64,
}

impl Receiver {
    pub(crate) fn add(&mut self, work: Work) {
        self.queue.push_back(work);
    }

    /// Returns the given piece together with the queued pieces that follow it in the same transfer, so that
    /// they need only one sync.
    pub(super) fn following(
        &mut self,
        transfer: TransferId,
        number: u64,
        payload: Bytes,
    ) -> Vec<(u64, Bytes)> {
        let mut bytes = payload.len();
        let mut pieces = vec![(number, payload)];
        while bytes < AT_ONCE_BYTES
            && let Some(next) = self
                .queue
                .pop_front_if(|next| matches!(next, Work::Data { transfer: of, .. } if *of == transfer))
        {
            if let Work::Data { number, payload, .. } = next {
                bytes += payload.len();
                pieces.push((number, payload));
            }
        }
        pieces
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.busy || !self.queue.is_empty() || self.filling.is_some() || !self.staged.is_empty()
    }

    pub(crate) fn filling(&self) -> Option<&Tree> {
        self.filling.as_ref()
    }

    pub(crate) fn installed_upto(&self) -> OpId {
        self.installed_upto
    }

    /// Returns the staged values of an item of the basis.
    pub(crate) fn staged(&self, op: OpId) -> Option<Payload> {
        self.staged.get(&op).cloned()
    }

    /// Takes the tree built from files, with its ceiling, if `applied` has reached that ceiling.
    pub(crate) fn take_built(&mut self, applied: OpId) -> Option<(Tree, OpId)> {
        let built = self.built.take_if(|built| built.ceiling <= applied)?;
        (self.filling, self.current) = (None, None);
        self.installed_upto = built.ceiling;
        Some((built.tree.clone(), built.ceiling))
    }

    /// Schedules `old`, which `new` has replaced, to be dropped once `sequence` is durable.
    pub(crate) fn retire(&mut self, sequence: Sequence, old: Tree, new: Tree) {
        self.retiring.push_back((sequence, old, new));
    }

    pub(crate) fn durable(&mut self, synced: Sequence) {
        while let Some((_, old, new)) = self.retiring.pop_front_if(|(sequence, _, _)| *sequence <= synced) {
            self.queue.push_back(Work::Retire { old, new });
        }
    }

    pub(crate) fn drop_transfer(&mut self, _transfer: TransferId) {
        // The id can be ignored: the core drops all transfers of an adoption together, and runs no other
        // transfer at the same time.
        self.forget();
    }

    /// Discards all staged, queued and partly received data.
    pub(crate) fn forget(&mut self) {
        self.staged.clear();
        self.staged_bytes = 0;
        self.installed_upto = OpId::ZERO;
        self.void = true;
        self.queue.retain(|work| matches!(work, Work::Empty | Work::Discard(_) | Work::Retire { .. }));
        self.discard();
    }

    /// Queues the received files for removal.
    pub(super) fn discard(&mut self) {
        (self.current, self.filling) = (None, None);
        for files in [self.files.take(), self.built.take()].into_iter().flatten() {
            self.queue.push_back(Work::Discard(files));
        }
    }

    pub(super) fn stage(&mut self, payload: &Bytes, bytes_max: usize) -> kvorum_engine::Result<()> {
        let strange = |expected| Error::Invalid(format!("a piece of a transfer lacks {expected}"));
        for item in chunk::items(payload).map_err(strange)? {
            self.staged_bytes += item.payload.len();
            self.staged.insert(item.op, item.payload);
        }
        if self.staged_bytes > bytes_max {
            return Err(Error::TooLarge {
                what: "basis of an epoch",
                size: self.staged_bytes as u64,
                limit: bytes_max as u64,
                setting: "a fixed limit",
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(transfer: u64, number: u64, bytes: usize) -> Work {
        let transfer = TransferId { nonce: 1, number: transfer };
        let payload = Bytes::from(vec![0; bytes]);
        Work::Data { transfer, number, way: TransferKind::Delta, ceiling: OpId::MAX, payload }
    }

    #[test]
    fn pieces_of_one_transfer_that_wait_are_stored_together() {
        let mut receiver = Receiver::default();
        for work in [data(7, 3, 9), data(7, 4, AT_ONCE_BYTES), data(7, 5, 9), data(8, 0, 9), data(8, 1, 9)] {
            receiver.add(work);
        }
        let mut next = || -> Vec<u64> {
            let Some(Work::Data { transfer, number, payload, .. }) = receiver.queue.pop_front() else {
                return Vec::new();
            };
            receiver.following(transfer, number, payload).iter().map(|(number, _)| *number).collect()
        };
        assert_eq!([next(), next(), next(), next()], [vec![3, 4], vec![5], vec![0, 1], vec![]]);
    }
}

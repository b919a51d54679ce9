//! The state of a replica's incoming transfers. Jobs run one at a time and in order. The queue is bounded by
//! the number of pieces that the receiver allows the source to send ahead (its credit).

use super::chunk;
use super::files_in::IncomingFiles;
use super::receive::ReceiveJob;
use crate::group::Trees;
use crate::write_set::Payload;
use bytes::Bytes;
use kvorum_engine::{Error, Sequence};
use kvorum_sync::{OpId, TransferId, TransferKind};
use std::collections::{BTreeMap, VecDeque};

/// Consecutive pieces of an incoming transfer are combined into one write batch until they reach this size.
const AT_ONCE_BYTES: usize = 1 << 20;

/// A unit of disk work that is queued at a replica that receives data from another replica.
pub(crate) enum Work {
    /// Creates an empty tree for a replica that is rebuilding.
    Empty,
    /// Creates the directory and the tree for a file transfer.
    Begin { transfer: TransferId, ceiling: OpId },
    /// Stores the file chunks from one message of a file transfer.
    Files { transfer: TransferId, number: u64, payload: Bytes },
    /// Stores one piece of a transfer that carries log items or a delta (the newest version of each changed
    /// key).
    Data { transfer: TransferId, number: u64, transfer_kind: TransferKind, ceiling: OpId, payload: Bytes },
    /// Removes files that are no longer needed.
    Discard(Box<IncomingFiles>),
    /// Drops a tree that has been replaced.
    Retire { old: Trees, new: Trees },
}

impl Work {
    fn is_data_of(&self, transfer: TransferId) -> bool {
        matches!(self, Work::Data { transfer: queued, .. } if *queued == transfer)
    }
}

#[derive(Default)]
pub(crate) struct Receiver {
    pub(super) queue: VecDeque<Work>,
    pub(super) busy: bool,
    /// The files that are being received from another replica. `None` if there are none, or while a disk job
    /// owns them.
    pub(super) files: Option<Box<IncomingFiles>>,
    /// The id of the file transfer that is currently being received.
    pub(super) current: Option<TransferId>,
    /// The tree that is being or has been built from the files. Items that the replica stores meanwhile are
    /// written to it too.
    pub(super) filling: Option<Trees>,
    /// The completely received files, waiting for the record that advances the applied index.
    pub(super) built: Option<Box<IncomingFiles>>,
    installed_upto: OpId,
    staged: BTreeMap<OpId, Payload>,
    staged_bytes: usize,
    /// The replaced trees, each with its replacement and the write-ahead log sequence that must be durable
    /// before the old tree is dropped.
    retiring: VecDeque<(Sequence, Trees, Trees)>,
    /// A disk job that was not run because the job queue was full. It is retried before all other work.
    pub(super) refused: Option<ReceiveJob>,
    /// Whether the transfer whose data the running disk job stores has been abandoned, so that an error of
    /// the job can be ignored.
    pub(super) is_abandoned: bool,
    /// The number of trees created for rebuilds and file transfers since startup, used to give each a unique
    /// name.
    pub(super) created_trees: u64,
}

impl Receiver {
    pub(crate) fn add(&mut self, work: Work) {
        self.queue.push_back(work);
    }

    /// Returns the given piece (the data of one transfer message) together with the queued pieces that follow
    /// it in the same transfer, so that they need only one sync. These are removed from the queue.
    pub(super) fn take_consecutive_pieces(
        &mut self,
        transfer: TransferId,
        number: u64,
        payload: Bytes,
    ) -> Vec<(u64, Bytes)> {
        let mut bytes = payload.len();
        let mut pieces = vec![(number, payload)];

        while bytes < AT_ONCE_BYTES
            && let Some(next) = self.queue.pop_front_if(|next| next.is_data_of(transfer))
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

    pub(crate) fn filling(&self) -> Option<&Trees> {
        self.filling.as_ref()
    }

    pub(crate) fn installed_upto(&self) -> OpId {
        self.installed_upto
    }

    /// Returns the values of log item `op`, if they were fetched from another replica and buffered in memory
    /// until this replica switches to the log of a new epoch.
    pub(crate) fn staged(&self, op: OpId) -> Option<Payload> {
        self.staged.get(&op).cloned()
    }

    /// Takes the tree built from transferred files, with the transfer's target op id (its ceiling), if
    /// `applied` has reached that target.
    pub(crate) fn take_built(&mut self, applied: OpId) -> Option<(Trees, OpId)> {
        let built = self.built.take_if(|built| built.ceiling <= applied)?;

        self.filling = None;
        self.current = None;
        self.installed_upto = built.ceiling;
        Some((built.trees.clone(), built.ceiling))
    }

    /// Schedules `old`, which `new` has replaced, to be dropped once `sequence` is durable.
    pub(crate) fn retire(&mut self, sequence: Sequence, old: Trees, new: Trees) {
        self.retiring.push_back((sequence, old, new));
    }

    pub(crate) fn durable(&mut self, synced: Sequence) {
        while let Some((_, old, new)) = self.retiring.pop_front_if(|(sequence, _, _)| *sequence <= synced) {
            self.queue.push_back(Work::Retire { old, new });
        }
    }

    pub(crate) fn drop_transfer(&mut self, _transfer: TransferId) {
        // The transfer id can be ignored: the replication state machine (`kvorum_sync`) cancels all transfers
        // that fetch data for a new epoch together, and runs no other transfer at the same time.
        self.forget();
    }

    /// Discards all transferred data that is not installed yet: log items buffered in memory, data queued for
    /// the disk, and partly received files.
    pub(crate) fn forget(&mut self) {
        self.staged.clear();
        self.staged_bytes = 0;
        self.installed_upto = OpId::ZERO;
        self.is_abandoned = true;

        self.queue.retain(|work| matches!(work, Work::Empty | Work::Discard(_) | Work::Retire { .. }));
        self.discard();
    }

    /// Queues the received files for removal.
    pub(super) fn discard(&mut self) {
        self.current = None;
        self.filling = None;

        for files in [self.files.take(), self.built.take()].into_iter().flatten() {
            self.queue.push_back(Work::Discard(files));
        }
    }

    /// Buffers the items of a piece in memory until the new epoch is adopted. Fails if the piece is malformed, or
    /// if the buffered values then exceed `bytes_max`.
    pub(super) fn stage(&mut self, payload: &Bytes, bytes_max: usize) -> kvorum_engine::Result<()> {
        let malformed = |expected| Error::Invalid(format!("a piece of a transfer lacks {expected}"));
        for item in chunk::items(payload).map_err(malformed)? {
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
        Work::Data { transfer, number, transfer_kind: TransferKind::Delta, ceiling: OpId::MAX, payload }
    }

    #[test]
    fn queued_pieces_of_one_transfer_are_stored_together() {
        let mut receiver = Receiver::default();
        for work in [data(7, 3, 9), data(7, 4, AT_ONCE_BYTES), data(7, 5, 9), data(8, 0, 9), data(8, 1, 9)] {
            receiver.add(work);
        }
        let mut next = || -> Vec<u64> {
            let Some(Work::Data { transfer, number, payload, .. }) = receiver.queue.pop_front() else {
                return Vec::new();
            };
            receiver
                .take_consecutive_pieces(transfer, number, payload)
                .iter()
                .map(|(number, _)| *number)
                .collect()
        };
        assert_eq!([next(), next(), next(), next()], [vec![3, 4], vec![5], vec![0, 1], vec![]]);
    }
}

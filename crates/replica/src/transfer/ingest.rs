//! The handling of incoming transfers: queues their pieces and issues one disk job at a time.

use super::folder;
use super::receive::{ReceiveJob, Received};
use super::receiver::Work;
use crate::attachment::Attachment;
use crate::jobs::Job;
use crate::outbox::Outbox;
use crate::replica::ShardReplica;
use kvorum_catalog::{ShardId, reach};
use kvorum_sync::{Input, Message, Moment, OpId, TransferId, TransferKind};

impl ShardReplica {
    /// Handles a received piece of a transfer. Committed data (`ceiling` is set) is queued for storage; other
    /// data is buffered in memory until the new epoch is adopted.
    ///
    /// A piece is one message's worth of data, and `ceiling` is the op id up to which the transfer brings this replica.
    pub(crate) fn ingest(
        &mut self,
        transfer: TransferId,
        number: u64,
        transfer_kind: TransferKind,
        ceiling: Option<OpId>,
        attached: &Attachment,
        out: &mut Outbox,
    ) {
        reach!("transfer/piece-received");
        let Attachment::Piece(payload) = attached else { return };
        let payload = payload.clone();

        let Some(ceiling) = ceiling else {
            match self.receiver.stage(&payload, self.config.staged_bytes_max) {
                Ok(()) => {
                    let input = Input::Ingested { transfer, number };
                    self.queued_inputs.push_back((input, Attachment::Nothing));
                }
                Err(error) => self.halt(error, out),
            }
            return;
        };

        if self.receiver.current != Some(transfer) {
            // Discard the files of any other transfer. Files of two transfers must not mix, and only one
            // transfer of committed data runs at a time.
            self.receiver.discard();
        }

        match transfer_kind {
            TransferKind::Files => {
                if self.receiver.current.is_none() {
                    self.receiver.current = Some(transfer);
                    self.receiver.add(Work::Begin { transfer, ceiling });
                }
                self.receiver.add(Work::Files { transfer, number, payload });
            }
            TransferKind::Items | TransferKind::Delta => {
                self.receiver.add(Work::Data { transfer, number, transfer_kind, ceiling, payload });
            }
        }
    }

    /// Issues the next disk job for incoming transfers, unless one is running. A job that was refused earlier comes
    /// first, because the jobs must run in order.
    pub(crate) fn start_receiving(&mut self, out: &mut Outbox) {
        if self.receiver.busy {
            return;
        }

        if let Some(job) = self.receiver.refused.take() {
            self.receiver.busy = true;
            out.jobs.push(Job::receive(&self.issuer, job));
            return;
        }

        while let Some(work) = self.receiver.queue.pop_front() {
            if let Some(job) = self.receive_job(work) {
                self.receiver.busy = true;
                // This flag refers to the running job, whose error is ignored if its transfer is abandoned meanwhile.
                self.receiver.is_abandoned = false;
                out.jobs.push(Job::receive(&self.issuer, job));
                return;
            }
        }
    }

    /// Turns queued work of an incoming transfer or a rebuild into a disk job, adding the replica's state that the
    /// job needs. Returns `None` for a piece of a file transfer that has been cancelled.
    fn receive_job(&mut self, work: Work) -> Option<ReceiveJob> {
        let shards = self.group.shards;
        let mut next_suffix = || {
            self.receiver.created_trees += 1;
            self.receiver.created_trees.to_string()
        };

        match work {
            Work::Empty => Some(ReceiveJob::Empty { shards, suffix: next_suffix() }),
            Work::Begin { transfer, ceiling } => {
                let suffix = next_suffix();
                let name = format!("in-{:x}-{}", transfer.nonce, transfer.number);
                let dir = folder(self.store.path(), shards.first, &name);
                Some(ReceiveJob::Begin { fs: self.fs.clone(), dir, shards, suffix, transfer, ceiling })
            }
            Work::Files { transfer, number, payload } => {
                // If the transfer's files are gone, it was cancelled, so skip the piece.
                let files = self.receiver.files.take_if(|files| files.transfer == transfer)?;
                // The files end at `ceiling`, so the replica's later items must be copied into the new trees.
                let tail = self.tail.keys().copied().filter(|op| *op > files.ceiling).collect();
                Some(ReceiveJob::Files { files, number, payload, current_trees: self.trees.clone(), tail })
            }
            Work::Data { transfer, number, transfer_kind, ceiling, payload } => {
                // The replica already has these items, so the job does not store them again.
                let tail: Vec<OpId> = self.tail.keys().copied().collect();
                let trees = self.trees.clone();
                let pieces = self.receiver.take_consecutive_pieces(transfer, number, payload);
                Some(ReceiveJob::Data { trees, transfer, transfer_kind, ceiling, pieces, tail })
            }
            Work::Discard(files) => Some(ReceiveJob::Discard(files)),
            Work::Retire { old, new } => Some(ReceiveJob::Retire { shards, old, new }),
        }
    }

    /// Processes the result of a disk job for an incoming transfer.
    ///
    /// Tells the replication state machine which pieces (messages of the transfer) are stored. If files cannot be
    /// stored, another source is tried, unless the disk lacks the space. That, and a failure to store other data that
    /// is still wanted or to create empty trees, halts the replica.
    pub(crate) fn receive_job_done(&mut self, now: Moment, received: Received, out: &mut Outbox) {
        self.receiver.busy = false;

        match received {
            Received::Nothing => {}
            Received::Refused(job) => self.receiver.refused = Some(job),
            Received::Empty(Ok(trees)) => self.switch_to_empty_trees(&trees, out),
            Received::Empty(Err(error)) => self.halt(error, out),
            Received::Began { transfer, files } => match files {
                Ok(files) if self.receiver.current == Some(transfer) => {
                    self.receiver.filling = Some(files.trees.clone());
                    self.receiver.files = Some(files);
                }
                Ok(files) => self.receiver.add(Work::Discard(files)),
                Err(why) => self.switch_source(now, transfer, &why, out),
            },
            Received::Files { files, number, last, result } => {
                let transfer = files.transfer;
                if self.receiver.current != Some(transfer) {
                    self.receiver.add(Work::Discard(files));
                    return;
                }
                if let Some((bytes, error)) = files.lacks_space {
                    out.refused_copy_bytes = Some(bytes);
                    return self.halt(error, out);
                }

                let ceiling = files.ceiling;
                match result {
                    Err(why) => {
                        self.receiver.files = Some(files);
                        self.switch_source(now, transfer, &why, out);
                    }
                    Ok(()) if last => {
                        self.receiver.built = Some(files);
                        // Trees built from files may lack both history and tombstones up to the transfer's target.
                        self.announce_missing_history(now, ceiling, ceiling, out);
                        self.feed(now, Input::Ingested { transfer, number }, Attachment::Nothing, out);
                    }
                    Ok(()) => {
                        self.receiver.files = Some(files);
                        self.feed(now, Input::Ingested { transfer, number }, Attachment::Nothing, out);
                    }
                }
            }
            Received::Data { transfer, numbers, upto, result } => match result {
                // The received data could not be stored. Halt the replica instead of fetching from another
                // one, because a transfer that resumes there would not resend this data.
                Err(error) if !self.receiver.is_abandoned => self.halt(error, out),
                Err(_) => {}
                Ok(()) => {
                    if let Some(upto) = upto {
                        // A delta transfer lacks the versions that its source has dropped, so older log items
                        // may lack some of their writes. Mark the history up to `upto` as unavailable.
                        self.row.floor = self.row.floor.max(upto);
                        self.announce_missing_history(now, upto, OpId::ZERO, out);
                    }
                    for number in numbers {
                        self.feed(now, Input::Ingested { transfer, number }, Attachment::Nothing, out);
                    }
                }
            },
        }
    }

    /// Notifies the replication core that, after a transfer, the replica lacks history up to `floor` and
    /// tombstones up to `gc_floor`. Must precede the `Ingested` input for the transfer's last piece.
    fn announce_missing_history(&mut self, now: Moment, floor: OpId, gc_floor: OpId, out: &mut Outbox) {
        self.feed(now, Input::GcWatermarks { floor, gc_floor }, Attachment::Nothing, out);
    }

    /// Handles received files that cannot be stored by switching to another source, which sends its files
    /// from the start.
    fn switch_source(&mut self, now: Moment, transfer: TransferId, why: &str, out: &mut Outbox) {
        reach!("transfer/failed");
        let ShardId { namespace, index } = self.shard();
        tracing::warn!(namespace_id = namespace, index, why, "cannot store the files of a transfer");

        // Make the replication core fetch the data from another replica, as if the current source had refused
        // the transfer.
        let input = Input::Message { from: self.replica.id(), message: Message::CannotServe { transfer } };
        self.feed(now, input, Attachment::Nothing, out);
    }
}

//! Blocking disk work. A replica issues a job, the caller runs it on a thread that may block, and the result
//! is passed back to the replica.

use crate::group::Trees;
use crate::log_entry;
use crate::transfer::{ReadPiece, ReceiveJob, Received, Source, SourceFailed};
use crate::write_set::Payload;
use kvorum_engine::Store;
use kvorum_sync::{Lane, Message, OpId, StoreId, TransferId};
use std::sync::{Arc, Weak};

pub(super) type Repeat = (StoreId, Lane, Message);

/// A unit of blocking disk work.
#[derive(Debug)]
pub struct Job {
    kind: Kind,
    /// Keeps the job counted in [`RunningJobs`].
    running: Arc<()>,
}

enum Kind {
    Read { transfer: TransferId, source: Box<Source>, replica_for: Option<StoreId> },
    End(Source),
    Repeat { trees: Trees, writes: Vec<Repeat> },
    Receive(ReceiveJob),
}

/// The result of a job, to be passed to [`ShardReplica::step`](crate::ShardReplica::step).
#[derive(Debug)]
pub struct JobDone {
    pub(super) result: JobResult,
    /// Keeps the job counted in [`RunningJobs`] until its result has been processed or dropped.
    _running: Arc<()>,
}

/// The jobs that one replica has issued and whose results still exist. They can outlive the replica.
#[derive(Debug, Clone)]
pub struct RunningJobs(Weak<()>);

impl RunningJobs {
    pub(super) fn of(issuer: &Arc<()>) -> RunningJobs {
        RunningJobs(Arc::downgrade(issuer))
    }

    /// Returns whether the replica has been dropped and all its jobs have ended. Before that, its trees and
    /// directories must not be opened again or removed.
    pub fn have_ended(&self) -> bool {
        self.0.strong_count() == 0
    }
}

pub(super) enum JobResult {
    Read { transfer: TransferId, source: Box<Source>, piece: Result<ReadPiece, SourceFailed> },
    Ended,
    Repeat(Vec<(Repeat, Payload)>),
    Receive(Received),
}

impl JobDone {
    /// Returns the size of the piece that the job has read for a transfer, or 0.
    pub fn read_bytes(&self) -> u64 {
        if let JobResult::Read { piece: Ok(piece), .. } = &self.result {
            piece.payload.len() as u64
        } else {
            0
        }
    }
}

impl Job {
    /// Returns the receiver if the job reads for a transfer of files or of a delta, as opposed to a few log items.
    pub fn sends_replica_to(&self) -> Option<StoreId> {
        if let Kind::Read { replica_for, .. } = self.kind { replica_for } else { None }
    }

    pub(super) fn read(
        issuer: &Arc<()>,
        transfer: TransferId,
        source: Box<Source>,
        replica_for: Option<StoreId>,
    ) -> Job {
        Job { kind: Kind::Read { transfer, source, replica_for }, running: Arc::clone(issuer) }
    }

    pub(super) fn end(issuer: &Arc<()>, source: Source) -> Job {
        Job { kind: Kind::End(source), running: Arc::clone(issuer) }
    }

    pub(super) fn receive(issuer: &Arc<()>, job: ReceiveJob) -> Job {
        Job { kind: Kind::Receive(job), running: Arc::clone(issuer) }
    }

    pub(super) fn repeat(issuer: &Arc<()>, trees: Trees, writes: Vec<Repeat>) -> Job {
        Job { kind: Kind::Repeat { trees, writes }, running: Arc::clone(issuer) }
    }

    /// Performs the job's disk work on the calling thread, and returns the result to pass back to the
    /// replica.
    pub fn run(self, store: &Store) -> JobDone {
        let result = match self.kind {
            Kind::Read { transfer, mut source, .. } => {
                let piece = source.read();
                JobResult::Read { transfer, source, piece }
            }
            Kind::End(source) => {
                if let Err(error) = source.end() {
                    tracing::warn!(%error, "cannot remove a transfer's hard links until the next start");
                }
                JobResult::Ended
            }
            Kind::Repeat { trees, writes } => JobResult::Repeat(read_again(store, &trees, writes)),
            Kind::Receive(job) => JobResult::Receive(job.run(store)),
        };
        JobDone { result, _running: self.running }
    }

    /// Returns the result for a job that cannot be run now. A read for a transfer fails, the removal of a transfer's
    /// files and the reading of writes for resending are skipped, and a job that stores received data is returned for a
    /// retry.
    pub fn refuse(self) -> JobDone {
        let result = match self.kind {
            Kind::Read { transfer, source, .. } => {
                let why = "transfers were cancelled, or the queue of disk jobs is full".to_owned();
                let piece = Err(SourceFailed { floor: OpId::ZERO, gc_floor: OpId::ZERO, why });
                JobResult::Read { transfer, source, piece }
            }
            Kind::End(_) => JobResult::Ended,
            Kind::Repeat { .. } => JobResult::Repeat(Vec::new()),
            Kind::Receive(job) => JobResult::Receive(Received::Refused(job)),
        };
        JobDone { result, _running: self.running }
    }
}

impl std::fmt::Debug for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Kind::Read { .. } => "read a piece",
            Kind::End(_) => "end a transfer",
            Kind::Repeat { .. } => "read writes again",
            Kind::Receive(_) => "store received data",
        })
    }
}

impl std::fmt::Debug for JobResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            JobResult::Read { .. } => "a piece was read",
            JobResult::Ended => "a transfer ended",
            JobResult::Repeat(_) => "writes were read again",
            JobResult::Receive(_) => "received data was stored",
        })
    }
}

/// Reads the values of the writes to resend from `trees`, and leaves out the writes that cannot be read. Blocks.
fn read_again(store: &Store, trees: &Trees, writes: Vec<Repeat>) -> Vec<(Repeat, Payload)> {
    let snapshot = store.snapshot();
    let op_of = |message: &Message| match message {
        Message::Write { item, .. } => Some(item.op),
        _ => None,
    };

    let ops: Vec<OpId> = writes.iter().filter_map(|(_, _, message)| op_of(message)).collect();
    // A note is the stored log entry of an item. It lists the item's keys, whose values are then read from the trees.
    let notes = log_entry::of_items(trees.log(), &ops).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read items for resending");
        Default::default()
    });

    let read_payload = |message: &Message| {
        let op = op_of(message)?;
        let note = log_entry::decode(op, notes.get(&op)?).ok()?;
        note.read_back(trees, &snapshot).ok()?
    };
    let with_payload = |repeat: Repeat| {
        let (_, _, message) = &repeat;
        read_payload(message).map(|payload| (repeat, payload))
    };
    writes.into_iter().filter_map(with_payload).collect()
}

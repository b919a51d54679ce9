//! Blocking disk work. A replica issues a job, the caller runs it on a thread that may block, and the result
//! is passed back to the replica.

use crate::log_entry;
use crate::transfer::{ReadPiece, ReceiveJob, Received, Source, SourceFailed};
use crate::write_set::Payload;
use kvorum_engine::{Store, Tree};
use kvorum_sync::{Lane, Message, OpId, StoreId, TransferId};

pub(super) type Repeat = (StoreId, Lane, Message);

/// A unit of blocking disk work.
#[derive(Debug)]
pub struct Job(Kind);

enum Kind {
    Read { transfer: TransferId, source: Box<Source> },
    End(Source),
    Repeat { tree: Tree, writes: Vec<Repeat> },
    Receive(ReceiveJob),
}

/// The result of a job, to be passed to [`ShardReplica::step`](crate::ShardReplica::step).
#[derive(Debug)]
pub struct JobDone(pub(super) Result_);

pub(super) enum Result_ {
    Read { transfer: TransferId, source: Box<Source>, piece: Result<ReadPiece, SourceFailed> },
    Ended,
    Repeat(Vec<(Repeat, Payload)>),
    Receive(Received),
}

impl Job {
    pub(super) fn read(transfer: TransferId, source: Box<Source>) -> Job {
        Job(Kind::Read { transfer, source })
    }

    pub(super) fn end(source: Source) -> Job {
        Job(Kind::End(source))
    }

    pub(super) fn receive(job: ReceiveJob) -> Job {
        Job(Kind::Receive(job))
    }

    pub(super) fn repeat(tree: Tree, writes: Vec<Repeat>) -> Job {
        Job(Kind::Repeat { tree, writes })
    }

    /// Runs the job. Blocks.
    pub fn run(self, store: &Store) -> JobDone {
        JobDone(match self.0 {
            Kind::Read { transfer, mut source } => {
                let piece = source.read();
                Result_::Read { transfer, source, piece }
            }
            Kind::End(source) => {
                if let Err(error) = source.end() {
                    tracing::warn!(%error, "links of a transfer are left until the next start");
                }
                Result_::Ended
            }
            Kind::Repeat { tree, writes } => Result_::Repeat(read_again(store, &tree, writes)),
            Kind::Receive(job) => Result_::Receive(job.run(store)),
        })
    }

    /// Returns the result for a job that cannot be run now.
    pub fn refuse(self) -> JobDone {
        JobDone(match self.0 {
            Kind::Read { transfer, source } => {
                let why = "too much waits for the disk".to_owned();
                let piece = Err(SourceFailed { floor: OpId::ZERO, gc_floor: OpId::ZERO, why });
                Result_::Read { transfer, source, piece }
            }
            Kind::End(_) => Result_::Ended,
            Kind::Repeat { .. } => Result_::Repeat(Vec::new()),
            Kind::Receive(job) => Result_::Receive(Received::Refused(job)),
        })
    }
}

impl std::fmt::Debug for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Kind::Read { .. } => "read a piece",
            Kind::End(_) => "end a transfer",
            Kind::Repeat { .. } => "read writes again",
            Kind::Receive(_) => "store what came",
        })
    }
}

impl std::fmt::Debug for Result_ {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Result_::Read { .. } => "a piece was read",
            Result_::Ended => "a transfer ended",
            Result_::Repeat(_) => "writes were read again",
            Result_::Receive(_) => "what came was stored",
        })
    }
}

fn read_again(store: &Store, tree: &Tree, writes: Vec<Repeat>) -> Vec<(Repeat, Payload)> {
    let snapshot = store.snapshot();
    let op_of = |message: &Message| match message {
        Message::Write { item, .. } => Some(item.op),
        _ => None,
    };
    let ops: Vec<OpId> = writes.iter().filter_map(|(_, _, message)| op_of(message)).collect();
    let notes = log_entry::of_items(tree, &ops).unwrap_or_else(|error| {
        tracing::warn!(%error, "items can't be read again");
        Default::default()
    });
    let read = |message: &Message| {
        let op = op_of(message)?;
        let note = log_entry::decode(op, notes.get(&op)?).ok()?;
        note.read_back(tree, &snapshot).ok()?
    };
    let with_payload = |repeat: Repeat| read(&repeat.2).map(|payload| (repeat, payload));
    writes.into_iter().filter_map(with_payload).collect()
}

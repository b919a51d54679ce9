//! The input and the result of a long command, and what a request remembers about its long commands.

use super::holds::Hold;
use super::memory::BorrowedMemory;
use crate::evaluate::admission::Admission;
use crate::evaluate::disk::pending_read::PendingRead;
use kvorum_catalog::NamespaceId;
use kvorum_model::{
    Args, CommandSpec, DataFn, Effects, ElementChanges, ErrorReply, Record, Reply, Stop, View,
};
use parking_lot::Mutex;

/// A command that a client or a script has called.
pub struct Call<'c, 'r> {
    pub(crate) run: DataFn,
    pub(crate) spec: &'static CommandSpec,
    pub(crate) args: Args<'r>,
    pub(crate) view: &'c dyn View,
    /// The effects of the earlier commands of the script or block that the command is part of.
    pub(crate) script_effects: Option<&'c Effects<'c>>,
    pub(crate) admission: Admission,
}

/// Turns calls into long commands.
pub trait LongHost {
    /// Returns whether the request has the result of any long command.
    fn has_results(&self) -> bool;

    /// Returns whether the request has needed more bytes of elements from disk than a short command may read.
    fn has_read_too_much(&self) -> bool;

    /// Returns the reply and sets `effects`, if the request has a result for `call` that is still valid.
    fn accept<'r>(&self, call: &Call<'_, 'r>, effects: &mut Effects<'r>) -> Result<Option<Reply>, Stop>;

    /// Stops the evaluation, so that `call` is executed as a long command. Returns `Ok` if it cannot be one.
    fn postpone(&self, call: &Call<'_, '_>) -> Result<(), Stop>;
}

/// Everything that the result of a long command depends on, apart from the stored elements.
#[derive(Debug)]
pub(crate) struct Input {
    /// The command's distinct keys, in ascending order.
    pub(crate) keys: Vec<KeyState>,
    /// The changes of their elements by earlier commands of the same transaction or script.
    pub(crate) changes: ElementChanges<'static>,
}

/// The state of one key of a long command.
#[derive(Debug)]
pub(crate) struct KeyState {
    pub(crate) key: Vec<u8>,
    /// The version of the key's value in its tree.
    pub(crate) stored: Option<u64>,
    /// The key's value, including earlier writes of the same transaction or script.
    pub(crate) record: Option<Record>,
}

/// The arguments of a command, in one buffer.
#[derive(Debug)]
pub(crate) struct Words {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Words {
    pub(crate) fn of(args: Args<'_>) -> Words {
        let mut end = 0;
        let ends = args.words().iter().map(|word| {
            end += word.len();
            end
        });
        Words { ends: ends.collect(), bytes: args.words().concat() }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).filter_map(|(start, end)| self.bytes.get(*start..*end))
    }

    pub(crate) fn are(&self, args: Args<'_>) -> bool {
        self.ends.len() == args.len() && self.iter().eq(args.words().iter().copied())
    }
}

/// A long command that is ready to be evaluated.
#[derive(Debug)]
pub struct LongCall {
    pub(crate) run: DataFn,
    pub(crate) spec: &'static CommandSpec,
    pub(crate) namespace: NamespaceId,
    pub(crate) words: Words,
    pub(crate) input: Input,
    pub(crate) now_ms: u64,
    pub(crate) seed: u64,
    pub(crate) is_script: bool,
    pub(crate) admission: Admission,
    /// The hold on the command's keys, unless the request already has one or needs none.
    pub(crate) hold: Option<Hold>,
    /// The index of the request's outdated result for the same call.
    pub(crate) replaces: Option<usize>,
}

/// A long command that has been evaluated.
pub struct LongResult {
    pub(crate) call: LongCall,
    /// The registrations that detect writes of the keys since the input was recorded.
    pub(crate) pending_reads: Vec<PendingRead>,
    /// The reply and the effects, or `None` if the evaluation was interrupted.
    pub(crate) outcome: Option<Result<(Reply, Effects<'static>), ErrorReply>>,
    /// A copy of the reply for the first evaluation that accepts the result, which then need not clone it under
    /// the latches.
    pub(super) spare_reply: Mutex<Option<Reply>>,
    /// The latest expiry time of a hash field that the command has treated as expired.
    pub(crate) expired_ms: Option<u64>,
    /// Covers the reply, which stays in memory with the result.
    pub(super) _memory: BorrowedMemory,
}

/// What a request remembers about its long commands between evaluations.
#[derive(Default)]
pub struct LongState {
    pub results: Vec<LongResult>,
    pub(crate) holds: Vec<Hold>,
    pub(crate) turn: Option<u64>,
    /// The number of results that were outdated before they could be used.
    pub(crate) outdated: usize,
    /// See [`LongHost::has_read_too_much`].
    pub(crate) has_read_too_much: bool,
}

impl LongState {
    pub(crate) const NONE: LongState = LongState {
        results: Vec::new(),
        holds: Vec::new(),
        turn: None,
        outdated: 0,
        has_read_too_much: false,
    };

    pub(crate) fn is_empty(&self) -> bool {
        self.results.is_empty() && self.turn.is_none() && !self.has_read_too_much
    }

    pub(crate) fn add_hold(&mut self, hold: Option<Hold>) {
        self.turn = self.turn.or(hold.as_ref().map(Hold::turn));
        self.holds.extend(hold);
    }

    /// Discards an outdated result.
    pub(crate) fn discard(&mut self, index: Option<usize>) {
        if let Some(index) = index.filter(|index| *index < self.results.len()) {
            self.results.remove(index);
            self.outdated += 1;
        }
    }

    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.holds.iter().for_each(|hold| hold.set_busy(is_busy));
    }
}

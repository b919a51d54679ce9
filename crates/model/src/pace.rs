//! How much work the evaluation of a command may do at once.
//!
//! A command is first evaluated under its shards' latches, with a small budget. If it exceeds the budget, it
//! stops with [`Stop::TooLong`], and the caller evaluates it again as a *long command* on a thread that may
//! block. There it *stages* the elements of each collection that it creates: they are stored in pieces under
//! a new incarnation, which no key refers to until the command's remaining effects are stored.

use crate::context::Context;
use crate::element::{ElementChanges, ElementRange, Incarnation, Visit};
use crate::error::{ErrorReply, Stop};
use crate::write_limits::PIECE_BYTES;
use std::borrow::Cow;
use std::ops::ControlFlow;

/// An element counts as one more unit of work for each multiple of this size.
const BYTES_PER_UNIT: usize = 512;

/// A long command builds a changed collection anew if it changes at least one in this many of its elements.
const REBUILT_FROM_ONE_IN: u64 = 8;

/// The way in which a command is evaluated.
#[derive(Clone, Copy)]
pub enum Pace<'a> {
    /// The command reads and writes as much as the view's limits allow, and all of its writes are effects.
    Unlimited,
    /// The command stops with [`Stop::TooLong`] if it would read or write more than this many elements.
    Short(usize),
    /// The command is a long command.
    Long(&'a dyn Staging),
}

/// Stores the elements of new collections for a long command.
pub trait Staging {
    /// Returns the number of elements that a command may read or write without being long.
    fn short_elements_max(&self) -> usize;

    /// Returns a new incarnation in the shard of the key `owner`.
    fn begin(&self, owner: &[u8]) -> Result<Incarnation, Stop>;

    /// Stores entries of an incarnation that was begun for `owner`. The view must show them afterwards.
    fn write(&self, owner: &[u8], piece: &ElementChanges<'_>) -> Result<(), Stop>;
}

/// The collections that a long command is staging.
#[derive(Default)]
pub(crate) struct Staged<'r> {
    collections: Vec<(&'r [u8], Incarnation)>,
    /// The size of the command's changes of elements after the last piece was stored.
    kept_bytes: u64,
    /// The reason why a piece could not be stored.
    error: Option<Stop>,
}

impl<'r> Context<'_, 'r> {
    /// Returns whether this is the evaluation of a long command.
    pub(crate) fn is_long(&self) -> bool {
        matches!(self.pace, Pace::Long(_))
    }

    /// Stops a short evaluation that is about to read or write `elements` elements, if they are too many.
    pub(crate) fn expect_work(&self, elements: usize) -> Result<(), Stop> {
        match self.pace {
            Pace::Short(budget) if elements > budget => Err(Stop::TooLong),
            _ => Ok(()),
        }
    }

    /// Returns the outcome for a write that does not fit into a batch. A long command may be able to stage it.
    pub(crate) fn over_limit(&self, error: ErrorReply) -> Stop {
        if matches!(self.pace, Pace::Short(_)) { Stop::TooLong } else { error.into() }
    }

    /// Counts the read of an element of `bytes` bytes against the budget.
    pub(crate) fn count_work(&self, bytes: usize) -> Result<(), Stop> {
        self.work.set(self.work.get() + 1 + bytes / BYTES_PER_UNIT);
        self.expect_work(self.work.get())
    }

    /// Limits a range so that the view reads at most one element more than the budget allows.
    pub(crate) fn within_budget<'g, 'k>(&self, range: &'g ElementRange<'k>) -> Cow<'g, ElementRange<'k>> {
        match self.pace {
            Pace::Short(budget) if range.elements_max() > budget => {
                Cow::Owned(range.clone().limit(budget.saturating_add(1)))
            }
            _ => Cow::Borrowed(range),
        }
    }

    /// Visits a range of a collection's elements. `each` receives each element's storage key without the
    /// common prefix, and its value; it can end the visit by returning `Break`. Each element counts against the budget
    /// of a short evaluation. Exceeding that fails with `Stop::TooLong`, which takes precedence over the view's error.
    pub(crate) fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        let visited = self.view().elements(&self.within_budget(range), &mut |rest, value| {
            if self.count_work(value.len()).is_err() {
                return ControlFlow::Break(());
            }
            each(rest, value)
        });
        self.expect_work(self.work.get()).and(visited)
    }

    /// Returns whether a command that changes `changed` of a collection's `count` elements should stage a new
    /// collection. Otherwise the changes are effects, which take `bytes` bytes and are stored under a latch.
    pub(crate) fn should_rebuild(&self, changed: u64, count: u64, bytes: u64) -> bool {
        let Pace::Long(staging) = self.pace else { return false };
        let is_large_share = changed.saturating_mul(REBUILT_FROM_ONE_IN) >= count;
        changed > staging.short_elements_max() as u64 && is_large_share
            || self.view().settings().write_limits.check_batch(bytes).is_err()
    }

    /// Begins to stage a collection for `key`, if the command is long.
    pub(crate) fn begin_staging(&mut self, key: &'r [u8]) -> Result<Option<Incarnation>, Stop> {
        let Pace::Long(staging) = self.pace else { return Ok(None) };
        let incarnation = staging.begin(key)?;
        self.staged.get_or_insert_default().collections.push((key, incarnation));
        Ok(Some(incarnation))
    }

    /// Keeps further changes of a collection among the effects. A purge marker covers every entry that was
    /// stored before it, so entries that the command writes after the marker must not be staged.
    pub(crate) fn end_staging(&mut self, incarnation: Incarnation) {
        if let Some(staged) = &mut self.staged {
            staged.collections.retain(|(_, other)| *other != incarnation);
        }
    }

    /// Stores the staged entries if they fill a piece.
    pub(crate) fn store_full_piece(&mut self) {
        let Some(staged) = &self.staged else { return };
        if self.changed_elements().batch_bytes() >= staged.kept_bytes + PIECE_BYTES {
            self.store_piece();
        }
    }

    /// Stores the pending entries of the collections that a long command (one on the slow path) is staging, and removes
    /// them from its effects. No key refers to them until the command commits. [`check_staging`](Self::check_staging)
    /// reports a failure, after which further entries are dropped.
    pub(crate) fn store_piece(&mut self) {
        let (Pace::Long(staging), Some(mut staged)) = (self.pace, self.staged.take()) else { return };
        for (key, incarnation) in &staged.collections {
            let shard = self.view().shard(key);
            let piece = self.effects_mut().elements_mut().take_elements(shard, *incarnation);
            if staged.error.is_none() && !piece.is_empty() {
                staged.error = staging.write(key, &piece).err();
            }
        }

        // The changes that remain do not count towards the next piece.
        staged.kept_bytes = self.changed_elements().batch_bytes();
        self.staged = Some(staged);
    }

    /// Fails if a piece could not be stored.
    pub(crate) fn check_staging(&self) -> Result<(), Stop> {
        self.staged.as_ref().and_then(|staged| staged.error.clone()).map_or(Ok(()), Err)
    }
}

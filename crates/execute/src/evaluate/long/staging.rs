//! The writes that a run makes before its result is adopted.

use super::basis::next_version;
use super::output::Writes;
use super::pieces::{Piece, PieceError, PieceWriter};
use super::run::UnitRun;
use crate::evaluate::admission::Admission;
use crate::evaluate::errors::refusal;
use crate::evaluate::kept_records;
use crate::evaluate::script::time_limit::Holder;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Error, NamespaceId, ShardId};
use kvorum_model::containment::uncontained;
use kvorum_model::{CommandSpec, ElementChanges, Incarnation, Staging, Stop};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long a piece may wait for capacity in the write buffers or in the replicated log.
const BUSY_MAX: Duration = Duration::from_secs(60);

/// Stores the collections that one command creates.
pub(super) struct CommandStaging<'s> {
    pub(super) run: &'s UnitRun<'s>,
    pub(super) namespace: NamespaceId,
    pub(super) spec: &'static CommandSpec,
    pub(super) admission: Admission,
}

impl Staging for CommandStaging<'_> {
    fn short_elements_max(&self) -> usize {
        self.run.local.limits.short_elements_max
    }

    /// Begins a new large collection that is stored in pieces: holds the key `owner`, and writes the owner record, whose
    /// version gives the incarnation.
    fn begin(&self, owner: &[u8]) -> Result<Incarnation, Stop> {
        self.run.enable_elements()?;
        // The background sweep for abandoned collections spares the pieces of held keys. The node's `has_staged` tells
        // it that there may be something to sweep later.
        self.run.hold.add(owner);
        self.run.footprint.borrow_mut().has_staged = true;
        self.run.memory.begin_staging(owner);
        self.run.local.long_commands.has_staged.store(true, Relaxed);

        let shard = shard_of(self.namespace, owner);
        let version = self.run.retry(|writer| writer.write(shard, Piece::Owner(owner)))?;
        let incarnation = Incarnation::new(version, 0);
        self.run.staged.borrow_mut().insert((shard, incarnation));
        Ok(incarnation)
    }

    /// Stores a piece of the collection that is staged under `owner`, and charges it to the namespace's `max-size` if the
    /// command needs space.
    fn write(&self, owner: &[u8], piece: &ElementChanges<'_>) -> Result<(), Stop> {
        let CommandStaging { run, namespace, spec, admission } = *self;
        // One element can make a piece larger than any batch may be.
        run.local.limits.of_writes().check_batch(piece.batch_bytes())?;
        if spec.needs_space()
            && let Some(namespace) = run.local.namespaces.limited(namespace)
        {
            admission.check(namespace, spec)?;
            namespace.charge(piece.batch_bytes());
        }

        run.memory.note_staged_piece(owner, piece.batch_bytes());
        run.retry(|writer| writer.write(shard_of(namespace, owner), Piece::Elements(piece))).map(drop)
    }
}

impl UnitRun<'_> {
    /// Does all that could block, so that `writes` can be stored at the first attempt under the latches. It raises the
    /// data directory's format for new large collections, loads the idempotency records that survive a flush, pads the
    /// log up to a version that a script has seen, and waits for the writer of the staged pieces.
    pub(super) fn prepare_commit(&self, writes: &Writes) -> Result<(), Stop> {
        if writes.is_empty() {
            return Ok(());
        }

        for (namespace, effects) in writes {
            if effects.requested_incarnations() > 0 {
                self.enable_elements()?;
            }
            if effects.clears_all() {
                kept_records::load(self.local, ShardId::all_of(*namespace));
            }
        }

        if self.unit.is_replicated && self.footprint.borrow().reveals_versions {
            self.skip_to_promised_version()?;
        }
        self.retry(|writer| writer.finish())
    }

    /// Fills the group's log with empty items, up to the version that the script has seen.
    fn skip_to_promised_version(&self) -> Result<(), Stop> {
        let empty = ElementChanges::default();
        for group in &self.basis.groups {
            let first = group.shards.first;
            let shard = self.local.shard(first).ok_or(Stop::WouldRead)?;
            while next_version(&shard.latch()) < group.next_version {
                self.retry(|writer| writer.write(first, Piece::Elements(&empty)))?;
            }
        }
        Ok(())
    }

    fn enable_elements(&self) -> Result<(), Stop> {
        if !self.local.supports_elements() {
            uncontained(|| self.local.enable_elements())
                .map_err(|error| refusal(self.local, error).error_reply())?;
        }
        Ok(())
    }

    /// Repeats a step of the writer until there is capacity for it. Fails after `BUSY_MAX` of waiting, and with
    /// `Stop::WouldRead` if the run is abandoned or interrupted.
    fn retry<T>(&self, step: impl Fn(&mut dyn PieceWriter) -> Result<T, PieceError>) -> Result<T, Stop> {
        let mut waited = Duration::ZERO;
        while !self.is_abandoned() {
            // The step changes stored state, so a panic in it must not be caught like one in an evaluation.
            let error = match uncontained(|| step(&mut **self.writer.borrow_mut())) {
                Ok(done) => return Ok(done),
                Err(PieceError::Interrupted) => break,
                Err(PieceError::Failed(error)) => Some(error),
                Err(PieceError::Busy(retry_after)) if waited >= BUSY_MAX => Some(Error::Busy { retry_after }),
                Err(PieceError::Busy(retry_after)) => {
                    waited += retry_after;
                    self.local.pause_for_capacity(retry_after).err()
                }
            };
            if let Some(error) = error {
                return Err(error.error_reply().into());
            }
        }
        Err(Stop::WouldRead)
    }
}

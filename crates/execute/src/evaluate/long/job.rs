//! Evaluates a long command without latches, on a thread that may block.
//!
//! The command reads the newest elements. If its keys are written meanwhile, it may see an inconsistent state,
//! but then its result is not accepted.

use super::call::{LongCall, LongResult};
use super::memory::CommandMemory;
use super::pieces::{Piece, PieceError, PieceWriter, StandaloneWriter};
use crate::base::paths::ExecutionPath;
use crate::evaluate::disk::pending_read::PendingRead;
use crate::evaluate::snapshot_view::{failed, visit_elements};
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::Error;
use kvorum_catalog::keys::shard_of;
use kvorum_engine::{Found, Tree, View as TreeView};
use kvorum_model::containment::uncontained;
use kvorum_model::{
    Args, Effects, ElementChanges, ElementKey, ElementRange, ErrorReply, Hints, Incarnation, Label, Meta,
    Pace, Record, Reply, ScriptCall, Staging, Stop, Value, View, ViewSettings, Visit, merge_changes,
    no_scripts,
};
use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// How long a piece may wait for capacity in the write buffers or in the replicated log.
const BUSY_MAX: Duration = Duration::from_secs(60);

/// The memory that a command needs for each of its arguments, in addition to `ARGUMENT_COPIES` times its size.
const ARGUMENT_BYTES: u64 = 192;
const ARGUMENT_COPIES: u64 = 6;

/// A long command with everything that its evaluation needs.
pub struct LongJob {
    pub(crate) call: LongCall,
    /// For each key, its tree if that is not the shard's, and the registration that detects writes.
    pub(crate) sources: Vec<(Option<Tree>, Option<PendingRead>)>,
    /// The writer of a group's leader. `None` on a standalone node.
    pub writer: Option<Box<dyn PieceWriter>>,
    /// The job's share of the limit on concurrent long commands.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

impl LongJob {
    pub(crate) fn run(self, local: &Arc<LocalStore>) -> LongResult {
        let LongJob { call, sources, writer, permit: _permit } = self;
        let (trees, pending_reads): (Vec<_>, Vec<_>) = sources.into_iter().unzip();
        let writer = writer.unwrap_or_else(|| Box::new(StandaloneWriter(Arc::clone(local))));
        let (words, mut effects) = (call.words.iter().collect::<Vec<_>>(), Effects::new());
        let memory = CommandMemory::new(local);
        let for_arguments =
            words.iter().map(|word| ARGUMENT_COPIES * word.len() as u64 + ARGUMENT_BYTES).sum();
        memory.grow(for_arguments);
        let view = JobView {
            local,
            call: &call,
            trees,
            writer: RefCell::new(writer),
            has_staged: Cell::new(false),
            expired_ms: Cell::new(None),
            memory,
        };
        kvorum_catalog::reach!("path/long-command");
        let pace = Pace::Long(&view);
        let reply =
            kvorum_model::evaluate_at(pace, call.run, Args::new(&words), &view, call.now_ms, &mut effects);
        let reply = match view.has_staged.get() {
            true => reply.and_then(|reply| view.retry(|writer| writer.finish()).map(|()| reply)),
            false => reply,
        };
        let outcome = match reply.map(|reply| local.mutation.apply(ExecutionPath::LongCommand, reply)) {
            Ok(reply) => Some(Ok((reply.compacted(), effects.into_owned()))),
            Err(Stop::Error(error)) => Some(Err(error)),
            Err(Stop::WouldRead | Stop::TooLong) => None,
        };
        let (expired_ms, _memory) = {
            let view = view;
            (view.expired_ms.get(), view.memory.into_borrowed())
        };
        let pending_reads = pending_reads.into_iter().flatten().collect();
        let spare_reply = outcome.iter().flatten().map(|(reply, _)| reply.clone()).next().into();
        LongResult { call, pending_reads, outcome, spare_reply, expired_ms, _memory }
    }
}

/// The view of a long command: the recorded state of its keys, and the elements in their trees.
struct JobView<'j> {
    local: &'j LocalStore,
    call: &'j LongCall,
    trees: Vec<Option<Tree>>,
    writer: RefCell<Box<dyn PieceWriter>>,
    has_staged: Cell<bool>,
    expired_ms: Cell<Option<u64>>,
    memory: CommandMemory<'j>,
}

impl JobView<'_> {
    fn index(&self, key: &[u8]) -> Result<usize, Stop> {
        let found = self.call.input.keys.binary_search_by(|state| state.key.as_slice().cmp(key));
        found.map_err(|_| ErrorReply::new("ERR the command uses a key that it does not name").into())
    }

    fn tree(&self, key: &[u8]) -> Result<Option<&Tree>, Stop> {
        let own = self.trees.get(self.index(key)?).and_then(Option::as_ref);
        Ok(own.or_else(|| self.local.tree(shard_of(self.call.namespace, key))))
    }

    /// Visits a range of elements, including the changes of earlier commands.
    fn visit(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        merge_changes(self.shard(range.owner()), range, &self.call.input.changes, each, |range, each| {
            let Some(tree) = self.tree(range.owner())? else { return Ok(()) };
            visit_elements(tree, &TreeView::newest(), range, each)
        })
    }

    /// Repeats a step of the writer until there is capacity for it.
    fn retry<T>(&self, step: impl Fn(&mut dyn PieceWriter) -> Result<T, PieceError>) -> Result<T, Stop> {
        let mut waited = Duration::ZERO;
        loop {
            let error = match uncontained(|| step(&mut **self.writer.borrow_mut())) {
                Ok(done) => return Ok(done),
                Err(PieceError::Interrupted) => return Err(Stop::WouldRead),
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
    }

    fn store(&self, owner: &[u8], piece: Piece<'_>) -> Result<u64, Stop> {
        self.has_staged.set(true);
        self.retry(|writer| writer.write(shard_of(self.call.namespace, owner), piece))
    }
}

impl Staging for JobView<'_> {
    fn short_elements_max(&self) -> usize {
        self.local.limits.short_elements_max
    }

    fn begin(&self, owner: &[u8]) -> Result<Incarnation, Stop> {
        Ok(Incarnation::new(self.store(owner, Piece::Owner(owner))?, 0))
    }

    fn write(&self, owner: &[u8], piece: &ElementChanges<'_>) -> Result<(), Stop> {
        let LongCall { namespace, spec, admission, .. } = *self.call;
        // One element can make a piece larger than any batch may be.
        self.settings().write_limits.check_batch(piece.batch_bytes())?;
        if spec.needs_space()
            && let Some(namespace) = self.local.namespaces.limited(namespace)
        {
            admission.check(namespace, spec)?;
            namespace.charge(piece.batch_bytes());
        }
        self.memory.staged(piece.batch_bytes());
        self.store(owner, Piece::Elements(piece)).map(drop)
    }
}

impl View for JobView<'_> {
    fn settings(&self) -> ViewSettings {
        ViewSettings { is_script: self.call.is_script, ..self.local.limits.view_settings() }
    }

    fn expiry_time(&self, now_ms: u64) -> u64 {
        self.local.namespaces.expiry_time(self.call.namespace.id(), now_ms)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        Ok(self.call.input.keys.get(self.index(key)?).and_then(|state| state.record.clone()))
    }

    fn note_expired(&self, last_ms: u64) {
        self.expired_ms.set(self.expired_ms.get().max(Some(last_ms)));
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        if let Some(change) = self.call.input.changes.get(self.shard(key.owner()), key.tree_key()) {
            return Ok(change.value.as_ref().map(Value::to_bytes));
        }
        let Some(tree) = self.tree(key.owner())? else { return Ok(None) };
        let found = tree.get(key.tree_key(), &TreeView::newest()).map_err(failed)?;
        // Copy the value, so that it does not keep a whole block in memory.
        Ok(found.filter(Found::is_value).map(|found| Bytes::copy_from_slice(&found.value)))
    }

    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        self.visit(range, &mut self.memory.counting(each))
    }

    fn shard(&self, key: &[u8]) -> u16 {
        shard_of(self.call.namespace, key).index
    }

    /// Returns 0. A command that uses the version of its write is never a long command.
    fn next_version(&self, _key: &[u8]) -> u64 {
        0
    }

    fn seed(&self) -> u64 {
        self.call.seed
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        Ok(self.get(key)?.as_ref().map(Record::meta))
    }

    fn expose_versions(&self) {}

    fn has_all_slots(&self) -> Result<bool, Stop> {
        Ok(false)
    }

    fn expired(&self, _key: &[u8]) -> Result<Option<Record>, Stop> {
        Ok(None)
    }

    fn label(&self, _key: &[u8]) -> Label {
        Label::Stable
    }

    fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        Ok(self.local.accesses.of(self.call.now_ms, self.call.namespace, key))
    }

    fn run_script(&self, _: &ScriptCall<'_>, _: u64, _: &mut Effects<'_>) -> Result<Reply, Stop> {
        Err(no_scripts())
    }
}

impl Hints for JobView<'_> {
    fn quick_count(&self, range: &ElementRange<'_>) -> Result<Option<u64>, Stop> {
        let mut count = 0;
        self.visit(range, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(Some(count))
    }
}

//! Evaluates all commands of a long unit on its snapshot, on a thread that may block.

use super::footprint::Footprint;
use super::output::{Output, Writes};
use super::run::UnitRun;
use super::staging::CommandStaging;
use super::view::UnitView;
use crate::base::limits::{content_bytes, effects_bytes};
use crate::base::paths::ExecutionPath;
use crate::base::request::Request;
use crate::evaluate::admission::Admission;
use crate::evaluate::atomic_unit::AtomicUnit;
use crate::evaluate::call::{Call, Pacing};
use crate::evaluate::errors::{not_a_data_command, single_shard_error};
use crate::evaluate::keyspace::{KeyspaceCommand, StoredKeys};
use crate::evaluate::script::{self, ScriptEnv};
use crate::evaluate::seeds::seed_of;
use crate::evaluate::transaction_steps::{CommandSteps, run_commands};
use kvorum_catalog::{NamespaceId, reach};
use kvorum_model::containment::contain;
use kvorum_model::{
    Args, CommandSpec, Effects, ElementChanges, Keyspace, Pace, Reply, Run, ScriptCall, StagedView, Staging,
    Stop, View, check_flush,
};

/// The memory that a command needs for each of its arguments, in addition to `ARGUMENT_COPIES` times its size.
const ARGUMENT_BYTES: u64 = 192;
const ARGUMENT_COPIES: u64 = 6;

impl UnitRun<'_> {
    /// Evaluates the requests on the run's snapshot, and returns what they have used, with their replies and writes.
    /// Returns no output if the run was interrupted, or has both used a locked key and seen something expire.
    pub(super) fn evaluate(self, requests: &[Request<'_>]) -> (Footprint, Option<Output>) {
        let words = requests.iter().flat_map(|request| request.args.words());
        // The caches give up the memory that the commands need for their arguments.
        self.memory.grow(words.map(|word| ARGUMENT_COPIES * word.len() as u64 + ARGUMENT_BYTES).sum());

        let audience_changes = self.local.pubsub.audience_changes();
        let mut steps = Steps { run: &self, writes: Writes::new(), written_bytes: 0 };
        let replies = match contain(|| steps.run_all(requests)) {
            Ok(Ok(replies)) => Some(Ok(replies)),
            Ok(Err(Stop::Error(error))) => Some(Err(error)),
            Ok(Err(Stop::WouldRead | Stop::TooLong)) => None,
            Err(panicked) => Some(Err(panicked.error_reply())),
        };
        let writes = if matches!(replies, Some(Ok(_))) { steps.writes } else { Writes::new() };

        // A transaction across groups may be about to extend the life of a key that it has locked.
        let footprint = self.footprint.into_inner();
        let replies = replies.filter(|_| footprint.locked_key.is_none() || footprint.expired_ms.is_none());

        let ended_ms = self.local.time.now().max(self.basis.now_ms);
        // The memory stays borrowed from the caches for as long as the output exists.
        let _memory = self.memory.into_borrowed();
        (footprint, replies.map(|replies| Output { replies, writes, audience_changes, ended_ms, _memory }))
    }
}

/// The commands of a run, with the writes that they have made so far.
struct Steps<'s> {
    run: &'s UnitRun<'s>,
    writes: Writes,
    /// An upper bound on the size of `writes`.
    written_bytes: u64,
}

impl Steps<'_> {
    /// Evaluates the unit's single command or its transaction, and prepares for storing the writes. Returns a reply for
    /// each command. The unit is the request that runs here on a snapshot, without latches. Its writes stay in
    /// `self.writes`, and are stored only after they have been validated under the latches.
    fn run_all(&mut self, requests: &[Request<'_>]) -> Result<Vec<Reply>, Stop> {
        let Some(mode) = self.run.unit.transaction else {
            let reply = self.command(0, &requests[0], None)?;
            self.run.prepare_commit(&self.writes)?;
            return Ok(vec![reply]);
        };

        let mut unit = AtomicUnit::transaction(self.run.local, mode, requests);
        let replies_or_abort = run_commands(self, requests, mode, &mut unit)?;
        let replies = replies_or_abort?;
        self.run.prepare_commit(&self.writes)?;
        unit.keep_space_charges();
        Ok(replies)
    }

    /// Evaluates one command of a run on the slow path, on top of the writes of those before it, and adds its own. `unit`
    /// is its transaction, if any.
    fn command(
        &mut self,
        index: usize,
        request: &Request<'_>,
        unit: Option<&mut AtomicUnit<'_>>,
    ) -> Result<Reply, Stop> {
        let UnitRun { local, basis, .. } = self.run;
        let Request { namespace, spec, args } = *request;
        let no_writes = Effects::new();
        let earlier = self.writes.get(&namespace).unwrap_or(&no_writes);
        let command = Command { stored: UnitView::new(self.run, namespace, spec), earlier };

        let data_fn = match spec.run {
            Run::Data(data_fn) => data_fn,
            Run::Answer(answer) => return Ok(answer(args)?),
            Run::Keyspace(Keyspace::FlushDb) => return self.flush(request, &[namespace]),
            Run::Keyspace(Keyspace::FlushAll) if self.run.unit.is_replicated => {
                return Err(single_shard_error(spec.name));
            }
            Run::Keyspace(Keyspace::FlushAll) => return self.flush(request, &self.run.unit.databases),
            Run::Keyspace(kind) => return command.run_keyspace_command(kind, request, &no_writes),
            Run::Session(_) | Run::Container => return Err(not_a_data_command(request)),
        };
        for key in spec.keys_of(args) {
            command.stored.use_key(key)?;
        }

        let scripts = |view: &dyn View, call: &ScriptCall<'_>, effects: &mut Effects<'_>| {
            command.run_script(view, call, effects)
        };
        let seed = seed_of(self.run.unit.seed, index);
        let view = StagedView { below: &command.stored, effects: earlier, seed, scripts: Some(&scripts) };

        let mut effects = Effects::new();
        let reply = local.evaluate(data_fn, request, &view, basis.now_ms, Some(&command), &mut effects)?;
        // The written keys are validated too, even those that the command has neither declared nor read.
        for effect in effects.as_slice() {
            command.stored.use_key(effect.key())?;
        }

        if let Some(unit) = unit {
            unit.add_effects(namespace, spec, &effects);
        }
        // A read such as `PFCOUNT` only updates a cache, which is not worth a hold.
        if !effects.is_empty() && self.run.may_write {
            self.written_bytes += effects_bytes(&effects);
            self.writes.entry(namespace).or_default().extend_owned(effects);
        }
        Ok(reply)
    }

    /// Records in `self.writes` that `namespaces` are cleared, which counts as a use of all their keys.
    fn flush(&mut self, request: &Request<'_>, namespaces: &[NamespaceId]) -> Result<Reply, Stop> {
        check_flush(request.args)?;
        for namespace in namespaces {
            self.run.local.namespaces.check_access(*namespace, request.spec)?;
            UnitView::new(self.run, *namespace, request.spec).use_all()?;
            self.writes.entry(*namespace).or_default().clear_all();
        }
        Ok(Reply::Ok)
    }
}

impl<'r> CommandSteps<'r> for Steps<'_> {
    type Stop = Stop;

    /// Evaluates one command of the transaction, with `args` instead of its own arguments if they are given. An error of
    /// the command becomes its reply.
    fn execute(
        &mut self,
        index: usize,
        request: &Request<'r>,
        args: Option<Args<'_>>,
        unit: &mut AtomicUnit<'_>,
    ) -> Result<Reply, Stop> {
        match self.command(index, &Request { args: args.unwrap_or(request.args), ..*request }, Some(unit)) {
            Err(Stop::Error(error)) => Ok(Reply::Error(error)),
            outcome => outcome,
        }
    }

    fn written_bytes(&mut self) -> u64 {
        if self.written_bytes > self.run.local.limits.batch_bytes_max {
            // The sum includes the writes that later commands have replaced.
            self.written_bytes = self.writes.values().map(content_bytes).sum();
        }
        self.written_bytes
    }
}

/// One command or script of a run.
struct Command<'c> {
    stored: UnitView<'c>,
    /// The writes of the transaction's earlier commands to the namespace.
    earlier: &'c Effects<'static>,
}

impl Command<'_> {
    /// Runs a script on the slow path, with the limits for long scripts. Each key that it uses is recorded for the
    /// validation of the run.
    fn run_script(
        &self,
        view: &dyn View,
        call: &ScriptCall<'_>,
        effects: &mut Effects<'_>,
    ) -> Result<Reply, Stop> {
        let UnitView { run, namespace, .. } = self.stored;
        let all_keys = |kind, spec, args: Args<'_>, script_writes: &Effects<'_>| {
            self.run_keyspace_command(kind, &Request { namespace, spec, args }, script_writes)
        };
        let sample = run.local.traffic.sample_script(namespace, run.unit.is_replicated, call.keys);
        let env = ScriptEnv {
            view,
            check_access: &|key| self.stored.use_key(key).inspect(|()| sample.add(key)),
            check_access_to_all: &|| self.stored.use_all(),
            local: run.local,
            namespace,
            all_keys: Some(&all_keys),
            pacing: self,
            remote_reads: None,
            holder: Some(run),
            now_ms: run.basis.now_ms,
        };

        reach!("path/long-script");
        let code = run.local.scripts.find(call.name)?;
        let reply = script::run_to_end(&env, &code, call, &run.memory, effects)?;
        sample.finish();
        // This changes the reply only in a test that plants a bug on purpose.
        Ok(run.local.mutation.apply(ExecutionPath::LongScript, reply))
    }

    /// Executes a command over all keys. `script_writes` has the writes of the script that has called it. The run's
    /// snapshot is read without the keys that have unstored writes (`hidden`), and then combined with those writes.
    fn run_keyspace_command(
        &self,
        kind: Keyspace,
        request: &Request<'_>,
        script_writes: &Effects<'_>,
    ) -> Result<Reply, Stop> {
        let UnitRun { local, basis, .. } = self.stored.run;
        let command = KeyspaceCommand::parse(local, kind, request, basis.now_ms)?;
        self.stored.use_all()?;

        let read = |hidden| {
            let result =
                command.read(local, &basis.snapshot, &hidden, None).map_err(|error| error.error_reply())?;
            self.stored.rely_on_expiry(result.expired);
            Ok(result.answer)
        };
        command.run_with_changes(
            &StoredKeys { local, view: &self.stored, read: &read },
            &[self.earlier, script_writes],
        )
    }
}

impl Pacing for Command<'_> {
    /// Evaluates a command as a short one first. If it is too long for that, it runs again and stores large results in
    /// pieces, or keeps them in memory if the run cannot store pieces.
    fn evaluate<'r>(&self, call: &Call<'_, 'r>, effects: &mut Effects<'r>) -> Result<Reply, Stop> {
        let UnitView { run, namespace, .. } = self.stored;
        run.footprint.borrow_mut().reveals_versions |= call.reveals_new_version(self.earlier);

        // Only a command that needs much work stages its result.
        let mut outcome =
            call.evaluate(Pace::Short(run.local.limits.short_elements_max), run.basis.now_ms, effects);
        if matches!(outcome, Err(Stop::TooLong)) {
            reach!("path/long-command");
            // Each piece takes a version, possibly the one that a script was promised (see `version_misses`). A flush is
            // stored later than the pieces, and would delete them.
            let can_stage = run.plan.version_misses == 0 && !call.follows_flush(&[self.earlier]);
            let staging = CommandStaging { run, namespace, spec: call.spec, admission: call.admission };
            let pace = if can_stage { Pace::Long(&staging) } else { Pace::Unlimited };

            let reply = call.evaluate(pace, run.basis.now_ms, effects);
            // `mutation` changes the reply only in a test that plants a bug on purpose.
            outcome =
                reply.map(|reply| run.local.mutation.apply(ExecutionPath::LongCommand, reply).compacted());
        }

        run.memory.release_right_after_command();
        outcome
    }

    fn store_piece(
        &self,
        spec: &'static CommandSpec,
        owner: &[u8],
        piece: &ElementChanges<'_>,
    ) -> Result<(), Stop> {
        let UnitView { run, namespace, .. } = self.stored;
        CommandStaging { run, namespace, spec, admission: Admission::ScriptAdmitted }.write(owner, piece)
    }
}

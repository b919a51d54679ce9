//! Evaluates one command or script of a batch, on top of the writes that precede it.

use super::keyspace::run_keyspace_command;
use super::task::Deferral;
use super::task::Task;
use super::view::GroupsView;
use crate::base::paths::ExecutionPath;
use crate::base::request::Request;
use crate::evaluate::call::{Call, Pacing};
use crate::evaluate::script::{self, ScriptEnv};
use kvorum_model::{
    Args, Cause, CommandSpec, DataFn, Effects, ElementChanges, ErrorReply, Pace, Reply, ScriptCall,
    StagedView, Staging, Stop, View,
};

/// How often a script may exceed a limit in a dry run.
const ABORTED_DRY_RUNS_MAX: usize = 3;

/// The state on which a command is evaluated.
pub(super) struct CommandState<'c> {
    pub(super) stored: GroupsView<'c>,
    /// The writes of the batch's earlier transactions to the namespace, and those of the command's own.
    pub(super) layers: [&'c Effects<'static>; 2],
    /// Whether the command may take long, because no other task waits for it.
    pub(super) may_take_long: bool,
    pub(super) seed: u64,
    pub(super) task: &'c Task,
}

impl CommandState<'_> {
    /// Evaluates a data command into `effects`. It sees the stored data under two layers of unstored writes: those of
    /// the batch's earlier transactions, and those of its own transaction.
    pub(super) fn evaluate<'r>(
        &self,
        run: DataFn,
        request: &Request<'r>,
        effects: &mut Effects<'r>,
    ) -> Result<Reply, Stop> {
        let groups = self.stored.groups;
        for key in request.spec.keys_of(request.args) {
            self.stored.use_key(key)?;
        }

        let seed = self.seed;
        let scripts = |view: &dyn View, call: &ScriptCall<'_>, effects: &mut Effects<'_>| {
            self.run_script(view, call, effects)
        };
        let earlier =
            StagedView { below: &self.stored, effects: self.layers[0], seed, scripts: Some(&scripts) };
        let view = StagedView { below: &earlier, effects: self.layers[1], ..earlier };

        let reply = groups.local.evaluate(run, request, &view, groups.now_ms, Some(self), effects)?;
        // This changes the reply only in a test that plants a bug on purpose.
        Ok(groups.local.mutation.apply(ExecutionPath::AcrossGroups, reply))
    }

    /// Runs a script within a batch across groups. It first gets a small budget. If it exceeds that, it runs again to its
    /// end, or is deferred if other tasks wait for it. An abort during a dry run (a run that has used keys without a
    /// lock) is recorded, so that the script is not repeated forever.
    fn run_script(
        &self,
        view: &dyn View,
        call: &ScriptCall<'_>,
        effects: &mut Effects<'_>,
    ) -> Result<Reply, Stop> {
        let groups = self.stored.groups;
        let namespace = self.stored.namespace;
        let all_keys = |kind, spec, args: Args<'_>, script_writes: &Effects<'_>| {
            run_keyspace_command(
                groups,
                kind,
                &Request { namespace, spec, args },
                &[self.layers[0], self.layers[1], script_writes],
            )
        };
        let is_on_leader = true;
        let sample = groups.local.traffic.sample_script(namespace, is_on_leader, call.keys);
        let env = ScriptEnv {
            view,
            check_access: &|key| self.stored.use_key(key).inspect(|()| sample.add(key)),
            check_access_to_all: &|| groups.use_all(namespace),
            local: groups.local,
            namespace,
            all_keys: Some(&all_keys),
            pacing: self,
            remote_reads: Some(&groups.script_reads),
            now_ms: groups.now_ms,
            holder: None,
        };

        if let Some(error) = self.final_abort() {
            return Err(error.into());
        }

        groups.script_reads.reset();
        let was_dry_run = groups.is_dry_run();
        let code = env.local.scripts.find(call.name)?;
        match script::run_briefly(&env, &code, call, effects) {
            Err(Stop::TooLong) => self.check_may_take_long()?,
            Ok(reply) if !groups.is_dry_run() => {
                sample.finish();
                return Ok(reply);
            }
            outcome => return outcome,
        }

        let outcome = script::run_to_end(&env, &code, call, &self.stored.memory, effects);
        if let Err(Stop::Error(error)) = &outcome
            && groups.is_dry_run()
        {
            self.task.aborts.lock().push((self.seed, error.clone()));
            if !was_dry_run
                && (self.final_abort().is_some() || groups.discovery.borrow().overflows(self.task))
            {
                // This script alone has made the run a dry run, and it will not run again with its keys locked. It has
                // no effects, so those keys are forgotten, and its error becomes its reply.
                groups.discovery.take();
            }
        }
        outcome
    }

    /// Returns the error of a script that must not run again. A kill is final at once. A limit is not, because the
    /// inconsistent values of a dry run can send a correct script into an endless loop. A dry run is one that has used
    /// keys without a lock. The script is identified by its seed.
    fn final_abort(&self) -> Option<ErrorReply> {
        let aborts = self.task.aborts.lock();
        let of_script = aborts.iter().filter(|(seed, _)| *seed == self.seed);
        // Numbering the aborts from 1 makes the number of the last one their count.
        let (count, (_, last)) = (1..).zip(of_script).last()?;
        let is_final = count >= ABORTED_DRY_RUNS_MAX || last.cause() == Cause::ScriptKilled;
        is_final.then(|| last.clone())
    }

    /// Refuses to show a script the version of a write of its batch, which is not assigned until the batch commits.
    fn check_version_is_known(&self, call: &Call<'_, '_>) -> Result<(), Stop> {
        let key = call.args.at(1);
        // An earlier transaction of the batch has written the key, so its version is known in the next batch.
        if self.layers[0].contains(key) {
            return Err(self.stored.groups.defer(Deferral::Full));
        }

        if call.reveals_new_version(self.layers[1]) {
            let text =
                "ERR a script that uses several replica groups cannot read the version of its own write";
            return Err(ErrorReply::unsupported(text).into());
        }
        Ok(())
    }

    fn check_may_take_long(&self) -> Result<(), Stop> {
        if self.may_take_long { Ok(()) } else { Err(self.stored.groups.defer(Deferral::Long)) }
    }
}

impl Pacing for CommandState<'_> {
    /// Evaluates a command as a short one. If it is too long for that, it runs again as a long command, or is deferred if
    /// other tasks of the batch wait for it.
    fn evaluate<'r>(&self, call: &Call<'_, 'r>, effects: &mut Effects<'r>) -> Result<Reply, Stop> {
        let groups = self.stored.groups;
        if call.view.settings().is_script && (call.spec.uses_version)(call.args) {
            self.check_version_is_known(call)?;
        }

        let mut outcome =
            call.evaluate(Pace::Short(groups.local.limits.short_elements_max), groups.now_ms, effects);
        if matches!(outcome, Err(Stop::TooLong)) {
            self.check_may_take_long()?;
            // A long command stores large results in advance (stages them), which a flush that is stored later would
            // delete.
            let pace =
                if call.follows_flush(&self.layers) { Pace::Unlimited } else { Pace::Long(&self.stored) };
            outcome = call.evaluate(pace, groups.now_ms, effects).map(Reply::compacted);
        }

        self.stored.memory.release_right_after_command();
        outcome
    }

    fn store_piece(
        &self,
        _: &'static CommandSpec,
        owner: &[u8],
        piece: &ElementChanges<'_>,
    ) -> Result<(), Stop> {
        self.stored.write(owner, piece)
    }
}

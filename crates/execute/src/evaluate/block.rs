//! Evaluates a block: a small transaction that travels as one command.

use super::atomic_unit::AtomicUnit;
use super::call::Call;
use super::command::CommandEnv;
use super::errors::not_a_data_command;
use super::seeds::seed_of;
use super::transaction_steps::{CommandSteps, run_commands};
use crate::base::limits::effects_bytes;
use crate::base::paths::ExecutionPath;
use crate::base::request::{Request, TransactionMode};
use kvorum_model::{
    Args, Effects, ErrorReply, Reply, Run, ScriptCall, StagedView, Stop, View, commands_of_block, ends_block,
};

impl CommandEnv<'_> {
    /// Evaluates a block: a small `MULTI` transaction, or a run of pops, that is packed into the arguments of one
    /// internal command. Its commands run in order, and each sees the writes of those before it. Their writes replace
    /// the content of `effects`, which the caller stores, or discards if this fails. Returns an array with a reply for
    /// each command that has run: a block of pops ends early once its replies are large.
    #[inline(never)]
    pub(super) fn evaluate_block<'r>(
        &self,
        block: &Call<'_, 'r>,
        effects: &mut Effects<'r>,
    ) -> Result<Reply, Stop> {
        let commands = commands_of_block(block.args)?.into_iter();
        let requests: Vec<_> =
            commands.map(|(spec, _, args)| Request { namespace: self.namespace, spec, args }).collect();
        effects.clear();

        let mut unit = AtomicUnit::transaction(self.local, TransactionMode::Multi, &requests);
        let mut steps = Steps { env: self, block, effects };
        // This fails if the evaluation must stop, for example for a disk read.
        let replies_or_abort = run_commands(&mut steps, &requests, TransactionMode::Multi, &mut unit)?;
        // The error of a command is usually just its reply. Some abort the whole block, such as the server's refusal of
        // a write.
        let replies = replies_or_abort?;

        unit.keep_space_charges();
        Ok(Reply::Array(replies))
    }
}

struct Steps<'s, 'r> {
    env: &'s CommandEnv<'s>,
    block: &'s Call<'s, 'r>,
    /// The writes of the commands so far.
    effects: &'s mut Effects<'r>,
}

impl<'r> CommandSteps<'r> for Steps<'_, 'r> {
    type Stop = Stop;

    /// Evaluates one command of a block on top of the writes of those before it, and adds its own. An error of the
    /// command becomes its reply. A block is a small transaction that is packed into one command.
    fn execute(
        &mut self,
        index: usize,
        request: &Request<'r>,
        other_args: Option<Args<'_>>,
        unit: &mut AtomicUnit<'_>,
    ) -> Result<Reply, Stop> {
        assert!(other_args.is_none(), "a block runs its commands as they were sent");
        let Request { namespace, spec, args } = *request;
        let Run::Data(run) = spec.run else { return Err(not_a_data_command(request)) };

        let no_scripts =
            |_: &dyn View, _: &ScriptCall<'_>, _: &mut Effects<'_>| Err(ErrorReply::syntax().into());
        let seed = seed_of(self.block.view.seed(), index);
        let view =
            StagedView { below: self.block.view, effects: self.effects, seed, scripts: Some(&no_scripts) };
        let call = Call {
            run,
            spec,
            args,
            view: &view,
            script_effects: Some(self.effects),
            admission: unit.admission(),
        };

        let mut command_effects = Effects::new();
        let outcome =
            self.env.local.work_timer.measure(request, || self.env.evaluate(&call, &mut command_effects));
        let reply = match outcome {
            Ok(reply) => {
                unit.add_effects(namespace, spec, &command_effects);
                self.effects.extend(command_effects);
                reply
            }
            Err(Stop::Error(error)) => Reply::Error(error),
            Err(stop) => return Err(stop),
        };
        // This changes the reply only in a test that plants a bug on purpose.
        Ok(self.env.local.mutation.apply(ExecutionPath::Block, reply))
    }

    fn written_bytes(&mut self) -> u64 {
        effects_bytes(self.effects)
    }

    /// Only a block of pops ends early, once its replies are large. A `MULTI` block always runs as a whole.
    fn ends_early(&self, reply_bytes: u64) -> bool {
        ends_block(self.block.spec, reply_bytes)
    }
}

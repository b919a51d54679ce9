//! Script execution. A script is executed like a single command: its commands read through its view and see
//! each other's changes, which together form the script's effects.

pub(super) mod code;
mod cpu_time;
pub(super) mod guard;
mod key_count;
mod large_writes;
pub(super) mod long_scripts;
pub(super) mod remote_reads;
pub(super) mod script_keys;
pub(super) mod time_limit;

pub use crate::functions::SentTo;
pub use code::find_script;
pub use guard::ScriptGuard;
pub use long_scripts::RunningCode;

use super::atomic_unit::AtomicUnit;
use super::call::{Call as CommandCall, Pacing};
use super::command::CommandEnv;
use super::keyspace::visible_keys::scan_with_rules;
use super::long::memory::CommandMemory;
use super::seeds::seed_of;
use crate::base::limits::{Limits, effect_bytes};
use crate::local_store::LocalStore;
use code::{Code, INTERPRETER};
use cpu_time::CpuTimer;
use key_count::KeyCount;
use kvorum_catalog::NamespaceId;
use kvorum_model::{
    Args, Cause, CommandSpec, DataFn, Effects, ErrorReply, Publication, Reply, Run, ScriptCall,
    SessionCommand, StagedView, Stop, View,
};
use kvorum_script::{Call, Ended, Host, Interpreter, Limits as LuaLimits, LogLevel, ScriptFlags};
use large_writes::LargeWrites;
use remote_reads::RemoteReads;
use script_keys::ReadAll;
use std::sync::Arc;
use std::time::Duration;
use time_limit::{Holder, TimeLimit};

/// The CPU budget of a script that runs while holding the latches of its shards. It stops a script whose
/// instructions are too slow for the instruction budget to do so in time.
const LATCHED_CPU_TIME_MAX: Duration = Duration::from_millis(10);

/// The size of its writes from which a long script needs the right to use much memory.
const USUAL_WRITTEN_BYTES: u64 = 4 << 20;

/// The environment that a script runs in.
pub(crate) struct ScriptEnv<'s> {
    /// The data that the script's commands read, without the script's own changes.
    pub(super) view: &'s dyn View,
    /// Checks that the script may access a key, which requires that the key's shard is among those reserved
    /// for the script.
    pub(super) check_access: &'s dyn Fn(&[u8]) -> Result<(), Stop>,
    /// Checks that the script may access all keys, which requires that all shards of the namespace are
    /// reserved for the script.
    pub(super) check_access_to_all: &'s dyn Fn() -> Result<(), Stop>,
    pub(super) local: &'s LocalStore,
    /// The namespace of the script's keys.
    pub(super) namespace: NamespaceId,
    /// Runs keyspace commands. Set only when running without latches.
    pub(super) all_keys: Option<ReadAll<'s>>,
    pub(super) pacing: &'s dyn Pacing,
    /// Set if the script runs on the slow path of one node.
    pub(super) holder: Option<&'s dyn Holder>,
    /// Set if the script runs across groups.
    pub(super) remote_reads: Option<&'s RemoteReads>,
    /// The time of the script, in Unix milliseconds.
    pub(super) now_ms: u64,
}

/// What only a long script has.
struct LongRun<'l> {
    limit: TimeLimit<'l>,
    memory: &'l CommandMemory<'l>,
    reserved_bytes: usize,
}

impl LongRun<'_> {
    fn acquire_memory_right(&self, timer: &CpuTimer) -> Result<(), Ended> {
        self.memory.acquire_right(|| self.limit.check(timer, 0))
    }
}

/// Runs a script within the budget for scripts that others are waiting for. Fails with [`Stop::TooLong`] if it must run
/// again as a long script.
pub(super) fn run_briefly(
    env: &ScriptEnv<'_>,
    code: &Code,
    call: &ScriptCall<'_>,
    effects: &mut Effects<'_>,
) -> Result<Reply, Stop> {
    let running = Running::new(env, effects, None);
    let outcome = INTERPRETER.with_borrow_mut(|interpreter| running.execute(interpreter, code, call));
    outcome.map_err(stop_for).inspect_err(|_| effects.clear())
}

/// Runs a script with the limits for long scripts, on a thread that may block. It gets an interpreter of its own, with
/// more memory, and is listed meanwhile, so that other clients can kill it.
pub(super) fn run_to_end(
    env: &ScriptEnv<'_>,
    code: &Code,
    call: &ScriptCall<'_>,
    memory: &CommandMemory<'_>,
    effects: &mut Effects<'_>,
) -> Result<Reply, Stop> {
    let limit = TimeLimit::new(env, memory, env.local.long_scripts.begin(RunningCode::of(code, call)));
    let long = LongRun { limit, memory, reserved_bytes: 0 };

    let mut interpreter = Interpreter::new(lua_limits(&env.local.limits));
    let running = Running::new(env, effects, Some(long));
    memory.as_script(move || running.execute(&mut interpreter, code, call)).map_err(stop_for)
}

fn stop_for(ended: Ended) -> Stop {
    match ended {
        Ended::WouldRead => Stop::WouldRead,
        Ended::OverBudget => Stop::TooLong,
        Ended::Interrupted(error) => Stop::Error(error),
    }
}

fn end_for(stop: Stop) -> Ended {
    match stop {
        Stop::WouldRead => Ended::WouldRead,
        Stop::TooLong => Ended::OverBudget,
        Stop::Error(error) => Ended::Interrupted(error),
    }
}

/// Returns the limits for the interpreter of a long-running script. It may use as much memory as a reply, because
/// it is dropped with the script.
fn lua_limits(limits: &Limits) -> LuaLimits {
    let usual = LuaLimits::default();
    let script_bytes_max = usize::try_from(limits.script_bytes_max).unwrap_or(usize::MAX);
    LuaLimits { memory_bytes_max: usual.memory_bytes_max.max(script_bytes_max), ..usual }
}

/// A running script.
pub(super) struct Running<'s, 'e, 'r> {
    pub(super) env: &'s ScriptEnv<'s>,
    long: Option<LongRun<'s>>,
    /// The writes of the script's commands so far.
    pub(super) effects: &'e mut Effects<'r>,
    seed: u64,
    calls: usize,
    /// The size of the effects in bytes, without the changes of elements.
    pub(super) bytes: u64,
    large_writes: LargeWrites,
    key_count: Option<KeyCount>,
    /// The messages that the script has published. They go out with the reply.
    messages: Vec<Publication>,
    unit: AtomicUnit<'s>,
    timer: CpuTimer,
    /// The rules of the script's caller, or `None` if unrestricted.
    rules: Option<&'s [u8]>,
    /// The permissions that `rules` give.
    guard: Option<Arc<dyn ScriptGuard>>,
}

impl<'s, 'e, 'r> Running<'s, 'e, 'r> {
    fn new(
        env: &'s ScriptEnv<'s>,
        effects: &'e mut Effects<'r>,
        long: Option<LongRun<'s>>,
    ) -> Running<'s, 'e, 'r> {
        Running {
            env,
            long,
            effects,
            seed: env.view.seed(),
            large_writes: LargeWrites::default(),
            key_count: None,
            calls: 0,
            bytes: 0,
            messages: Vec::new(),
            unit: AtomicUnit::script(env.local),
            timer: CpuTimer::start(),
            rules: None,
            guard: None,
        }
    }

    /// Runs the script to completion under its caller's ACL rules, and attaches the messages that it has published to its
    /// reply. Only a script that is not a long one has a budget of instructions. Fails if the script is interrupted, or
    /// if a command that the server has refused aborts it. The caller must then discard its effects.
    pub(super) fn execute(
        mut self,
        interpreter: &mut Interpreter,
        code: &Code,
        call: &ScriptCall<'s>,
    ) -> Result<Reply, Ended> {
        self.rules = call.rules;
        let guards = &self.env.local.scripts.guards;
        self.guard = guards.of(call.rules, self.env.namespace).map_err(Ended::Interrupted)?;

        let call = Call {
            keys: call.keys,
            args: call.args,
            read_only: call.read_only,
            seed: self.seed,
            instructions_max: match self.long {
                Some(_) => u64::MAX,
                None => self.env.local.limits.thresholds.latched_instructions,
            },
        };
        let reply = code.run(interpreter, &call, &mut self)?;

        self.unit.finish_script(&reply).map_err(Ended::Interrupted)?;
        Ok(reply.publishing(self.messages))
    }
}

impl Running<'_, '_, '_> {
    /// Executes any command of the script, if the caller's ACL rules allow it. Keys that the caller may not see are
    /// removed from the reply to a command over all keys.
    fn command(&mut self, command: &'static CommandSpec, words: Args<'_>) -> Result<Reply, Stop> {
        if let Some(guard) = &self.guard {
            guard.check(command, words)?;
        }

        match command.run {
            Run::Data(run) => self.data_command(run, command, words),
            Run::Answer(answer) => Ok(answer(words)?),
            Run::Keyspace(kind) => {
                let scan = self.rules.and_then(|rules| scan_with_rules(rules, command, words));
                let reply = self.keyspace(kind, command, scan.as_deref().map_or(words, Args::new))?;
                Ok(match &self.guard {
                    Some(guard) => guard.filter(command, reply),
                    None => reply,
                })
            }
            Run::Session(kind) => self.session_command(kind, words)?.ok_or_else(|| not_allowed(command)),
            Run::Container => Err(not_allowed(command)),
        }
    }

    /// Evaluates a data command of the script on top of the script's earlier writes, and adds its effects to them. Stops
    /// if one of its keys is out of the script's reach.
    fn data_command(
        &mut self,
        run: DataFn,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<Reply, Stop> {
        for key in spec.keys_of(args) {
            (self.env.check_access)(key)?;
        }

        let ScriptEnv { local, namespace, pacing, now_ms, .. } = *self.env;
        let env = CommandEnv { local, namespace, now_ms, pacing: Some(pacing) };
        let seed = seed_of(self.seed, self.calls);
        let view = StagedView { below: self.env.view, effects: self.effects, seed, scripts: None };
        let admission = self.unit.admission();
        let call =
            CommandCall { run, spec, args, view: &view, script_effects: Some(self.effects), admission };

        let mut effects = Effects::new();
        let reply = env.evaluate(&call, &mut effects)?;

        self.unit.add_effects(namespace, spec, &effects);
        if !effects.is_empty() {
            self.add_effects(effects);
        }
        Ok(reply)
    }

    /// Adds the effects of a command to those of the script, and updates their size. `key_count` learns of the written
    /// keys, so that a repeated `DBSIZE` only has to look at those.
    fn add_effects(&mut self, effects: Effects<'_>) {
        for effect in effects.as_slice() {
            let replaced_bytes = self.effects.get(effect.key()).map_or(0, effect_bytes);
            self.bytes = (self.bytes + effect_bytes(effect)).saturating_sub(replaced_bytes);
            if let Some(key_count) = &mut self.key_count {
                key_count.note_write(effect.key(), self.effects);
            }
        }
        // Copy the effects: they borrow the command's words, which do not outlive the call.
        self.effects.extend_owned(effects);
    }

    /// Reports a finished command to the atomic unit, and keeps the messages of its reply for the end of the script. Fails
    /// if the script must be aborted, because of the command's error or the total size of its messages or writes.
    fn finish_command(&mut self, command: &CommandSpec, reply: &mut Reply) -> Result<(), ErrorReply> {
        if reply.is_publishing() {
            let earlier = self.messages.len();
            reply.take_messages(&mut self.messages);
            for message in self.messages.iter().skip(earlier) {
                self.unit.add_message(message)?;
            }
        }

        self.unit.add_reply(command, reply)?;
        self.unit.check_written(self.batch_bytes())
    }
}

impl Running<'_, '_, '_> {
    /// Executes a command about the connection or the server. Returns `None` if scripts may not call it.
    fn session_command(&self, command: SessionCommand, words: Args<'_>) -> Result<Option<Reply>, Stop> {
        // `INFO` takes latches and reads the disk, so a script under the latches (without `all_keys`) takes the slow path.
        if matches!(command, SessionCommand::Info) && self.env.all_keys.is_none() {
            return Err(Stop::TooLong);
        }
        match command {
            SessionCommand::Time => Ok(Some(time(self.env.now_ms))),
            SessionCommand::Publish | SessionCommand::SPublish => self.publish(command, words).map(Some),
            SessionCommand::Select => self.select(words.at(1)).map(Some),
            // The count would include the entries that the caller may not see.
            SessionCommand::SlowlogLen if self.guard.is_some() => Ok(None),
            _ => {
                let execute = self.env.local.scripts.server_commands.get();
                Ok(execute.and_then(|execute| execute(self.env.namespace, command, words)))
            }
        }
    }

    /// `SELECT`: accepts only the script's own namespace, because its writes form one entry of one log.
    fn select(&self, name: &[u8]) -> Result<Reply, Stop> {
        let namespace = self.env.local.namespaces.get(self.env.namespace.id());
        if namespace.is_some_and(|namespace| namespace.name().as_bytes() == name) {
            return Ok(Reply::Ok);
        }
        Err(ErrorReply::unsupported(
            "ERR a script cannot change its namespace: send SELECT before the script",
        )
        .into())
    }

    /// `PUBLISH`: the message waits for the end of the script, and for its writes.
    fn publish(&self, command: SessionCommand, words: Args<'_>) -> Result<Reply, Stop> {
        let publication = Publication::of(command, words)?;
        let receivers = self.env.local.pubsub.receivers(&publication);
        Ok(Reply::Integer(receivers).publishing(vec![publication]))
    }
}

impl Host for Running<'_, '_, '_> {
    fn begin(&mut self, flags: ScriptFlags) {
        if flags.allow_oom {
            self.unit.admit_script();
        }
    }

    /// Executes a command that the script calls. An ordinary error becomes its reply, whereas `Err` ends the script. A
    /// long script first waits for the right to use much memory if the command has stopped for that, and then repeats the
    /// command.
    fn call(&mut self, command: &'static CommandSpec, words: Args<'_>) -> Result<Reply, Ended> {
        self.calls += 1;
        let mut outcome = self.command(command, words);
        if let Some(long) = &self.long
            && long.memory.take_lack_of_right()
        {
            long.acquire_memory_right(&self.timer)?;
            outcome = self.command(command, words);
        }

        let mut reply = match outcome {
            Ok(reply) => reply,
            Err(Stop::Error(error)) => Reply::Error(error),
            Err(stop) => return Err(end_for(stop)),
        };

        // Large writes need the same right, which one script has at a time.
        if let Some(long) = &self.long
            && self.batch_bytes() > USUAL_WRITTEN_BYTES.min(self.env.local.limits.batch_bytes_max)
        {
            long.acquire_memory_right(&self.timer)?;
        }

        // A command that replaces a staged collection can take seconds and wastes disk space, and the interpreter checks
        // the limits only every so many instructions.
        if self.long.as_ref().is_some_and(|long| long.memory.replaced_bytes() > 0)
            && let Some(ended) = self.interrupted()
        {
            return Err(ended);
        }

        self.stage_large_writes().map_err(end_for)?;
        self.finish_command(command, &mut reply).map_err(Ended::Interrupted)?;
        Ok(reply)
    }

    /// Returns why the script must end now, if it must: it has used up its CPU budget under the latches, or as a long
    /// script was killed, abandoned or is over a limit.
    fn interrupted(&self) -> Option<Ended> {
        match &self.long {
            Some(long) => {
                let data_bytes =
                    self.batch_bytes() + self.large_writes.staged_bytes + long.reserved_bytes as u64;
                long.limit.check(&self.timer, data_bytes).err()
            }
            None => self.timer.exceeds(LATCHED_CPU_TIME_MAX).then_some(Ended::OverBudget),
        }
    }

    fn has_more_memory(&self) -> bool {
        self.long.is_none()
    }

    /// Waits for the right to use much memory, and takes `bytes` of Lua memory in total away from the caches.
    fn reserve_memory(&mut self, bytes: usize) -> Result<(), Ended> {
        let Some(long) = &mut self.long else { return Ok(()) };
        long.acquire_memory_right(&self.timer)?;

        long.memory.grow(bytes.saturating_sub(long.reserved_bytes) as u64);
        long.reserved_bytes = long.reserved_bytes.max(bytes);
        Ok(())
    }

    fn note_caught_memory_error(&mut self) {
        self.unit.add_refusal(aborted("it has run out of Lua memory").because_of(Cause::TooLarge));
    }

    fn cpu_time(&self) -> Duration {
        self.timer.used()
    }

    fn allows(&self, command: &'static CommandSpec, words: Args<'_>) -> bool {
        self.guard.as_ref().is_none_or(|guard| guard.allows(command, words))
    }

    fn log(&mut self, level: LogLevel, line: &str) {
        // Other clients are waiting for the script, so log at a level that is usually disabled.
        tracing::debug!(?level, line, "redis.log");
    }
}

fn aborted(reason: &str) -> ErrorReply {
    ErrorReply::new(format!("ERR script aborted without changes: {reason}")).because_of(Cause::ScriptAborted)
}

fn not_allowed(command: &CommandSpec) -> Stop {
    let name = command.name.to_ascii_uppercase().replace('|', " ");
    ErrorReply::unsupported(format!("ERR {name} is not allowed in scripts")).into()
}

/// Returns the reply to `TIME`: the time against which expiry is checked.
fn time(now_ms: u64) -> Reply {
    let seconds = (now_ms / 1000).to_string();
    let micros = (now_ms % 1000 * 1000).to_string();
    Reply::Array(vec![Reply::Bulk(seconds.into()), Reply::Bulk(micros.into())])
}

/// Returns the error for a script that accesses a key outside the replica group of the keys that it declared.
pub(super) fn elsewhere(key: &[u8]) -> Stop {
    let key = key.get(..KEY_SHOWN_BYTES).unwrap_or(key).escape_ascii();
    Stop::Error(ErrorReply::unsupported(format!(
        "ERR Script attempted to access a non local key in a cluster node: '{key}' is not in the replica group of its KEYS"
    )))
}

/// The maximum length of a key quoted in an error, in bytes.
const KEY_SHOWN_BYTES: usize = 128;

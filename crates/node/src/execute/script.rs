//! Script execution. A script is executed like a single command: its commands read through its view and see
//! each other's changes, which together form the script's effects. A script that needs the disk is restarted
//! once the data has been read.

use super::code::{Code, INTERPRETER, KnownCode};
use super::guard::ScriptGuard;
use super::script_keys::ReadAll;
use super::seeds::seed_of;
use super::site::AllSeen;
use super::speculation::{LongScript, Speculated};
use crate::limits::{Limits, check_size, effect_bytes, effects_bytes, element_bytes};
use crate::namespaces::Table;
use crate::pubsub::PubSub;
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::boot_time::now;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::{
    Anchor, Args, CommandSpec, Effect, Effects, ElementKey, ElementRange, ErrorReply, Label, Meta,
    PackedLimits, Publication, Record, Reply, Run, ScriptCall, SessionCommand, Stop, Value, View, Visit,
    evaluate, merge_changes,
};
use kvorum_script::{Call, Ended, Host, Interpreter, LogLevel};
use kvorum_sync::{Moment, OpId};
use std::cell::Cell;
use std::sync::Arc;

/// The instruction budget of a script under latches, worth a few milliseconds. A longer script is executed
/// speculatively.
const LATCHED_INSTRUCTIONS_MAX: u64 = 100_000;

/// The time budget of a script under latches, for slow instructions.
const LATCHED_MICROS_MAX: u64 = 10_000;

/// The environment that a script runs in.
pub(super) struct Surroundings<'s> {
    /// The view that its commands read, below the script's own changes.
    pub(super) view: &'s dyn View,
    /// Checks that the shard of a key is held for the script.
    pub(super) reaches: &'s dyn Fn(&[u8]) -> Result<(), Stop>,
    /// Checks that all shards are held for the script.
    pub(super) reaches_all: &'s dyn Fn() -> Result<(), Stop>,
    pub(super) code: &'s KnownCode,
    /// Supplies the number of subscribers for messages that the script publishes.
    pub(super) pubsub: &'s PubSub,
    /// The namespace of the script's keys.
    pub(super) namespace: NamespaceId,
    pub(super) limits: Limits,
    pub(super) namespaces: &'s Table,
    /// Runs keyspace commands. Set only when running without latches.
    pub(super) all_keys: Option<ReadAll<'s>>,
    /// The hooks for speculative execution. Set only when running under latches.
    pub(super) latched: Option<Latched<'s>>,
}

/// The hooks for starting a speculative execution and validating its result.
pub(super) struct Latched<'s> {
    pub(super) namespace: NamespaceId,
    /// Set if the script is confined to this shard.
    pub(super) shard: Option<ShardId>,
    /// The outcome of an earlier speculative execution.
    pub(super) speculated: Option<&'s Speculated>,
    /// The op id of the next item, if the shard is replicated.
    pub(super) next: Option<OpId>,
    /// Checks whether the keyspace is unchanged since the script read it, and if so records the reply's
    /// dependency.
    pub(super) holds: &'s dyn Fn(&AllSeen) -> Result<bool, Stop>,
    /// Requests the speculative execution of a script.
    pub(super) postpone: &'s dyn Fn(LongScript) -> Stop,
}

/// The resource limits of a script.
pub(super) struct Bounds<'b> {
    pub(super) instructions_max: u64,
    pub(super) micros_max: u64,
    /// Whether a client has sent `SCRIPT KILL`.
    pub(super) is_killed: &'b dyn Fn() -> bool,
    /// Set once the script needs to read all keys.
    pub(super) wants_all_keys: Cell<bool>,
}

/// Runs a script under latches; its changes are added to `effects`.
pub(super) fn run(
    surroundings: &Surroundings<'_>,
    call: &ScriptCall<'_>,
    now_ms: u64,
    effects: &mut Effects<'_>,
) -> Result<Reply, Stop> {
    let seed = surroundings.view.seed();
    let speculated = surroundings.latched.as_ref().and_then(|latched| latched.speculated);
    if let Some(speculated) = speculated.filter(|speculated| speculated.is_of(seed))
        && let Some(reply) = speculated.validate(surroundings, effects)?
    {
        return Ok(reply);
    }
    let code = surroundings.code.find(call.name)?;
    let bounds = Bounds {
        instructions_max: LATCHED_INSTRUCTIONS_MAX,
        micros_max: LATCHED_MICROS_MAX,
        is_killed: &|| false,
        wants_all_keys: Cell::new(false),
    };
    let running = Running::new(surroundings, effects, (now_ms, seed), &bounds);
    match INTERPRETER.with_borrow_mut(|interpreter| running.execute(interpreter, &code, call)) {
        Ok(reply) => Ok(reply),
        Err(Ended::WouldRead) if !bounds.wants_all_keys.get() => Err(Stop::WouldRead),
        Err(Ended::Interrupted(error)) => Err(error.into()),
        Err(Ended::OverBudget | Ended::WouldRead) => Err(match &surroundings.latched {
            Some(latched) => (latched.postpone)(LongScript::new(
                latched,
                code,
                call,
                (now_ms, seed),
                bounds.wants_all_keys.get(),
            )),
            None => ErrorReply::new("ERR the script takes too long").into(),
        }),
    }
}

/// A running script.
pub(super) struct Running<'s, 'e, 'r> {
    pub(super) surroundings: &'s Surroundings<'s>,
    pub(super) bounds: &'s Bounds<'s>,
    /// The effects of its commands so far.
    pub(super) effects: &'e mut Effects<'r>,
    now_ms: u64,
    seed: u64,
    calls: usize,
    /// The size of the effects, in bytes.
    pub(super) bytes: u64,
    /// The messages that the script has published. They go out with the reply.
    messages: Vec<Publication>,
    message_bytes: u64,
    begun: Moment,
    /// The permissions of its commands, or `None` if unrestricted.
    guard: Option<Arc<dyn ScriptGuard>>,
}

impl<'s, 'e, 'r> Running<'s, 'e, 'r> {
    /// Prepares a run at the time `now_ms` with the random seed `seed`.
    pub(super) fn new(
        surroundings: &'s Surroundings<'s>,
        effects: &'e mut Effects<'r>,
        (now_ms, seed): (u64, u64),
        bounds: &'s Bounds<'s>,
    ) -> Running<'s, 'e, 'r> {
        Running {
            surroundings,
            bounds,
            effects,
            now_ms,
            seed,
            calls: 0,
            bytes: 0,
            messages: Vec::new(),
            message_bytes: 0,
            begun: now(),
            guard: None,
        }
    }

    /// Runs the script to completion.
    pub(super) fn execute(
        mut self,
        interpreter: &mut Interpreter,
        code: &Code,
        call: &ScriptCall<'_>,
    ) -> Result<Reply, Ended> {
        let guards = &self.surroundings.code.guards;
        self.guard = guards.of(call.rules, self.surroundings.namespace).map_err(Ended::Interrupted)?;
        let call = Call {
            keys: call.keys,
            args: call.args,
            read_only: call.read_only,
            seed: self.seed,
            instructions_max: self.bounds.instructions_max,
        };
        let reply = code.run(interpreter, &call, &mut self)?;
        Ok(reply.publishing(self.messages))
    }
}

impl Running<'_, '_, '_> {
    /// Adds the effects of a command to those of the script, unless the total exceeds the batch limit.
    fn take(&mut self, effects: Effects<'_>) -> Result<(), Stop> {
        let limits = self.surroundings.limits;
        check_size(&limits, &effects)?;
        let bytes = |effects: &Effects<'_>, key: &[u8]| effects.get(key).map_or(0, effect_bytes);
        let mut sum = self.bytes + element_bytes(effects.elements());
        for effect in effects.as_slice() {
            sum = (sum + effect_bytes(effect)).saturating_sub(bytes(self.effects, effect.key()));
        }
        if sum > limits.batch_bytes_max {
            let limit = limits.batch_bytes_max;
            let text = format!("ERR the script writes more than {limit} bytes (an eighth of memory)");
            return Err(ErrorReply::new(text).into());
        }
        self.bytes = sum;
        // Copy the effects: they borrow the command's words, which do not outlive the call.
        self.effects.extend(effects.into_owned());
        Ok(())
    }
}

impl Running<'_, '_, '_> {
    /// `PUBLISH`: the message waits for the end of the script, and for its writes.
    fn publish(&mut self, command: SessionCommand, words: Args<'_>) -> Result<Reply, Stop> {
        let publication = Publication::of(command, words)?;
        let receivers = self.surroundings.pubsub.receivers(&publication);
        self.add_message(publication)?;
        Ok(Reply::Integer(receivers))
    }

    pub(super) fn add_message(&mut self, publication: Publication) -> Result<(), Stop> {
        let limit = self.surroundings.limits.batch_bytes_max;
        self.message_bytes += publication.bytes();
        if self.message_bytes > limit {
            let text = format!("ERR the script publishes more than {limit} bytes (an eighth of memory)");
            return Err(ErrorReply::new(text).into());
        }
        self.messages.push(publication);
        Ok(())
    }
}

impl Host for Running<'_, '_, '_> {
    fn call(&mut self, command: &'static CommandSpec, words: Args<'_>) -> Result<Reply, Stop> {
        self.calls += 1;
        if let Some(guard) = &self.guard {
            guard.check(command, words)?;
        }
        let run = match command.run {
            Run::Data(run) => run,
            Run::Answer(answer) => return answer(words).map_err(Stop::Error),
            Run::Session(SessionCommand::Time) => return Ok(time(self.now_ms)),
            Run::Session(publish @ (SessionCommand::Publish | SessionCommand::SPublish)) => {
                return self.publish(publish, words);
            }
            Run::Keyspace(kind) => {
                let reply = self.keyspace(kind, command, words)?;
                return Ok(match &self.guard {
                    Some(guard) => guard.filter(command, reply),
                    None => reply,
                });
            }
            Run::Session(_) | Run::Container => {
                let name = command.name.to_ascii_uppercase().replace('|', " ");
                return Err(ErrorReply::new(format!("ERR {name} is not for scripts")).into());
            }
        };
        if self.surroundings.latched.is_none() && tells_version(command, words) {
            let name = command.name.to_ascii_uppercase();
            return Err(ErrorReply::new(format!("ERR {name} is not for scripts that take long")).into());
        }
        for key in command.keys_of(words) {
            (self.surroundings.reaches)(key)?;
        }
        let seed = seed_of(self.seed, self.calls);
        let view = Staged { below: self.surroundings.view, effects: self.effects, seed };
        let mut effects = Effects::new();
        let mut reply = evaluate(run, words, &view, self.now_ms, &mut effects)?;
        if let Some(notices) =
            self.surroundings.pubsub.notices(self.surroundings.namespace, !effects.is_empty())
        {
            reply = notices.add_to(reply, (command, words), &view, self.now_ms, &mut effects)?;
        }
        if !effects.is_empty() {
            let Surroundings { namespace, namespaces, .. } = *self.surroundings;
            let fits = namespaces.take_space(namespace, command, || effects_bytes(&effects));
            fits.map_err(|full| full.error_reply())?;
        }
        self.take(effects)?;
        if reply.is_publishing() {
            let mut messages = Vec::new();
            reply.take_messages(&mut messages);
            messages.into_iter().try_for_each(|message| self.add_message(message))?;
        }
        Ok(reply)
    }

    fn interrupted(&self) -> Option<Ended> {
        if (self.bounds.is_killed)() {
            let text = "ERR Error running script: Script killed by user with SCRIPT KILL.";
            return Some(Ended::Interrupted(ErrorReply::new(text)));
        }
        (now().micros_since(self.begun) > self.bounds.micros_max).then_some(Ended::OverBudget)
    }

    fn allows(&self, command: &'static CommandSpec, words: Args<'_>) -> bool {
        self.guard.as_ref().is_none_or(|guard| guard.allows(command, words))
    }

    fn log(&mut self, level: LogLevel, line: &str) {
        // Other clients are waiting for the script, so log at a level that is usually disabled.
        tracing::debug!(?level, line, "redis.log");
    }
}

/// Returns whether a command uses key versions, which are unknown for speculative writes.
fn tells_version(command: &CommandSpec, words: Args<'_>) -> bool {
    matches!(command.name, "getv" | "setv" | "delex")
        || command.name == "set" && words.from(3).iter().any(|word| word.eq_ignore_ascii_case(b"IFVERSION"))
}

/// Returns the reply to `TIME`: the time against which expiry is checked.
fn time(now_ms: u64) -> Reply {
    let [seconds, micros] = [now_ms / 1000, now_ms % 1000 * 1000].map(|part| part.to_string());
    Reply::Array(vec![Reply::Bulk(seconds.into()), Reply::Bulk(micros.into())])
}

/// The view of a script's command: the changes of earlier commands on top of the script's view.
struct Staged<'s, 'r> {
    below: &'s dyn View,
    effects: &'s Effects<'r>,
    seed: u64,
}

impl View for Staged<'_, '_> {
    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        match self.effects.get(key) {
            None if self.effects.clears_all() => Ok(None),
            None => self.below.get(key),
            Some(Effect::Delete { .. }) => Ok(None),
            Some(Effect::Put { value, expires_at, tag, .. }) => Ok(Some(Record {
                version: self.below.next_version(key),
                value: value.to_bytes(),
                expires_at: *expires_at,
                tag: *tag,
            })),
        }
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        match self.effects.get(key) {
            None if self.effects.clears_all() => Ok(None),
            None => self.below.meta(key),
            Some(Effect::Delete { .. }) => Ok(None),
            Some(Effect::Put { expires_at, tag, .. }) => {
                Ok(Some(Meta { version: self.below.next_version(key), expires_at: *expires_at, tag: *tag }))
            }
        }
    }

    fn note_expired(&self, last_ms: u64) {
        self.below.note_expired(last_ms);
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        match self.effects.elements().get(self.shard(key.owner()), key.tree_key()) {
            Some(change) => Ok(change.value.as_ref().map(Value::to_bytes)),
            None if key.is_requested() => Ok(None),
            None => self.below.element(key),
        }
    }

    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        merge_changes((self.shard(range.owner()), range), self.effects.elements(), each, |range, each| {
            match range.is_requested() {
                true => Ok(()),
                false => self.below.elements(range, each),
            }
        })
    }

    fn crossed(&self) -> u64 {
        self.below.crossed()
    }

    fn count(&self, range: &ElementRange<'_>) -> Result<u64, Stop> {
        let before = if range.is_requested() { 0 } else { self.below.count(range)? };
        Ok(self.effects.elements().count_after((self.shard(range.owner()), range), before))
    }

    fn anchor(&self, range: &ElementRange<'_>, rank: u64) -> Result<Option<Anchor>, Stop> {
        self.effects.elements().anchor_after((self.shard(range.owner()), range), rank, |rank| {
            if range.is_requested() { Ok(None) } else { self.below.anchor(range, rank) }
        })
    }

    fn anchored_every(&self) -> Option<usize> {
        self.below.anchored_every()
    }

    fn packed_limits(&self) -> Option<PackedLimits> {
        self.below.packed_limits()
    }

    fn requested_incarnations(&self) -> u16 {
        self.effects.requested_incarnations()
    }

    fn shard(&self, key: &[u8]) -> u16 {
        self.below.shard(key)
    }

    fn next_version(&self, key: &[u8]) -> u64 {
        self.below.next_version(key)
    }

    fn reply_bytes_max(&self) -> u64 {
        self.below.reply_bytes_max()
    }

    fn has_all_slots(&self) -> Result<bool, Stop> {
        self.below.has_all_slots()
    }

    fn seed(&self) -> u64 {
        self.seed
    }

    fn label(&self, key: &[u8]) -> Label {
        self.below.label(key)
    }

    fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        self.below.accesses(key)
    }
}

/// The error for a key whose shard is not held.
pub(super) fn elsewhere(key: &[u8]) -> Stop {
    let key = key.get(..KEY_SHOWN_BYTES).unwrap_or(key).escape_ascii();
    Stop::Error(ErrorReply::new(format!(
        "ERR Script attempted to access a non local key in a cluster node: '{key}' is not in the shard of its KEYS"
    )))
}

/// The maximum length of a key quoted in an error, in bytes.
const KEY_SHOWN_BYTES: usize = 128;

//! Long scripts are executed speculatively: on a thread that may block, without latches, over the
//! newest state of the trees. The outcome is accepted if, under the latches, all keys that the
//! script has read are unchanged; otherwise it is executed again.

use super::code::Code;
use super::long_scripts::{RunningCode, RunningCodeGuard};
use super::script_keys::{ReadAll, multi_shard_error};
use super::{Running, ScriptBudget, ScriptEnv, SpeculationHooks, elsewhere};
use crate::base::limits::{LONG_SCRIPT_KEYS_MAX, Limits};
use crate::execute::site::KeyspaceSnapshot;
use crate::execute::snapshot_view::SnapshotView;
use crate::local_store::LocalStore;
use bytes::Bytes;
use hashbrown::HashMap;
use kvorum_catalog::ShardRange;
use kvorum_catalog::boot_time::now;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::{
    Args, Effect, Effects, ElementKey, ElementRange, ErrorReply, Meta, PackedLimits, Record, Reply,
    ScriptCall, ScriptName, Stop, View, Visit, WriteLimits,
};
use kvorum_script::{Ended, Interpreter, Limits as LuaLimits};
use kvorum_sync::OpId;
use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The maximum elapsed time of a script in a replicated group. It is below the 5 seconds for which a node that
/// has forwarded the script waits for the reply.
const REPLICATED_ELAPSED_MAX: Duration = Duration::from_millis(4_500);

/// The maximum number of speculative executions of a script whose keys keep changing.
const SPECULATIONS_MAX: usize = 4;

/// The maximum number of speculative executions of a script that reads all keys. It is higher than for other
/// scripts, because any write invalidates the result.
const SPECULATIONS_OF_ALL_KEYS_MAX: usize = 16;

/// A script that runs too long to hold the latches of its shards.
#[derive(Debug)]
pub(crate) struct LongScript {
    pub(crate) namespace: NamespaceId,
    /// Set if the script may access only the keys of these shards.
    shards: Option<ShardRange>,
    code: Code,
    keys: Vec<Vec<u8>>,
    args: Vec<Vec<u8>>,
    read_only: bool,
    rules: Option<Vec<u8>>,
    seed: u64,
    pub(crate) now_ms: u64,
    /// The op id (log position) of the shard's next log entry at the time when speculative execution of the
    /// script was requested.
    pub(crate) next: Option<OpId>,
    /// Whether the script runs a command over all keys, such as `KEYS`.
    reads_all: bool,
}

/// The versions of the keys that a script has read. `None` means that the key was absent.
#[derive(Default)]
struct Reads {
    versions: HashMap<Vec<u8>, Option<u64>, foldhash::fast::FixedState>,
    key_bytes: u64,
}

/// The outcome of a script's speculative execution, with the reads that must be validated.
pub(crate) struct SpeculationResult {
    /// The script's seed, which identifies it among the commands.
    seed: u64,
    /// The state of the keyspace that the script saw, if it has read all keys.
    all_keys: Option<KeyspaceSnapshot>,
    reads: Reads,
    /// [`Stop::WouldRead`] means that the script has reached a key of another replica group.
    reply: Result<Reply, Stop>,
    effects: Effects<'static>,
}

impl LongScript {
    /// Returns whether the script may use every key of its namespace.
    fn has_all_shards(&self) -> bool {
        self.shards.is_none_or(|shards| shards.count == self.namespace.shards())
    }

    pub(crate) fn new(
        latched: &SpeculationHooks<'_>,
        code: Code,
        call: &ScriptCall<'_>,
        (now_ms, seed): (u64, u64),
        reads_all: bool,
    ) -> LongScript {
        let [keys, args] =
            [call.keys, call.args].map(|words| words.iter().map(|word| word.to_vec()).collect());
        let SpeculationHooks { namespace, shards, next, .. } = *latched;
        let (read_only, rules) = (call.read_only, call.rules.map(<[u8]>::to_vec));
        LongScript { namespace, shards, code, keys, args, read_only, rules, seed, now_ms, next, reads_all }
    }

    /// Runs the script speculatively. May block for seconds.
    pub(crate) fn speculate(&self, local: &LocalStore) -> SpeculationResult {
        let _turn = local.long_scripts.turn.lock();
        let snapshot = local.store.snapshot();
        let state = SnapshotView::new(local, (&snapshot, None), self.namespace, self.now_ms);
        let can_cross_groups = local.services().can_cross_groups;
        let view = RecordingView {
            script: self,
            can_cross_groups,
            state,
            limits: local.limits,
            reads: RefCell::default(),
        };
        // Stopping the script makes the gateway node run it again across groups.
        let leaves = |error: Stop| if can_cross_groups { Stop::WouldRead } else { error };
        let reaches =
            |key: &[u8]| match self.shards.is_none_or(|own| own.contains(shard_of(self.namespace, key))) {
                true => Ok(()),
                false => Err(leaves(elsewhere(key))),
            };
        let (code, pubsub, limits) = (&local.scripts, &*local.pubsub, local.limits);
        let reaches_all = || if self.has_all_shards() { Ok(()) } else { Err(leaves(multi_shard_error())) };
        let seen = Cell::new(None);
        let all_keys = |kind, spec, words: Args<'_>, effects: &Effects<'_>| {
            reaches_all()?;
            self.read_all(local, &seen, (kind, spec, words), effects)
        };
        let all_keys = Some(&all_keys as ReadAll<'_>);
        let env = ScriptEnv {
            view: &view,
            reaches: &reaches,
            reaches_all: &reaches_all,
            code,
            pubsub,
            namespace: self.namespace,
            limits,
            namespaces: &local.namespaces,
            all_keys,
            long: None,
            latched: None,
        };
        let [keys, args] =
            [&self.keys, &self.args].map(|words| words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        // The name is unused, because the code has already been resolved.
        let (name, rules) = (ScriptName::Text(&[]), self.rules.as_deref());
        let call = ScriptCall { name, keys: &keys, args: &args, read_only: self.read_only, rules };
        let (mut effects, elapsed_max) = (Effects::new(), self.next.map(|_| REPLICATED_ELAPSED_MAX));
        let reply = run_long(local, &env, (&self.code, &call), (self.now_ms, elapsed_max), &mut effects);
        let reads = view.reads.into_inner();
        let is_wide = reads.are_many(&limits) || effects.len() > LONG_SCRIPT_KEYS_MAX;
        let reply = match reply {
            Ok(_) if is_wide => Err(ErrorReply::new(format!(
                "ERR script aborted without changes: it is long-running and uses more than {LONG_SCRIPT_KEYS_MAX} keys, \
                 or {} bytes of them",
                limits.batch_bytes_max
            )).into()),
            reply => reply,
        };
        SpeculationResult {
            seed: self.seed,
            all_keys: seen.get(),
            reads,
            reply,
            effects: effects.into_owned(),
        }
    }
}

/// Runs a script with the limits for long scripts. The caller must hold the turn of the node's long scripts.
pub(crate) fn run_long(
    local: &LocalStore,
    env: &ScriptEnv<'_>,
    (code, call): (&Code, &ScriptCall<'_>),
    (now_ms, elapsed_max): (u64, Option<Duration>),
    effects: &mut Effects<'_>,
) -> Result<Reply, Stop> {
    let (kills, limit_ms) = (local.long_scripts.kills.load(Relaxed), local.settings.max_script_time_ms);
    let _shown = RunningCodeGuard::new(&local.long_scripts, describe(code, call));
    let bounds = ScriptBudget {
        instructions_max: u64::MAX,
        cpu_time_max: Duration::from_millis(limit_ms),
        elapsed_max,
        is_killed: &|| local.long_scripts.kills.load(Relaxed) != kills,
        wants_all_keys: Cell::new(false),
    };
    let running = Running::new(env, effects, (now_ms, env.view.seed()), &bounds);
    running.execute(&mut Interpreter::new(lua_limits(&env.limits)), code, call).map_err(|ended| match ended {
        Ended::Interrupted(error) => error.into(),
        Ended::WouldRead => Stop::WouldRead,
        Ended::OverBudget => Stop::Error(ErrorReply::new(format!(
            "ERR script aborted without changes: it is over the limit of {limit_ms} ms of CPU time (max_script_time)"
        ))),
    })
}

/// Describes the script for other clients. The command is reconstructed with the digest, so that it does
/// not reveal the script's text.
fn describe(code: &Code, call: &ScriptCall<'_>) -> RunningCode {
    let (name, is_function) = code.name();
    let command = match (is_function, call.read_only) {
        (true, false) => "FCALL",
        (true, true) => "FCALL_RO",
        (false, false) => "EVALSHA",
        (false, true) => "EVALSHA_RO",
    };
    let head = [command.to_owned(), name.clone(), call.keys.len().to_string()];
    let words = call.keys.iter().chain(call.args).map(|word| Bytes::copy_from_slice(word));
    let words = head.into_iter().map(Bytes::from).chain(words).collect();
    RunningCode { name, is_function, words, begun: now() }
}

impl SpeculationResult {
    /// Returns whether this outcome belongs to the script that ran with the random seed `seed`.
    pub(crate) fn is_of(&self, seed: u64) -> bool {
        self.seed == seed
    }

    /// Checks that the keys that the speculative execution read are unchanged. If so, adds the script's
    /// writes to `effects` and returns its reply. Otherwise returns `None`.
    pub(crate) fn validate(
        &self,
        env: &ScriptEnv<'_>,
        effects: &mut Effects<'_>,
    ) -> Result<Option<Reply>, Stop> {
        let reply = match self.reply.clone() {
            Err(Stop::WouldRead) => return (env.reaches_all)().map(|()| None),
            reply => reply?,
        };
        let written = self.effects.as_slice().iter().map(Effect::key);
        for key in self.reads.versions.keys().map(Vec::as_slice).chain(written) {
            (env.reaches)(key)?;
        }
        if let (Some(seen), Some(latched)) = (&self.all_keys, &env.latched)
            && !(latched.holds)(seen)?
        {
            return Ok(None);
        }
        let mut is_cold = false;
        for (key, seen) in &self.reads.versions {
            match env.view.meta(key) {
                Ok(now) if now.as_ref().map(|now| now.version) == *seen => {}
                Ok(_) => return Ok(None),
                // Continue, so that the view collects all missing keys and they are read together.
                Err(Stop::WouldRead) => is_cold = true,
                Err(error) => return Err(error),
            }
        }
        if is_cold {
            return Err(Stop::WouldRead);
        }
        if self.effects.clears_all() {
            (env.reaches_all)()?;
        }
        effects.extend(self.effects.clone());
        Ok(Some(reply))
    }
}

/// Returns the limits for the interpreter of a long-running script. It may use as much memory as a reply, because
/// only one exists at a time and it is dropped with the script.
fn lua_limits(limits: &Limits) -> LuaLimits {
    let (usual, reply_bytes_max) =
        (LuaLimits::default(), usize::try_from(limits.reply_bytes_max).unwrap_or(usize::MAX));
    LuaLimits { memory_bytes_max: usual.memory_bytes_max.max(reply_bytes_max), ..usual }
}

/// Checks whether a script may be executed speculatively after `speculations` attempts. `is_apart` means that
/// everything the script could read is already in the trees.
pub(crate) fn check_speculation(
    script: &LongScript,
    is_apart: bool,
    speculations: usize,
) -> Result<(), Stop> {
    if !is_apart {
        return Err(ErrorReply::new(
            "ERR script aborted without changes: a long-running script cannot follow a write inside MULTI",
        )
        .into());
    }
    let most = if script.reads_all { SPECULATIONS_OF_ALL_KEYS_MAX } else { SPECULATIONS_MAX };
    if speculations < most {
        return Ok(());
    }
    Err(ErrorReply::new("BUSY the keys of the script change faster than it runs: nothing was changed").into())
}

/// A snapshot view that records which keys were read.
struct RecordingView<'s> {
    script: &'s LongScript,
    state: SnapshotView<'s>,
    limits: Limits,
    reads: RefCell<Reads>,
    can_cross_groups: bool,
}

/// The marker for a key that was seen in two states. It matches no real version.
const TORN: Option<u64> = Some(u64::MAX);

impl Reads {
    /// Returns whether the number or the total size of the keys read exceeds the limit for validating a
    /// speculative execution. Further keys are then not recorded.
    fn are_many(&self, limits: &Limits) -> bool {
        self.versions.len() > LONG_SCRIPT_KEYS_MAX || self.key_bytes > limits.batch_bytes_max
    }

    fn note(&mut self, key: &[u8], version: Option<u64>, limits: &Limits) {
        let is_full = self.are_many(limits);
        match self.versions.get_mut(key) {
            Some(first) if *first != version => *first = TORN,
            Some(_) => {}
            None if is_full => {}
            None => {
                self.versions.insert(key.to_vec(), version);
                self.key_bytes += key.len() as u64;
            }
        }
    }
}

impl RecordingView<'_> {
    fn note(&self, key: &[u8], version: Option<u64>) {
        self.reads.borrow_mut().note(key, version, &self.limits);
    }
}

impl View for RecordingView<'_> {
    fn expiry_time(&self, now_ms: u64) -> u64 {
        self.state.expiry_time(now_ms)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        let found = self.state.get(key)?;
        self.note(key, found.as_ref().map(|found| found.version));
        Ok(found)
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        let found = self.state.meta(key)?;
        self.note(key, found.as_ref().map(|found| found.version));
        Ok(found)
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        self.state.element(key)
    }

    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        self.state.elements(range, each)
    }

    fn packed_limits(&self) -> Option<PackedLimits> {
        self.state.packed_limits()
    }

    fn shard(&self, key: &[u8]) -> u16 {
        self.state.shard(key)
    }

    fn next_version(&self, key: &[u8]) -> u64 {
        self.state.next_version(key)
    }

    fn write_limits(&self) -> WriteLimits {
        self.limits.of_writes()
    }

    fn reply_bytes_max(&self) -> u64 {
        self.state.reply_bytes_max()
    }

    fn has_all_slots(&self) -> Result<bool, Stop> {
        if self.script.has_all_shards() || !self.can_cross_groups {
            Ok(self.script.has_all_shards())
        } else {
            Err(Stop::WouldRead)
        }
    }

    fn seed(&self) -> u64 {
        self.script.seed
    }
}

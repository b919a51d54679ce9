//! Long scripts are executed speculatively: on a thread that may block, without latches, over the
//! newest state of the trees. The outcome is accepted if, under the latches, all keys that the
//! script has read are unchanged; otherwise it is executed again.

use super::code::Code;
use super::long_scripts::{RunningCode, Shown};
use super::script::{Bounds, Latched, Running, Surroundings, elsewhere};
use super::script_keys::{ReadAll, concerns_all};
use super::site::AllSeen;
use super::snapshot_view::SnapshotView;
use crate::limits::{LONG_SCRIPT_KEYS_MAX, Limits};
use crate::local_store::LocalStore;
use bytes::Bytes;
use hashbrown::HashMap;
use kvorum_catalog::ShardId;
use kvorum_catalog::boot_time::now;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::{
    Args, Effect, Effects, ElementKey, ElementRange, ErrorReply, Meta, PackedLimits, Record, Reply,
    ScriptCall, ScriptName, Stop, View, Visit,
};
use kvorum_script::{Ended, Interpreter, Limits as LuaLimits};
use kvorum_sync::OpId;
use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering::Relaxed;

/// How long a script may run. A gateway node waits 5 seconds for it.
const LONG_SCRIPT_MICROS_MAX: u64 = 3_000_000;

/// The maximum number of speculative executions of a script whose keys keep changing.
const SPECULATIONS_MAX: usize = 4;

/// The corresponding limit for a script that reads all keys, which any write invalidates.
const SPECULATIONS_OF_ALL_KEYS_MAX: usize = 16;

/// A script that runs too long to hold the latches of its shards.
#[derive(Debug)]
pub(crate) struct LongScript {
    pub(super) namespace: NamespaceId,
    /// Set if the script is confined to this shard.
    shard: Option<ShardId>,
    code: Code,
    keys: Vec<Vec<u8>>,
    args: Vec<Vec<u8>>,
    read_only: bool,
    rules: Option<Vec<u8>>,
    seed: u64,
    pub(super) now_ms: u64,
    /// The op id of the shard's next item when the script was postponed.
    pub(super) next: Option<OpId>,
    /// Whether it has to read all keys.
    reads_all: bool,
}

/// The versions of the keys that a script has read. `None` means that the key was absent.
#[derive(Default)]
struct Reads {
    versions: HashMap<Vec<u8>, Option<u64>, foldhash::fast::FixedState>,
    key_bytes: u64,
}

/// The outcome of a script.
pub(crate) struct Speculated {
    /// The script's seed, which identifies it among the commands.
    seed: u64,
    /// Set if it has read all keys.
    all_keys: Option<AllSeen>,
    reads: Reads,
    reply: Result<Reply, ErrorReply>,
    effects: Effects<'static>,
}

impl LongScript {
    pub(super) fn new(
        latched: &Latched<'_>,
        code: Code,
        call: &ScriptCall<'_>,
        (now_ms, seed): (u64, u64),
        reads_all: bool,
    ) -> LongScript {
        let [keys, args] =
            [call.keys, call.args].map(|words| words.iter().map(|word| word.to_vec()).collect());
        let Latched { namespace, shard, next, .. } = *latched;
        let (read_only, rules) = (call.read_only, call.rules.map(<[u8]>::to_vec));
        LongScript { namespace, shard, code, keys, args, read_only, rules, seed, now_ms, next, reads_all }
    }

    /// Runs the script speculatively. May block for seconds.
    pub(crate) fn speculate(&self, local: &LocalStore) -> Speculated {
        let _turn = local.long_scripts.turn.lock();
        let kills = local.long_scripts.kills.load(Relaxed);
        let is_killed = || local.long_scripts.kills.load(Relaxed) != kills;
        let _shown = Shown::new(&local.long_scripts, self.running());
        let snapshot = local.store.snapshot();
        let state = SnapshotView::new(local, (&snapshot, None), self.namespace, self.now_ms);
        let view = Latest { script: self, state, limits: local.limits, reads: RefCell::default() };
        let reaches = |key: &[u8]| match self.shard.is_none_or(|own| own == shard_of(self.namespace, key)) {
            true => Ok(()),
            false => Err(elsewhere(key)),
        };
        let (code, pubsub, limits) = (&local.scripts, &*local.pubsub, local.limits);
        let reaches_all = || match self.shard {
            Some(_) if self.namespace.shards() > 1 => Err(concerns_all()),
            _ => Ok(()),
        };
        let seen = Cell::new(None);
        let all_keys = |kind, spec, words: Args<'_>, effects: &Effects<'_>| {
            self.read_all(local, &seen, (kind, spec, words), effects)
        };
        let all_keys = Some(&all_keys as ReadAll<'_>);
        let surroundings = Surroundings {
            view: &view,
            reaches: &reaches,
            reaches_all: &reaches_all,
            code,
            pubsub,
            namespace: self.namespace,
            limits,
            namespaces: &local.namespaces,
            all_keys,
            latched: None,
        };
        let [keys, args] =
            [&self.keys, &self.args].map(|words| words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        // The name is unused, because the code has already been resolved.
        let (name, rules) = (ScriptName::Text(&[]), self.rules.as_deref());
        let call = ScriptCall { name, keys: &keys, args: &args, read_only: self.read_only, rules };
        let bounds = Bounds {
            instructions_max: u64::MAX,
            micros_max: LONG_SCRIPT_MICROS_MAX,
            is_killed: &is_killed,
            wants_all_keys: Cell::new(false),
        };
        let mut effects = Effects::new();
        let running = Running::new(&surroundings, &mut effects, (self.now_ms, self.seed), &bounds);
        let reply = running.execute(&mut Interpreter::new(LuaLimits::default()), &self.code, &call);
        let reads = view.reads.into_inner();
        let is_wide = reads.are_many(&limits) || effects.len() > LONG_SCRIPT_KEYS_MAX;
        let reply = match reply {
            Ok(_) if is_wide => Err(ErrorReply::new(format!(
                "ERR the script has changed nothing: it takes long and has more than {LONG_SCRIPT_KEYS_MAX} keys, \
                 or {} bytes of them",
                limits.batch_bytes_max
            ))),
            Ok(reply) => Ok(reply),
            Err(Ended::Interrupted(error)) => Err(error),
            Err(Ended::OverBudget | Ended::WouldRead) => Err(ErrorReply::new(format!(
                "ERR the script has changed nothing: it is over the limit of {} ms",
                LONG_SCRIPT_MICROS_MAX / 1000
            ))),
        };
        Speculated { seed: self.seed, all_keys: seen.get(), reads, reply, effects: effects.into_owned() }
    }
}

impl LongScript {
    /// Describes the script for other clients. The command is reconstructed with the digest, so that it does
    /// not reveal the script's text.
    fn running(&self) -> RunningCode {
        let (name, is_function) = self.code.name();
        let command = match (is_function, self.read_only) {
            (true, false) => "FCALL",
            (true, true) => "FCALL_RO",
            (false, false) => "EVALSHA",
            (false, true) => "EVALSHA_RO",
        };
        let head = [command.to_owned(), name.clone(), self.keys.len().to_string()];
        let words = self.keys.iter().chain(&self.args).map(|word| Bytes::copy_from_slice(word));
        let words = head.into_iter().map(Bytes::from).chain(words).collect();
        RunningCode { name, is_function, words, begun: now() }
    }
}

impl Speculated {
    /// Whether it is the outcome of this seed's script.
    pub(super) fn is_of(&self, seed: u64) -> bool {
        self.seed == seed
    }

    /// Validates the outcome. If it still holds, adds its effects to `effects` and returns the reply. Returns
    /// `None` if keys have changed.
    pub(super) fn validate(
        &self,
        surroundings: &Surroundings<'_>,
        effects: &mut Effects<'_>,
    ) -> Result<Option<Reply>, Stop> {
        let reply = self.reply.clone()?;
        let written = self.effects.as_slice().iter().map(Effect::key);
        for key in self.reads.versions.keys().map(Vec::as_slice).chain(written) {
            (surroundings.reaches)(key)?;
        }
        if let (Some(seen), Some(latched)) = (&self.all_keys, &surroundings.latched)
            && !(latched.holds)(seen)?
        {
            return Ok(None);
        }
        let mut is_cold = false;
        for (key, seen) in &self.reads.versions {
            match surroundings.view.meta(key) {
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
            (surroundings.reaches_all)()?;
        }
        effects.extend(self.effects.clone());
        Ok(Some(reply))
    }
}

/// Checks whether a script may be executed speculatively after `speculations` attempts. `is_apart` means that
/// everything the script could read is already in the trees.
pub(super) fn check_speculation(
    script: &LongScript,
    is_apart: bool,
    speculations: usize,
) -> Result<(), Stop> {
    if !is_apart {
        return Err(ErrorReply::new(
            "ERR the script has changed nothing: it takes too long to be behind writes inside MULTI",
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
struct Latest<'s> {
    script: &'s LongScript,
    state: SnapshotView<'s>,
    limits: Limits,
    reads: RefCell<Reads>,
}

/// The marker for a key that was seen in two states. It matches no real version.
const TORN: Option<u64> = Some(u64::MAX);

impl Reads {
    /// Returns whether there are too many reads to validate.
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

impl Latest<'_> {
    fn note(&self, key: &[u8], version: Option<u64>) {
        self.reads.borrow_mut().note(key, version, &self.limits);
    }
}

impl View for Latest<'_> {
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

    fn reply_bytes_max(&self) -> u64 {
        self.state.reply_bytes_max()
    }

    fn has_all_slots(&self) -> Result<bool, Stop> {
        Ok(self.script.shard.is_none() || self.script.namespace.shards() == 1)
    }

    fn seed(&self) -> u64 {
        self.script.seed
    }
}

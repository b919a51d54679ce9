//! Runs a long script speculatively: on a thread that may block, without latches, over a snapshot. The result
//! records what the script depends on, so that it can be [validated](super::attempts) under the latches.

use super::code::Code;
use super::recording_view::{Reads, RecordingView};
use super::script_keys::multi_shard_error;
use super::{ScriptEnv, elsewhere, run_to_end};
use crate::base::paths::ExecutionPath;
use crate::evaluate::site::KeyspaceSnapshot;
use crate::evaluate::snapshot_view::SnapshotView;
use crate::local_store::LocalStore;
use crate::session::Request;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::version::Feature;
use kvorum_catalog::{NamespaceId, ShardRange};
use kvorum_model::{
    Args, Effect, Effects, Reply, ScriptCall, ScriptName, Stop, TAG_HASH, View, earliest_field_expiry,
};
use kvorum_sync::OpId;
use std::cell::Cell;
use std::sync::Arc;

/// A script that runs too long to hold the latches of its shards.
#[derive(Debug)]
pub struct LongScript {
    pub(super) namespace: NamespaceId,
    /// On a leader: the shards that the script may access, and the op id of their next log entry.
    pub(super) led_group: Option<(ShardRange, OpId)>,
    pub(super) code: Code,
    pub(super) call: OwnedCall,
    /// The random seed, which also identifies the script among the commands of its request.
    pub(crate) seed: u64,
    /// The time of the evaluation that has queued the script. A group's time may be ahead of the node's.
    pub(super) queued_ms: u64,
    /// The time that `TIME` returns, if it is not that of the run.
    pub(super) fixed_clock_ms: Option<u64>,
    /// See [`KeyspaceSnapshot::write_count`].
    pub(super) write_count: Option<u64>,
    /// The writes of the transaction's earlier commands, without those of elements.
    pub(super) earlier: Effects<'static>,
    /// The number of this speculative run, beginning with 1.
    pub(super) attempt: usize,
}

/// The arguments of a script, detached from its request.
#[derive(Debug)]
pub(super) struct OwnedCall {
    keys: Vec<Vec<u8>>,
    args: Vec<Vec<u8>>,
    read_only: bool,
    rules: Option<Vec<u8>>,
}

impl From<&ScriptCall<'_>> for OwnedCall {
    fn from(call: &ScriptCall<'_>) -> OwnedCall {
        let [keys, args] =
            [call.keys, call.args].map(|words| words.iter().map(|word| word.to_vec()).collect());
        OwnedCall { keys, args, read_only: call.read_only, rules: call.rules.map(<[u8]>::to_vec) }
    }
}

/// The outcome of a speculative run.
pub struct SpeculationResult {
    pub(crate) script: Arc<LongScript>,
    /// [`Stop::WouldRead`] means that the script has reached a key of another replica group.
    pub(super) reply: Result<Reply, Stop>,
    pub(super) effects: Effects<'static>,
    pub(super) reads: Reads,
    /// The time at which the run has ended.
    pub(super) ended_ms: u64,
    /// The state that the script has read.
    pub(super) seen: KeyspaceSnapshot,
    /// Whether the script has called a command over all keys, such as `KEYS`.
    has_read_all: bool,
    /// Whether the script has called a command that cannot run under the latches.
    pub(super) blocks: bool,
    /// Whether the script has called a command that can run only under the latches.
    pub(super) needs_latches: bool,
    /// The earliest expiry time among the keys and hash fields that the script may keep alive beyond it.
    pub(super) revives_after_ms: Option<u64>,
}

impl SpeculationResult {
    /// Returns whether a key that the script has written has expired between the end of its run and `now_ms`.
    pub(super) fn has_expired_waiting(&self, now_ms: u64) -> bool {
        let waited = self.ended_ms..now_ms;
        let has_expired = |effect: &Effect<'_>| matches!(effect, Effect::Put { expires_at: Some(at), .. } if waited.contains(at));
        self.effects.as_slice().iter().any(has_expired)
    }

    /// Returns whether any write makes the result invalid.
    pub(super) fn depends_on_all_keys(&self) -> bool {
        self.has_read_all || self.reads.is_incomplete()
    }
}

impl LongScript {
    /// Returns whether the script may use every key of its namespace.
    pub(super) fn has_all_shards(&self) -> bool {
        self.led_group.is_none_or(|(shards, _)| shards.count == self.namespace.shards())
    }

    /// Runs the script. May block for seconds.
    pub(crate) fn speculate(self: Arc<Self>, local: &LocalStore) -> SpeculationResult {
        let _turn = local.long_scripts.turn.lock();
        let snapshot = local.store.snapshot();
        // The wait for the turn may have been long, so the time belongs to the snapshot and not to the request.
        let now_ms = local.time.now().max(self.queued_ms);
        let clock_ms = self.fixed_clock_ms.unwrap_or(now_ms);

        let namespace = self.namespace;
        let stored = SnapshotView::new(local, &snapshot, None, namespace, now_ms);
        let view = RecordingView::new(local, &self, &stored);
        // Stopping the script makes the gateway node run it again across groups.
        let leaves =
            |error: Stop| if local.has(Feature::CrossGroupTransactions) { Stop::WouldRead } else { error };
        let reaches = |key: &[u8]| {
            let is_own = self.led_group.is_none_or(|(shards, _)| shards.contains(shard_of(namespace, key)));
            if is_own { Ok(()) } else { Err(leaves(elsewhere(key))) }
        };
        let reaches_all = || if self.has_all_shards() { Ok(()) } else { Err(leaves(multi_shard_error())) };
        let next = self.led_group.map(|(_, next)| next);
        let seen = Cell::new(KeyspaceSnapshot {
            write_count: self.write_count,
            depends_on: snapshot.sequence(),
            expired: None,
            next,
        });
        let has_read_all = Cell::new(false);
        let all_keys = |kind, spec, words: Args<'_>, effects: &Effects<'_>| {
            has_read_all.set(true);
            self.read_all(local, &seen, kind, &Request { namespace, spec, args: words }, now_ms, effects)
        };
        let env = ScriptEnv {
            view: &view,
            reaches: &reaches,
            reaches_all: &reaches_all,
            local,
            namespace,
            all_keys: Some(&all_keys),
            long: None,
            clock_ms,
            query_micros: None,
            blocks: Cell::new(false),
        };
        let mut effects = Effects::new();
        let reply = self
            .run(&env, now_ms, &mut effects)
            .map(|reply| local.mutation.apply(ExecutionPath::LongScript, reply));
        kvorum_catalog::reach!("path/long-script");
        let (reply, revives_after_ms) = match earliest_revival(&stored, &effects) {
            Ok(last_ms) => (reply, last_ms),
            Err(error) => (Err(error), None),
        };
        let (blocks, needs_latches) = (env.blocks.get(), view.needs_latches());
        SpeculationResult {
            reply,
            effects: effects.into_owned(),
            reads: view.into_reads(),
            ended_ms: local.time.now().max(now_ms),
            seen: KeyspaceSnapshot { expired: seen.get().expired.max(stored.expired()), ..seen.get() },
            has_read_all: has_read_all.get(),
            blocks,
            needs_latches,
            revives_after_ms,
            script: Arc::clone(&self),
        }
    }

    fn run(&self, env: &ScriptEnv<'_>, now_ms: u64, effects: &mut Effects<'_>) -> Result<Reply, Stop> {
        let OwnedCall { keys, args, read_only, rules } = &self.call;
        let [keys, args] = [keys, args].map(|words| words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        // The name is unused, because the code has already been resolved.
        let name = ScriptName::Text(&[]);
        let call =
            ScriptCall { name, keys: &keys, args: &args, read_only: *read_only, rules: rules.as_deref() };
        run_to_end(env, &self.code, &call, now_ms, effects)?.ok_or(Stop::WouldRead)
    }
}

/// Returns the earliest expiry time of a stored key or hash field that `effects` may keep alive beyond it.
fn earliest_revival(stored: &SnapshotView<'_>, effects: &Effects<'_>) -> Result<Option<u64>, Stop> {
    let mut times = Vec::new();
    for effect in effects.as_slice() {
        let Effect::Put { expires_at, .. } = effect else { continue };
        let Some(old) = stored.meta(effect.key())? else { continue };
        times.extend(old.expires_at.filter(|old| expires_at.is_none_or(|new| new > *old)));
        if old.tag == TAG_HASH {
            times.extend(stored.get(effect.key())?.and_then(|hash| earliest_field_expiry(&hash.value)));
        }
    }
    Ok(times.into_iter().min())
}

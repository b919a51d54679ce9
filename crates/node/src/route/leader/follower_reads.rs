//! Reads served by a follower on this node: linearizable reads, for which the leader reports from memory
//! which keys have changed, and stale reads.

use super::leader_executor::LeaderExecutor;
use super::waiting::KeyStates;
use crate::route::wire::forward_codec::{CommandOutcome, ForwardReply};
use crate::runtime::now;
use bytes::Bytes;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_catalog::{NamespaceId, ShardRange, has_test_mutation};
use kvorum_engine::{Cached, Found, FoundKind};
use kvorum_execute::commit_records::may_have_prepares;
use kvorum_execute::counters::ExecutionPath;
use kvorum_execute::leader::{Command, seed_of};
use kvorum_execute::limits::REPLIES_BYTES;
use kvorum_execute::{LocalStore, Request};
use kvorum_model::{
    Args, CommandSpec, Effects, ElementKey, ElementRange, Flags, Hints, Label, Meta, Record, Reply, Run,
    ScriptCall, Stop, ValueType, View, ViewSettings, Visit, earliest_field_expiry, expired_since, no_scripts,
};
use kvorum_replica::{ShardReplica, Trees, key_hash};
use kvorum_sync::{KeyState, OpId};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The maximum age of a stale read, in milliseconds. If the replica is older, the read goes to the leader.
pub const STALE_AGE_MAX_MS: u64 = 10_000;

/// A follower's view of its replica group: the committed data at its applied index, and what the leader has
/// reported about later writes of the requested keys.
#[derive(Clone)]
struct FollowerSnapshot {
    namespace: NamespaceId,
    shards: ShardRange,
    trees: Trees,
    checkpoint: OpId,
    /// The group's time at the applied index, in Unix milliseconds.
    time_ms: u64,
    /// `None` for a stale read.
    states: Option<Arc<KeyStates>>,
    /// For a stale read, an upper bound on its age in milliseconds.
    stale: Option<u64>,
    labelled: bool,
    local: Arc<LocalStore>,
    /// The base of the commands' random seeds.
    first_seed: u64,
}

/// Signals that the leader must serve the read.
struct AtLeader;

impl LeaderExecutor<'_> {
    /// Executes read-only commands on this node's replica, or returns `None` if the leader must execute them. For stale
    /// reads, raises `age_ms` to the maximum age of the data that was read. Without `stale`, the reads are
    /// linearizable, for which the leader is asked about their keys.
    pub(crate) async fn read_here(
        &self,
        list: &[Command<'_>],
        stale: bool,
        age_ms: &AtomicU64,
    ) -> Option<ForwardReply> {
        // While expiry is suspended in the namespace, keys outlive their expiry times. A follower's view ignores that.
        if self.node.inner.namespaces.holds_expiry(self.namespace.id()) {
            return None;
        }

        // A labelled command also reports how current its value is.
        let labelled = list.iter().all(|(spec, _)| spec.flags.has(Flags::LABELLED));
        let snapshot =
            if stale { self.stale_snapshot()? } else { self.linearizable_snapshot(list, labelled).await? };

        let mut all = Vec::with_capacity(list.len());
        let mut reply_bytes = 0;
        for (index, (spec, args)) in list.iter().enumerate() {
            if reply_bytes >= REPLIES_BYTES {
                break;
            }

            let seed = seed_of(snapshot.first_seed, index);
            let may_block = false;
            let mut reply = match snapshot.evaluate(spec, *args, seed, may_block) {
                Ok(Ok(reply)) => reply,
                Ok(Err(Stop::Error(error))) => Reply::Error(error),
                Err(AtLeader) => return None,
                Ok(Err(Stop::WouldRead | Stop::TooLong)) => {
                    snapshot.evaluate_uncached(spec, *args, seed).await?
                }
            };
            // A deliberate bug, which only tests switch on.
            if snapshot.local.mutation.is(ExecutionPath::FollowerRead) {
                reply.take_messages(&mut Vec::new());
            }

            kvorum_catalog::reach!("path/follower-read");
            reply_bytes += reply.value_bytes();
            all.push(CommandOutcome::Reply(reply));
        }

        // If the loop stopped early because the replies are large, the remaining commands are retried.
        all.resize(list.len(), CommandOutcome::Again);
        age_ms.fetch_max(snapshot.stale.unwrap_or(0), Relaxed);
        Some(ForwardReply::CommandOutcome { last: 0, all })
    }

    /// Returns the group's time at the applied index, capped at this node's time in case it came from a wrong
    /// clock.
    fn time_of(&self, replica: &ShardReplica) -> u64 {
        replica.applied().time.min(self.node.inner.time.now())
    }

    /// Returns this node's replica at its applied index, for a stale read. Returns `None` unless the replica is known
    /// to be at most [`STALE_AGE_MAX_MS`] old. Also asks for the commit index, so that later reads know the age too.
    fn stale_snapshot(&self) -> Option<FollowerSnapshot> {
        let now = now();
        let state = self.cluster.with_replica(self.shard, |replica, _, out| {
            replica.refresh_age(now, out);
            let (checkpoint, age_micros) = replica.stale_view(now)?;
            let age_micros = age_micros.filter(|age| *age <= STALE_AGE_MAX_MS * 1000)?;

            let shards = replica.group().shards;
            let trees = replica.trees().clone();
            Some((shards, trees, checkpoint, self.time_of(replica), age_micros.div_ceil(1000)))
        });
        let (shards, trees, checkpoint, time_ms, age_ms) = state??;

        Some(FollowerSnapshot {
            namespace: self.namespace,
            shards,
            trees,
            checkpoint,
            time_ms,
            states: None,
            stale: Some(age_ms),
            labelled: false,
            local: Arc::clone(&self.node.inner.local),
            first_seed: self.draw_seed(),
        })
    }

    /// Returns this node's replica together with the leader's report on the latest writes of the keys of `list`, which
    /// makes reads of these keys linearizable. Returns `None` if the leader must serve the reads.
    async fn linearizable_snapshot(&self, list: &[Command<'_>], labelled: bool) -> Option<FollowerSnapshot> {
        let keys = || list.iter().flat_map(|(spec, args)| spec.keys_of(*args));
        let states = self.key_states(keys().map(|key| with_user_key(key, key_hash)).collect()).await?;
        let checkpoint = states.applied;

        let read = |replica: &ShardReplica| (replica.group(), replica.trees().clone(), self.time_of(replica));
        let (group, trees, time_ms) = self.node.inner.namespaces.read_replica(self.shard, read)?;
        // The leader's report applies only to the group as it was when the question was asked.
        if group != states.group {
            return None;
        }
        let shards = group.shards;

        // A transaction across groups may have been prepared since the leader answered. One key could then have a
        // later write while another still lacks that of the transaction.
        let has_prepares = |tree| may_have_prepares(tree, &kvorum_engine::View::at(checkpoint.version()));
        let has_several_keys = keys().nth(1).is_some();
        if has_several_keys && trees.as_slice().iter().any(has_prepares) {
            return None;
        }

        Some(FollowerSnapshot {
            namespace: self.namespace,
            shards,
            trees,
            checkpoint,
            time_ms,
            states: Some(states),
            stale: None,
            labelled,
            local: Arc::clone(&self.node.inner.local),
            first_seed: self.draw_seed(),
        })
    }

    fn draw_seed(&self) -> u64 {
        self.node.inner.cursors.lock().draw()
    }
}

impl FollowerSnapshot {
    /// Evaluates a read-only command on this snapshot. Fails with `AtLeader` if only the leader can serve it. Without
    /// `may_block`, the inner result is `Stop::WouldRead` if the data is not in memory.
    fn evaluate(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        seed: u64,
        may_block: bool,
    ) -> Result<Result<Reply, Stop>, AtLeader> {
        let Run::Data(run) = spec.run else { return Err(AtLeader) };

        let label = self.stale.map_or(Label::Stable, Label::Stale);
        // The group's time advances only with writes, so it is far behind in an idle group.
        let now_ms = self.time_ms.max(self.local.time.now().saturating_sub(self.stale.unwrap_or(0)));
        let view = FollowerView {
            snapshot: self,
            now_ms,
            may_block,
            seed,
            needs_leader: false.into(),
            label: label.into(),
        };

        let request = Request { namespace: self.namespace, spec, args };
        let reply = self.local.evaluate(run, &request, &view, now_ms, None, &mut Effects::new());

        // The replica may have been removed or rebuilt since the snapshot.
        let is_dropped = self.trees.as_slice().iter().any(|tree| tree.check_not_dropped().is_err());
        if view.needs_leader.get() || is_dropped { Err(AtLeader) } else { Ok(reply) }
    }

    /// Evaluates a command on a thread that may block. Returns `None` if the leader must serve it.
    async fn evaluate_uncached(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        seed: u64,
    ) -> Option<Reply> {
        let words: Vec<Bytes> = args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let snapshot = self.clone();
        let read = move || {
            let words: Vec<&[u8]> = words.iter().map(Bytes::as_ref).collect();
            let may_block = true;
            snapshot.evaluate(spec, Args::new(&words), seed, may_block).map_err(|AtLeader| ())
        };

        match spawn_blocking(read).await.ok()?.ok()? {
            Ok(reply) => Some(reply),
            Err(Stop::Error(error)) => Some(Reply::Error(error)),
            Err(Stop::WouldRead | Stop::TooLong) => None,
        }
    }

    /// Returns the state that the leader reported for a key.
    fn state(&self, key: &[u8]) -> Option<KeyState> {
        self.states.as_ref()?.of(with_user_key(key, key_hash))
    }
}

struct FollowerView<'s> {
    snapshot: &'s FollowerSnapshot,
    /// The last time at which the snapshot is known to have been current.
    now_ms: u64,
    may_block: bool,
    seed: u64,
    /// Set when the follower finds that it cannot serve the read, which must then go to the leader.
    needs_leader: std::cell::Cell<bool>,
    label: std::cell::Cell<Label>,
}

impl FollowerView<'_> {
    fn defer_to_leader(&self) -> Stop {
        self.needs_leader.set(true);
        Stop::WouldRead
    }

    /// Looks a key up as of the op id `as_of`. Leaves the command to the leader if the key is in another group or
    /// cannot be read. Unless this view may block, stops with `WouldRead` if the key is not in memory.
    fn find(&self, key: &[u8], as_of: OpId) -> Result<Option<Found>, Stop> {
        let view = kvorum_engine::View::at(as_of.version());
        let FollowerSnapshot { namespace, shards, trees, .. } = self.snapshot;
        // The key is outside the group if the read was routed by a cluster map from before a split.
        let tree = shards.offset(shard_of(*namespace, key)).and_then(|offset| trees.get(offset));
        let tree = tree.ok_or_else(|| self.defer_to_leader())?;

        let failed = |_| self.defer_to_leader();
        if self.may_block {
            return with_user_key(key, |key| tree.get(key, &view)).map_err(failed);
        }
        match with_user_key(key, |key| tree.get_cached(key, &view)).map_err(failed)? {
            Cached::Ready(found) => Ok(found),
            Cached::WouldRead => Err(Stop::WouldRead),
        }
    }
}

impl View for FollowerView<'_> {
    fn settings(&self) -> ViewSettings {
        self.snapshot.local.limits.view_settings()
    }

    /// Reads a key at the applied index or, for a linearizable read, at the later committed write that the leader has
    /// reported. Leaves the command to the leader if this follower cannot tell whether the key or one of its fields has
    /// expired.
    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        let snapshot = self.snapshot;
        let mut as_of = snapshot.checkpoint;
        if snapshot.stale.is_none() {
            let state = snapshot.state(key).ok_or_else(|| self.defer_to_leader())?;
            // The leader has an uncommitted write of the key, so the value that is read may soon be replaced.
            if snapshot.labelled && state.pending != OpId::ZERO {
                self.label.set(Label::Old);
            }
            if state.committed != OpId::ZERO && !has_test_mutation!("follower-reads-old-version") {
                as_of = state.committed;
            }
        }

        let found = self.find(key, as_of)?;
        let is_reported_version = || found.as_ref().is_some_and(|found| found.version == as_of.version());
        if as_of != snapshot.checkpoint && !is_reported_version() {
            // The leader's state for this key belongs to another key with the same hash, so the leader must
            // serve the read.
            return Err(self.defer_to_leader());
        }
        let Some(found) = found.filter(|found| found.kind == FoundKind::Value) else { return Ok(None) };

        let field_expiry = if ValueType::from_tag(found.tag) == ValueType::Hash {
            earliest_field_expiry(&found.value)
        } else {
            None
        };
        // A linearizable read leaves every expiry time to the leader. A stale read does so only if the time has passed
        // by one of the two clocks, the snapshot's or this view's, but not by the other.
        let is_undecided = |last_ms: u64| {
            let is_expired = |time_ms| expired_since(Some(last_ms), time_ms).is_some();
            snapshot.stale.is_none() || is_expired(self.now_ms) != is_expired(snapshot.time_ms)
        };
        if found.expires_at.into_iter().chain(field_expiry).any(is_undecided) {
            // Only the leader knows its clock, and whether a transaction across groups is about to extend the
            // life of the key or of a hash field.
            return Err(self.defer_to_leader());
        }

        Ok(Some(Record {
            version: found.version,
            value: found.value,
            expires_at: found.expires_at,
            value_type: ValueType::from_tag(found.tag),
        }))
    }

    /// Leaves reads of a large collection's elements to the leader. Only the leader knows which of the writes
    /// below the version of the collection's key are committed.
    fn element(&self, _key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        Err(self.defer_to_leader())
    }

    fn elements(&self, _range: &ElementRange<'_>, _each: Visit<'_>) -> Result<(), Stop> {
        Err(self.defer_to_leader())
    }

    fn next_version(&self, _key: &[u8]) -> u64 {
        0
    }

    fn seed(&self) -> u64 {
        self.seed
    }

    fn label(&self, _key: &[u8]) -> Label {
        self.label.get()
    }

    fn idle_ms(&self, _key: &[u8]) -> Result<u64, Stop> {
        Err(self.defer_to_leader())
    }

    fn accesses(&self, _key: &[u8]) -> Result<u64, Stop> {
        // Leave the command to the leader: it executes most accesses to a key, so only its access count is
        // meaningful.
        Err(self.defer_to_leader())
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        Ok(self.get(key)?.as_ref().map(Record::meta))
    }

    fn expose_versions(&self) {}

    /// Leaves the command to the leader, which can reach the keys of other groups.
    fn has_all_slots(&self) -> Result<bool, Stop> {
        Err(self.defer_to_leader())
    }

    fn expired(&self, _key: &[u8]) -> Result<Option<Record>, Stop> {
        Ok(None)
    }

    fn note_expired(&self, _last_ms: u64) {}

    fn expiry_time(&self, now_ms: u64) -> u64 {
        now_ms
    }

    fn shard(&self, key: &[u8]) -> u16 {
        shard_of(self.snapshot.namespace, key).index
    }

    fn run_script(&self, _: &ScriptCall<'_>, _: u64, _: &mut Effects<'_>) -> Result<Reply, Stop> {
        Err(no_scripts())
    }
}

impl Hints for FollowerView<'_> {}

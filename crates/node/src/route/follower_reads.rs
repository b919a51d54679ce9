//! Reads served by a follower on this node: linearizable reads, for which the leader reports from memory
//! which keys have changed, and stale reads.

use super::forward_codec::{CommandOutcome, ForwardReply};
use super::leader_executor::LeaderExecutor;
use crate::execute::group::Command;
use crate::execute::seed_of;
use crate::limits::REPLIES_BYTES;
use crate::runtime::now;
use bytes::Bytes;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_engine::{Cached, Found, FoundKind, Tree};
use kvorum_model::{
    Args, CommandSpec, Effects, ElementKey, ElementRange, Label, Record, Reply, Run, Stop, TAG_HASH, View,
    Visit, fields_due_from, gone_since,
};
use kvorum_replica::{Done, ReplicaInput, ShardReplica, key_hash};
use kvorum_sync::{KeyHash, KeyState, OpId, ReadScope, ShortList};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The maximum age of a stale read, in milliseconds. If the replica is older, the read goes to the leader.
pub const STALE_AGE_MAX_MS: u64 = 10_000;

/// A replica's view of the shard: everything final at its applied index, and what the leader knows
/// beyond it.
#[derive(Clone)]
struct Sight {
    tree: Tree,
    checkpoint: OpId,
    /// The shard's time at the applied index, in Unix milliseconds.
    time_ms: u64,
    keys: Vec<KeyHash>,
    states: ShortList<KeyState>,
    /// For a stale read, an upper bound on its age in milliseconds.
    stale: Option<u64>,
    labelled: bool,
    reply_bytes_max: u64,
    /// The base of the commands' random seeds.
    first_seed: u64,
}

/// Signals that the leader must serve the read.
struct AtLeader;

impl LeaderExecutor<'_> {
    /// Executes read-only commands, or returns `None` if the leader must. Raises `age_ms` to the age of stale
    /// reads.
    pub(super) async fn read_here(
        &self,
        list: &[Command<'_>],
        stale: bool,
        age_ms: &AtomicU64,
    ) -> Option<ForwardReply> {
        let labelled = list.iter().all(|(spec, _)| spec.name == "getv");
        let sight = if stale { self.stale_sight()? } else { self.fresh_sight(list, labelled).await? };
        let (mut all, mut bytes) = (Vec::with_capacity(list.len()), 0);
        for (index, (spec, args)) in list.iter().enumerate() {
            if bytes >= REPLIES_BYTES {
                break;
            }
            let seed = seed_of(sight.first_seed, index);
            let reply = match sight.evaluate(spec, *args, seed, false) {
                Ok(Ok(reply)) => reply,
                Ok(Err(Stop::Error(error))) => Reply::Error(error),
                Err(AtLeader) => return None,
                Ok(Err(Stop::WouldRead)) => sight.evaluate_uncached(spec, *args, seed).await?,
            };
            bytes += reply.value_bytes();
            all.push(CommandOutcome::Reply(reply));
        }
        // The commands after large replies are retried.
        all.resize(list.len(), CommandOutcome::Again);
        age_ms.fetch_max(sight.stale.unwrap_or(0), Relaxed);
        Some(ForwardReply::CommandOutcome { last: 0, all })
    }

    /// Returns the time against which a replica checks expiry: the shard's time at the applied index, capped
    /// at this node's time in case it came from a wrong clock.
    fn time_of(&self, replica: &ShardReplica) -> u64 {
        replica.applied().time.min(self.node.inner.time.now())
    }

    fn stale_sight(&self) -> Option<Sight> {
        let now = now();
        let seen = self.cluster.with_replica(self.shard, |replica, _, out| {
            replica.refresh_age(now, out);
            let (checkpoint, age) = replica.stale_view(now)?;
            let age = age.filter(|age| *age <= STALE_AGE_MAX_MS * 1000)?;
            Some((replica.tree().clone(), checkpoint, self.time_of(replica), age.div_ceil(1000)))
        });
        let (tree, checkpoint, time_ms, age_ms) = seen??;
        let (keys, states, reply_bytes_max) = (Vec::new(), ShortList::empty(), self.reply_bytes_max());
        let (stale, labelled, first_seed) = (Some(age_ms), false, self.draw());
        Some(Sight { tree, checkpoint, time_ms, keys, states, stale, labelled, reply_bytes_max, first_seed })
    }

    async fn fresh_sight(&self, list: &[Command<'_>], labelled: bool) -> Option<Sight> {
        let mut keys: Vec<KeyHash> = Vec::new();
        for (spec, args) in list {
            for key in spec.keys_of(*args) {
                debug_assert_eq!(shard_of(self.namespace, key), self.shard);
                let hash = with_user_key(key, key_hash);
                if !keys.contains(&hash) {
                    keys.push(hash);
                }
            }
        }
        let mut wait = self.cluster.completions.begin();
        let token = wait.token()?;
        let what = ReadScope::Keys(ShortList::of(&keys));
        self.cluster.step(self.shard, ReplicaInput::FollowerRead { token, what, labelled });
        let left = Duration::from_micros(self.until.micros_since(now()));
        let answers = tokio::time::timeout(left, wait).await.ok()?;
        let (_, Done::ReadHere { applied: checkpoint, keys: states }) = answers.into_iter().next()? else {
            return None;
        };
        let (tree, time_ms) = self
            .cluster
            .with_replica(self.shard, |replica, _, _| (replica.tree().clone(), self.time_of(replica)))?;
        let (stale, reply_bytes_max, first_seed) = (None, self.reply_bytes_max(), self.draw());
        Some(Sight { tree, checkpoint, time_ms, keys, states, stale, labelled, reply_bytes_max, first_seed })
    }

    fn draw(&self) -> u64 {
        self.node.inner.cursors.lock().draw()
    }

    fn reply_bytes_max(&self) -> u64 {
        self.node.inner.limits.reply_bytes_max
    }
}

impl Sight {
    fn evaluate(
        &self,
        spec: &CommandSpec,
        args: Args<'_>,
        seed: u64,
        may_block: bool,
    ) -> Result<Result<Reply, Stop>, AtLeader> {
        let Run::Data(run) = spec.run else { return Err(AtLeader) };
        let label = self.stale.map_or(Label::Stable, Label::Stale);
        let view = SightView { sight: self, may_block, seed, lost: false.into(), label: label.into() };
        let reply = kvorum_model::evaluate(run, args, &view, self.time_ms, &mut Effects::new());
        if view.lost.get() { Err(AtLeader) } else { Ok(reply) }
    }

    /// Evaluates a command on a thread that may block. Returns `None` if the leader must serve it.
    async fn evaluate_uncached(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        seed: u64,
    ) -> Option<Reply> {
        let words: Vec<Bytes> = args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let sight = self.clone();
        let read = move || {
            let words: Vec<&[u8]> = words.iter().map(Bytes::as_ref).collect();
            sight.evaluate(spec, Args::new(&words), seed, true).map_err(|AtLeader| ())
        };
        match tokio::task::spawn_blocking(read).await.ok()?.ok()? {
            Ok(reply) => Some(reply),
            Err(Stop::Error(error)) => Some(Reply::Error(error)),
            Err(Stop::WouldRead) => None,
        }
    }

    /// Returns the state that the leader reported for a key.
    fn state(&self, key: &[u8]) -> Option<KeyState> {
        let hash = with_user_key(key, key_hash);
        let index = self.keys.iter().position(|known| *known == hash)?;
        self.states.as_slice().get(index).copied()
    }
}

struct SightView<'s> {
    sight: &'s Sight,
    may_block: bool,
    seed: u64,
    /// Set when only the leader can decide.
    lost: std::cell::Cell<bool>,
    label: std::cell::Cell<Label>,
}

impl SightView<'_> {
    fn lose(&self) -> Stop {
        self.lost.set(true);
        Stop::WouldRead
    }

    fn find(&self, key: &[u8], at: OpId) -> Result<Option<Found>, Stop> {
        let view = kvorum_engine::View::at(at.version());
        let tree = &self.sight.tree;
        let failed = |_| self.lose();
        if self.may_block {
            return with_user_key(key, |key| tree.get(key, &view)).map_err(failed);
        }
        match with_user_key(key, |key| tree.get_cached(key, &view)).map_err(failed)? {
            Cached::Ready(found) => Ok(found),
            Cached::WouldRead => Err(Stop::WouldRead),
        }
    }
}

impl View for SightView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        let sight = self.sight;
        let mut at = sight.checkpoint;
        if sight.stale.is_none() {
            let state = sight.state(key).ok_or_else(|| self.lose())?;
            if sight.labelled && state.pending != OpId::ZERO {
                self.label.set(Label::Old);
            }
            if state.committed != OpId::ZERO {
                at = state.committed;
            }
        }
        let found = self.find(key, at)?;
        if at != sight.checkpoint && found.as_ref().is_none_or(|found| found.version != at.version()) {
            // Another key has the same hash.
            return Err(self.lose());
        }
        let Some(found) = found.filter(|found| found.kind == FoundKind::Value) else { return Ok(None) };
        let has_due_times = found.tag == TAG_HASH && fields_due_from(&found.value).is_some();
        if (found.expires_at.is_some() && gone_since(found.expires_at, sight.time_ms).is_none()
            || has_due_times)
            && sight.stale.is_none()
        {
            // The key or a field may have expired by the leader's time.
            return Err(self.lose());
        }
        let (version, value, expires_at, tag) = (found.version, found.value, found.expires_at, found.tag);
        Ok(Some(Record { version, value, expires_at, tag }))
    }

    /// Only the leader knows which items below the metadata entry's version are final.
    fn element(&self, _key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        Err(self.lose())
    }

    fn elements(&self, _range: &ElementRange<'_>, _each: Visit<'_>) -> Result<(), Stop> {
        Err(self.lose())
    }

    fn next_version(&self, _key: &[u8]) -> u64 {
        0
    }

    fn seed(&self) -> u64 {
        self.seed
    }

    fn reply_bytes_max(&self) -> u64 {
        self.sight.reply_bytes_max
    }

    fn label(&self, _key: &[u8]) -> Label {
        self.label.get()
    }

    fn accesses(&self, _key: &[u8]) -> Result<u64, Stop> {
        // The leader executes most accesses, so only its count is meaningful.
        Err(self.lose())
    }
}

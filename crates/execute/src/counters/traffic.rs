//! Samples the commands of replicated namespaces for the planner: which shards they use, which boundaries
//! between shards they cross, and how long they hold the latch of their group.
//!
//! Commands are counted by the client's node, because only that node sees a whole pipeline. The crossings of a
//! script are counted where it runs, because it may use keys that it has not declared.

use crate::base::request::Request;
use crate::base::watched::Watch;
use crate::namespaces::Table;
use bytes::Bytes;
use kvorum_catalog::keys::shard_of;
use kvorum_catalog::{Mode, NamespaceId, ShardId, ShardRange, boot_time};
use kvorum_sync::Moment;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeMap;

/// One in this many events is recorded, and counts for all of them.
const SAMPLE_EVERY: u64 = 16;

/// The number of keys of one command that are examined, which bounds the cost of a sample.
const KEYS_MAX: usize = 64;

thread_local! {
    static RANDOM: Cell<u64> = const { Cell::new(0) };
}

/// Returns whether to record an event. The choice is random, because clients repeat their commands in cycles.
#[inline]
fn is_sampled() -> bool {
    let next = RANDOM.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    RANDOM.set(next);
    next <= u64::MAX / SAMPLE_EVERY
}

/// The way in which the requests of one call belong together.
#[derive(Clone, Copy)]
pub enum Unit<'w> {
    /// A pipeline. Clients of the Redis Cluster listener expect no order between groups.
    Pipeline { is_cluster_client: bool },
    /// A transaction, with its watched keys.
    Transaction(&'w [(NamespaceId, Bytes, Watch)]),
}

/// The estimated totals since the counters were last taken.
#[derive(Debug, Default)]
pub struct Totals {
    /// The number of commands by the shard of their first key.
    pub commands: BTreeMap<ShardId, u64>,
    /// The change in the number of crossing commands at the boundary before each shard. Storing differences
    /// makes a sample equally cheap however many boundaries it crosses.
    crossing_steps: BTreeMap<ShardId, i64>,
    /// The number of commands in ordered pipelines over several shards, by the lowest of those.
    pub pipelined: BTreeMap<ShardId, u64>,
    /// The time for which commands held the latch of each group, in microseconds.
    pub latch_micros: BTreeMap<ShardId, u64>,
}

impl Totals {
    /// Records that sampled `commands` have crossed all boundaries within `shards`.
    fn add_crossing(&mut self, shards: Option<ShardRange>, commands: usize) {
        let Some(shards) = shards.filter(|shards| shards.count > 1) else { return };
        let weight = commands as i64 * SAMPLE_EVERY as i64;
        for (index, step) in [(shards.first.index + 1, weight), (shards.end(), -weight)] {
            *self.crossing_steps.entry(ShardId { index, ..shards.first }).or_default() += step;
        }
    }

    /// Returns the number of commands that crossed the boundary before each shard, omitting zeros. A command crosses
    /// the boundaries between the lowest and the highest shard of its keys. The counts are the running sum of
    /// `crossing_steps`.
    pub fn crossings(&self) -> Vec<(ShardId, u64)> {
        let mut crossings = Vec::new();
        let mut count = 0;
        for ((from, step), to) in self.crossing_steps.iter().zip(self.crossing_steps.keys().skip(1)) {
            count += step;
            if count > 0 {
                crossings
                    .extend((from.index..to.index).map(|index| (ShardId { index, ..*from }, count as u64)));
            }
        }
        crossings
    }
}

/// The traffic counters of a node.
#[derive(Debug, Default)]
pub struct Traffic(Mutex<Totals>);

impl Traffic {
    /// Counts a random sample of the requests that this node's clients send to strong namespaces, so that the planner
    /// knows which shards are used together. `unit` tells whether the requests are a pipeline or a transaction. If it
    /// returns `None`, they need no leader and are not counted.
    #[inline]
    pub fn count_requests<'w>(
        &self,
        table: &Table,
        requests: &[Request<'_>],
        unit: impl FnOnce() -> Option<Unit<'w>>,
    ) {
        if is_sampled()
            && let Some(unit) = unit()
        {
            for requests in requests.chunk_by(|one, next| one.namespace == next.namespace) {
                let namespace = requests.first().and_then(|first| table.get(first.namespace.id()));
                if let Some(namespace) = namespace
                    && namespace.id().mode() == Mode::Strong
                {
                    self.record(namespace.id(), requests, unit, namespace.settings().unordered_pipelines);
                }
            }
        }
    }

    /// Adds sampled requests to the totals for the planner: the shard of each command's first key, and the shard
    /// boundaries that they cross. A transaction or an ordered pipeline crosses boundaries as a whole, and other commands
    /// do so individually, except scripts, which are counted where they run.
    #[cold]
    fn record(&self, namespace: NamespaceId, requests: &[Request<'_>], unit: Unit<'_>, is_unordered: bool) {
        let range_of = |key: &[u8]| ShardRange::from(shard_of(namespace, key));
        let (crosses_as_whole, watched) = match unit {
            Unit::Transaction(watched) => (true, watched),
            Unit::Pipeline { is_cluster_client } => {
                let is_ordered = !is_cluster_client && !is_unordered && requests.len() > 1;
                (is_ordered, &[][..])
            }
        };

        let watched = watched.iter().filter(|(id, ..)| *id == namespace).take(KEYS_MAX);
        let mut whole = watched.map(|(_, key, _)| range_of(key)).reduce(ShardRange::join);

        let mut totals = self.0.lock();
        let mut commands = 0;
        for Request { spec, args, .. } in requests {
            let mut ranges = spec.keys_of(*args).take(KEYS_MAX).map(range_of);
            // A script without declared keys is sent to the shard of the empty key.
            let Some(first) = ranges.next().or_else(|| spec.runs_scripts().then(|| range_of(b""))) else {
                continue;
            };

            *totals.commands.entry(first.first).or_default() += SAMPLE_EVERY;
            let used = ranges.fold(first, ShardRange::join);
            whole = Some(whole.map_or(used, |whole| whole.join(used)));
            commands += 1;

            if !crosses_as_whole && !spec.runs_scripts() {
                totals.add_crossing(Some(used), 1);
            }
        }

        if crosses_as_whole {
            totals.add_crossing(whole, commands);
            if let (Unit::Pipeline { .. }, Some(ShardRange { first, count: 2.. })) = (unit, whole) {
                *totals.pipelined.entry(first).or_default() += commands as u64 * SAMPLE_EVERY;
            }
        }
    }

    /// Begins to collect the shards that a script uses, if it runs on a group's leader and is sampled. The range starts
    /// with the shards of its `declared` keys. A script without any is sent to the shard of the empty key.
    pub(crate) fn sample_script<'k>(
        &self,
        namespace: NamespaceId,
        is_on_leader: bool,
        declared: impl IntoIterator<Item = &'k &'k [u8]>,
    ) -> ScriptSample<'_> {
        let shards = (is_on_leader && is_sampled()).then(|| {
            let range_of = |key: &[u8]| ShardRange::from(shard_of(namespace, key));
            let ranges = declared.into_iter().take(KEYS_MAX).map(|key| range_of(key));
            ranges.reduce(ShardRange::join).unwrap_or_else(|| range_of(b""))
        });
        ScriptSample { traffic: self, namespace, shards: Cell::new(shards) }
    }

    /// Measures the time from `since` until the result is dropped as time under the latch of `group`.
    #[inline]
    pub fn time_latch(&self, group: ShardId, since: Moment) -> Option<LatchTimer<'_>> {
        is_sampled().then(|| LatchTimer { traffic: self, group, since })
    }

    /// Returns the totals and resets them.
    pub fn take(&self) -> Totals {
        std::mem::take(&mut self.0.lock())
    }
}

/// The shards that a running script has used so far.
pub(crate) struct ScriptSample<'t> {
    traffic: &'t Traffic,
    namespace: NamespaceId,
    /// `None` if the script is not sampled.
    shards: Cell<Option<ShardRange>>,
}

impl ScriptSample<'_> {
    /// Records that the script has used `key`.
    pub(crate) fn add(&self, key: &[u8]) {
        if let Some(shards) = self.shards.get() {
            self.shards.set(Some(shards.join(shard_of(self.namespace, key).into())));
        }
    }

    /// Counts the script. A run that has to be repeated must not call this.
    pub(crate) fn finish(&self) {
        if let Some(shards) = self.shards.get() {
            self.traffic.0.lock().add_crossing(Some(shards), 1);
        }
    }
}

/// A running measurement of the time under a group's latch.
pub struct LatchTimer<'t> {
    traffic: &'t Traffic,
    group: ShardId,
    since: Moment,
}

impl Drop for LatchTimer<'_> {
    fn drop(&mut self) {
        let micros = boot_time::now().micros_since(self.since);
        *self.traffic.0.lock().latch_micros.entry(self.group).or_default() += micros * SAMPLE_EVERY;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_model::{Args, resolve};

    const ZERO: NamespaceId = NamespaceId::ZERO;
    const PIPELINE: Unit<'_> = Unit::Pipeline { is_cluster_client: false };

    /// Returns the number of commands that cross the boundaries before the shards 3, 4, 7, 8 and 15. The keys `b`,
    /// `c` and `a` are in the shards 3, 7 and 15.
    fn crossed(traffic: &Traffic) -> [u64; 5] {
        let all: BTreeMap<_, _> = traffic.take().crossings().into_iter().collect();
        [3, 4, 7, 8, 15].map(|index| all.get(&ShardId::of(ZERO, index)).copied().unwrap_or(0))
    }

    #[test]
    fn commands_cross_the_boundaries_between_the_keys_that_must_be_used_together() {
        let watched = [(ZERO, Bytes::from("a"), Watch::ABSENT)];
        for (lines, unit, is_unordered, expected) in [
            ("MSET c 1 b 2", PIPELINE, false, [0, 1, 1, 0, 0]),
            ("GET b,GET a", PIPELINE, false, [0, 2, 2, 2, 2]),
            ("MGET b a,MGET c a", PIPELINE, true, [0, 1, 1, 2, 2]),
            ("GET b,PING,SET c 1", PIPELINE, false, [0, 2, 2, 0, 0]),
            ("GET b,SET c 1", PIPELINE, true, [0; 5]),
            ("GET b,SET c 1", Unit::Pipeline { is_cluster_client: true }, false, [0; 5]),
            ("GET c", Unit::Transaction(&watched), true, [0, 0, 0, 1, 1]),
            ("EVAL return 2 a b", PIPELINE, false, [0; 5]),
        ] {
            let words: Vec<Vec<&[u8]>> =
                lines.split(',').map(|line| line.split(' ').map(str::as_bytes).collect()).collect();
            let request = |args| Request { namespace: ZERO, spec: resolve(args).unwrap(), args };
            let requests: Vec<_> = words.iter().map(|words| request(Args::new(words))).collect();
            let traffic = Traffic::default();
            traffic.record(ZERO, &requests, unit, is_unordered);
            assert_eq!(crossed(&traffic), expected.map(|count| count * SAMPLE_EVERY), "{lines}");
        }
    }

    #[test]
    fn samples_estimate_the_crossings_of_scripts_that_take_turns() {
        let traffic = Traffic::default();
        for _ in 0..20_000 {
            let sample = traffic.sample_script(ZERO, true, &[&b"b"[..]]);
            sample.add(b"c");
            sample.finish();
            traffic.sample_script(ZERO, true, &[&b"c"[..], b"a"]).finish();
        }
        let [outside, inside @ ..] = crossed(&traffic);
        assert!(outside == 0 && inside.iter().all(|count| count.abs_diff(20_000) < 2_000), "{inside:?}");
    }
}

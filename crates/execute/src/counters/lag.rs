//! Tracks the replication lag of followers in the shards that this node leads. Sampled once a second.

use kvorum_catalog::ShardId;
use kvorum_sync::StoreId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// One sample of a replica's lag in a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LagSample {
    pub shard: ShardId,
    pub store: StoreId,
    /// Whether the replica has all log entries except those in flight.
    pub is_caught_up: bool,
    /// The number of log items that the replica has not acknowledged.
    pub lacks: u64,
}

/// The maximum lag per namespace and node, in time and in items. The two maxima may come from different
/// shards.
pub(crate) type MaxLags = BTreeMap<(u16, StoreId), (Duration, u64)>;

/// The replication lag of the followers in the shards that this node leads, as of the last sample.
#[derive(Default)]
pub struct Lags(Mutex<State>);

#[derive(Default)]
struct State {
    /// For each lagging replica, the time since which it has lacked more than the log entries in flight.
    behind: BTreeMap<(ShardId, StoreId), Duration>,
    worst: MaxLags,
}

impl Lags {
    /// Returns the maximum lags of the last sample.
    pub fn worst(&self) -> MaxLags {
        self.0.lock().worst.clone()
    }

    /// Records a sample of the replicas of the shards that this node leads. It replaces the previous sample, but a
    /// replica that is still behind keeps the time at which it fell behind.
    pub fn look(&self, now: Duration, members: &[LagSample]) {
        let mut state = self.0.lock();
        let before = std::mem::take(&mut *state);

        for LagSample { shard, store, is_caught_up, lacks } in members {
            let since = before.behind.get(&(*shard, *store)).copied().unwrap_or(now);
            let lag = if *is_caught_up { Duration::ZERO } else { now.saturating_sub(since) };
            if !is_caught_up {
                state.behind.insert((*shard, *store), since);
            }

            let (time, items) = state.worst.entry((shard.namespace, *store)).or_default();
            *time = lag.max(*time);
            *items = (*items).max(*lacks);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_catalog::testing::shard_id;

    #[test]
    fn a_lag_lasts_until_the_member_has_caught_up() {
        let (lags, store) = (Lags::default(), StoreId(2));
        let shards = [shard_id(1), shard_id(2)];
        let look = |second: u64, caught_up: [bool; 2]| {
            let seen = |(shard, is_caught_up): (&ShardId, bool)| {
                let lacks = if is_caught_up { 1 } else { 10 * u64::from(shard.index) };
                LagSample { shard: *shard, store, is_caught_up, lacks }
            };
            let members: Vec<_> = shards.iter().zip(caught_up).map(seen).collect();
            lags.look(Duration::from_secs(second), &members);
            lags.worst()[&(shards[0].namespace, store)].0.as_secs()
        };
        assert_eq!([look(1, [true, true]), look(2, [true, false]), look(5, [false, false])], [0, 0, 3]);
        assert_eq!(lags.worst()[&(shards[0].namespace, store)].1, 20, "of the worst shard");
        assert_eq!([look(6, [false, true]), look(7, [true, true]), look(8, [false, true])], [1, 0, 0]);
        lags.look(Duration::from_secs(9), &[]);
        assert!(lags.worst().is_empty(), "another node leads");
    }
}

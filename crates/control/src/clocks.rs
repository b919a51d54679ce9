//! Detects wrong wall clocks by comparing the readings in heartbeats. A clock counts as wrong only if it
//! differs from a majority of all nodes whose clocks agree, so a single node cannot declare the others wrong.
//!
//! A clock is identified by its *origin*: the Unix time at which, according to this clock, the machine
//! booted. The origin is constant while the clock runs, and moves when the clock is stepped.

use kvorum_catalog::clock::{BASE_UNIX_MS, Reading, Time};
use kvorum_sync::StoreId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of heartbeats sampled per node. The sample with the shortest round trip is used.
const SAMPLES: usize = 8;

/// The clock readings in a heartbeat, in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockReport {
    /// The node's wall clock, Unix time.
    pub unix_ms: u64,
    /// The node's boot clock, which cannot be set.
    pub boot_ms: u64,
    /// The sender's estimate of each other node's boot clock, assuming that its last heartbeat arrived
    /// instantly. The receiver derives the round-trip time from it.
    pub heard: Vec<(StoreId, u64)>,
    /// The current Unix time according to the last agreement of a majority of nodes, if there was one since
    /// the node started.
    pub agreed_ms: Option<u64>,
    /// The latest Unix time recorded in the node's store at startup.
    pub stored_ms: u64,
    /// Whether the node's wall clock has not been stepped for a long time.
    pub is_steady: bool,
}

/// The clock readings of the local node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalClock {
    pub store: StoreId,
    pub reading: Reading,
    /// The clock origin (the Unix time at which this machine booted) that a majority of all nodes last agreed
    /// on.
    pub agreed_ms: Option<u64>,
    pub stored_ms: u64,
    pub is_steady: bool,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    origin_ms: u64,
    /// The round-trip time to the other node in milliseconds: the transit time of its heartbeat plus that of
    /// the preceding heartbeat in the other direction.
    round_ms: u64,
}

#[derive(Debug, Default)]
struct PeerClock {
    /// The other node's boot clock as sent in its last heartbeat.
    sent_boot_ms: u64,
    /// This node's boot clock when that heartbeat arrived.
    arrived_boot_ms: u64,
    samples: VecDeque<Sample>,
    /// This machine's boot time in Unix milliseconds, derived from the majority-agreed time that the other
    /// node reported.
    agreed_ms: Option<u64>,
    stored_ms: u64,
    is_steady: bool,
}

/// The clocks of the other nodes, as this node sees them.
#[derive(Debug, Default)]
pub(crate) struct Clocks(BTreeMap<StoreId, PeerClock>);

/// The result of comparing the nodes' clocks.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ClockComparison {
    /// The Unix time at which this machine booted, according to the median of the nodes' wall clocks.
    pub origin_ms: u64,
    /// How many milliseconds each clock is ahead of the median.
    pub ahead_ms: BTreeMap<StoreId, i64>,
    /// The nodes whose clocks differ from the median by more than the allowed skew.
    pub differ: BTreeSet<StoreId>,
    /// Whether the clocks of a majority of all nodes agree. If so, the other clocks are wrong.
    pub has_majority: bool,
    /// Whether a majority of all nodes have clocks that agree and have not been stepped for a long time.
    pub is_steady: bool,
    /// Whether the clocks of more than half of all nodes are known.
    pub is_known: bool,
    /// The Unix time of this machine's boot to assume while no majority of clocks agrees: from an earlier
    /// agreement that another node remembers, or else the most plausible one.
    pub likely_ms: Option<u64>,
}

impl ClockComparison {
    /// Returns the nodes whose clocks are wrong.
    pub fn off(&self) -> BTreeSet<StoreId> {
        if self.has_majority { self.differ.clone() } else { BTreeSet::new() }
    }

    /// Returns whether clocks differ and no majority decides which are right.
    pub fn is_undecided(&self) -> bool {
        !self.has_majority && !self.differ.is_empty()
    }
}

impl Clocks {
    /// Records a heartbeat received at `boot_ms` on this node's boot clock. Returns whether the sender is
    /// waiting for this node's next heartbeat, because it knows nothing of this clock yet.
    pub(crate) fn heard(&mut self, me: StoreId, from: StoreId, report: &ClockReport, boot_ms: u64) -> bool {
        let other = self.0.entry(from).or_default();
        if report.boot_ms < other.sent_boot_ms {
            // The heartbeat arrived out of order, or the sender's machine has rebooted.
            other.samples.clear();
        }
        other.sent_boot_ms = report.boot_ms;
        other.arrived_boot_ms = boot_ms;

        // The sender echoes this node's boot clock, advanced by the time for which it held the reading. The
        // echo is therefore behind by one round trip.
        let Some((_, echo)) = report.heard.iter().find(|(store, _)| *store == me) else { return true };
        let round_ms = boot_ms.saturating_sub(*echo);
        // Converts a time of the sender, half a round trip old, to the Unix time of this machine's boot.
        let origin_of = |unix_ms: u64| unix_ms.saturating_add(round_ms / 2).saturating_sub(boot_ms);
        let origin_ms = origin_of(report.unix_ms);
        other.agreed_ms = report.agreed_ms.map(origin_of);
        other.stored_ms = report.stored_ms;
        other.is_steady = report.is_steady;

        if other.samples.len() == SAMPLES {
            other.samples.pop_front();
        }
        other.samples.push_back(Sample { origin_ms, round_ms });
        false
    }

    /// Removes the clocks of all nodes for which `stays` returns `false`.
    pub(crate) fn retain(&mut self, stays: impl Fn(StoreId) -> bool) {
        self.0.retain(|store, _| stays(*store));
    }

    /// Returns the clock readings for this node's next heartbeat.
    pub(crate) fn report(&self, own: LocalClock) -> ClockReport {
        let Reading { boot_ms, unix_ms } = own.reading;
        // Estimates another node's boot clock: its last reading, plus the time since that arrived.
        let echo = |other: &PeerClock| other.sent_boot_ms + boot_ms.saturating_sub(other.arrived_boot_ms);
        ClockReport {
            unix_ms,
            boot_ms,
            heard: self.0.iter().map(|(store, other)| (*store, echo(other))).collect(),
            agreed_ms: own.agreed_ms.map(|origin_ms| origin_ms.saturating_add(boot_ms)),
            stored_ms: own.stored_ms,
            is_steady: own.is_steady,
        }
    }

    /// Compares the clocks of the `alive` nodes with this node's. `nodes` is the size of the cluster. A clock
    /// differs if it is further from the median than `skew_ms` plus the uncertainty of the measurement.
    ///
    /// Clocks are compared by their origin: the Unix time at which, according to that clock, this machine
    /// booted.
    pub(crate) fn compare(
        &self,
        own: LocalClock,
        alive: &[StoreId],
        nodes: usize,
        skew_ms: u64,
    ) -> ClockComparison {
        let me = own.store;
        let origin_ms = own.reading.origin_ms();

        // Use the sample with the shortest round trip, and the newest one on a tie.
        let quickest =
            |other: &PeerClock| other.samples.iter().rev().copied().min_by_key(|sample| sample.round_ms);
        let others = self.0.iter().filter(|(store, _)| **store != me && alive.contains(store));
        let mut known: Vec<(StoreId, Sample)> =
            others.filter_map(|(store, other)| Some((*store, quickest(other)?))).collect();
        known.push((me, Sample { origin_ms, round_ms: 0 }));
        known.sort_by_key(|(_, sample)| sample.origin_ms);
        let median =
            known.get((known.len() - 1) / 2).map_or(Sample { origin_ms, round_ms: 0 }, |(_, median)| *median);

        let differs = |sample: &Sample| {
            let allowed = skew_ms + (sample.round_ms + median.round_ms) / 2;
            sample.origin_ms.abs_diff(median.origin_ms) > allowed
        };
        let differ: BTreeSet<StoreId> =
            known.iter().filter(|(_, sample)| differs(sample)).map(|(store, _)| *store).collect();

        let ahead = |sample: &Sample| sample.origin_ms.cast_signed() - median.origin_ms.cast_signed();
        // This node has no entry among the peers.
        let is_steady = |store: &StoreId| self.0.get(store).map_or(own.is_steady, |other| other.is_steady);
        let agrees_steadily = |(store, _): &&(StoreId, Sample)| !differ.contains(store) && is_steady(store);

        // In case no majority agrees, the likeliest origin is that of an earlier agreement which another node
        // remembers, and otherwise that of the earliest plausible clock.
        let is_known = known.len() * 2 > nodes;
        let agreed = known.iter().filter_map(|(store, _)| self.0.get(store)?.agreed_ms).min();
        let earliest = || if is_known { self.earliest(own, &known, skew_ms) } else { None };

        ClockComparison {
            origin_ms: median.origin_ms,
            ahead_ms: known.iter().map(|(store, sample)| (*store, ahead(sample))).collect(),
            has_majority: (known.len() - differ.len()) * 2 > nodes,
            is_steady: known.iter().filter(agrees_steadily).count() * 2 > nodes,
            is_known,
            likely_ms: agreed.or_else(earliest),
            differ,
        }
    }

    /// Returns this machine's boot time according to the earliest wall clock in the sorted list `known` that
    /// is not behind the latest time recorded in the nodes' stores. This way a fast clock expires no keys,
    /// and a clock that was reset by a reboot is skipped.
    fn earliest(&self, own: LocalClock, known: &[(StoreId, Sample)], skew_ms: u64) -> Option<u64> {
        let stored = |store: &StoreId| self.0.get(store).map_or(own.stored_ms, |other| other.stored_ms);
        let stored_ms = known.iter().map(|(store, _)| stored(store)).max()?.max(BASE_UNIX_MS);
        let least_ms = stored_ms.saturating_sub(own.reading.boot_ms + Time::lead_ms(skew_ms));
        known.iter().map(|(_, sample)| sample.origin_ms).find(|origin_ms| *origin_ms >= least_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SKEW: u64 = 500;
    const HOUR: i64 = 3_600_000;
    const RIGHT: u64 = 1_780_000_000_000;

    /// Nodes 0, 1, … whose wall clocks are `ahead_ms` ahead, after some heartbeats that took `delay_ms` each.
    struct World {
        ahead_ms: Vec<i64>,
        clocks: Vec<Clocks>,
        agreed_ms: Vec<Option<u64>>,
        stored_ms: u64,
        is_steady: Vec<bool>,
        now_ms: u64,
        delay_ms: u64,
    }

    impl World {
        fn new(ahead_ms: &[i64], delay_ms: u64) -> World {
            let mut world = World {
                ahead_ms: ahead_ms.to_vec(),
                clocks: ahead_ms.iter().map(|_| Clocks::default()).collect(),
                agreed_ms: vec![None; ahead_ms.len()],
                stored_ms: RIGHT,
                is_steady: vec![true; ahead_ms.len()],
                now_ms: 50_000,
                delay_ms,
            };
            world.heartbeat(3);
            world
        }

        fn reading(&self, node: usize) -> Reading {
            // Machines were started at different times.
            let boot_ms = self.now_ms + 1_000_000 * node as u64;
            Reading { boot_ms, unix_ms: (RIGHT + self.now_ms).saturating_add_signed(self.ahead_ms[node]) }
        }

        fn own(&self, node: usize) -> LocalClock {
            let (agreed_ms, is_steady) = (self.agreed_ms[node], self.is_steady[node]);
            let (store, reading) = (StoreId(node as u64), self.reading(node));
            LocalClock { store, reading, agreed_ms, stored_ms: self.stored_ms, is_steady }
        }

        fn compare(&self, node: usize, alive: &[StoreId], nodes: usize) -> ClockComparison {
            self.clocks[node].compare(self.own(node), alive, nodes, SKEW)
        }

        fn heartbeat(&mut self, times: usize) {
            for _ in 0..times {
                for from in 0..self.clocks.len() {
                    let told = self.clocks[from].report(self.own(from));
                    self.now_ms += self.delay_ms;
                    for to in (0..self.clocks.len()).filter(|to| *to != from) {
                        let boot_ms = self.reading(to).boot_ms;
                        self.clocks[to].heard(StoreId(to as u64), StoreId(from as u64), &told, boot_ms);
                    }
                }
                self.now_ms += 150;
            }
        }

        /// Returns the nodes whose clocks are wrong, and asserts that all nodes agree on them.
        fn off(&self, alive: &[u64], nodes: usize) -> Option<Vec<u64>> {
            let alive: Vec<StoreId> = alive.iter().copied().map(StoreId).collect();
            let mut all = alive.iter().map(|me| {
                let compared = self.compare(me.0 as usize, &alive, nodes);
                compared.has_majority.then(|| compared.off().iter().map(|store| store.0).collect::<Vec<_>>())
            });
            let first = all.next().unwrap();
            assert!(all.all(|other| other == first), "nodes judge differently");
            first
        }
    }

    #[test]
    fn a_clock_is_wrong_if_it_differs_from_a_majority_of_all_nodes() {
        assert_eq!(World::new(&[0, 2 * HOUR, 0], 1).off(&[0, 1, 2], 3), Some(vec![1]));
        assert_eq!(World::new(&[-2 * HOUR, 0, 0], 1).off(&[0, 1, 2], 3), Some(vec![0]));
        assert_eq!(World::new(&[0, 400, -300], 1).off(&[0, 1, 2], 3), Some(vec![]));
        assert_eq!(World::new(&[0, 0, 0, 240 * HOUR], 1).off(&[0, 1, 2, 3], 4), Some(vec![3]));
        assert_eq!(World::new(&[0], 1).off(&[0], 1), Some(vec![]));
        assert_eq!(World::new(&[0, 0, HOUR], 1).off(&[0, 1], 3), Some(vec![]), "one is dead");
    }

    #[test]
    fn without_a_majority_no_clock_counts_as_wrong() {
        assert_eq!(World::new(&[0, HOUR], 1).off(&[0, 1], 2), None);
        assert_eq!(World::new(&[0, HOUR, 0], 1).off(&[0, 1], 3), None);
        assert_eq!(World::new(&[0, 0, HOUR, HOUR], 1).off(&[0, 1, 2, 3], 4), None);
        assert_eq!(World::new(&[0, HOUR, 2 * HOUR], 1).off(&[0, 1, 2], 3), None);
    }

    /// Regression test: one of two nodes started with a clock that was hours ahead, so keys in the shards
    /// that it led expired too early. Here both clocks are ahead, but node 0 remembers the time that the
    /// cluster agreed on earlier.
    #[test]
    fn a_started_node_gets_the_time_on_which_the_others_agreed() {
        let mut world = World::new(&[3 * HOUR, 2 * HOUR], 1);
        let alive = [StoreId(0), StoreId(1)];
        world.agreed_ms[0] = Some(world.reading(0).origin_ms() - 3 * HOUR as u64);
        world.heartbeat(1);
        let compared = world.compare(1, &alive, 2);
        assert!(compared.is_known && !compared.has_majority && compared.is_undecided());
        let right_ms = world.reading(1).origin_ms() - 2 * HOUR as u64;
        assert!(compared.likely_ms.unwrap().abs_diff(right_ms) < 5);
    }

    /// Regression test: after all three nodes had stopped and only two had restarted, one of the two led
    /// shards with a wrong clock.
    #[test]
    fn without_a_majority_the_earliest_clock_after_the_stored_time_is_used() {
        let likely = |ahead_ms: &[i64], alive: &[u64]| {
            let world = World::new(ahead_ms, 1);
            let alive: Vec<StoreId> = alive.iter().copied().map(StoreId).collect();
            // Compare the clocks as node 0 sees them. The true Unix time of its boot is `RIGHT`.
            let origin_ms = world.compare(0, &alive, 3).likely_ms?;
            Some(origin_ms.cast_signed() - RIGHT.cast_signed())
        };
        assert!(likely(&[2 * HOUR, 0, 0], &[0, 1]).unwrap().abs() < 5);
        assert!(likely(&[-20_000 * HOUR, HOUR, 0], &[0, 1]).unwrap().abs_diff(HOUR) < 5);
        assert_eq!(likely(&[-20_000 * HOUR, -HOUR, 0], &[0, 1]), None, "each goes by its own");
        assert_eq!(likely(&[2 * HOUR, 0, 0], &[0]), None, "more may come");
    }

    #[test]
    fn time_is_steady_only_if_a_majority_of_clocks_is_steady() {
        let mut world = World::new(&[0, 0, HOUR], 1);
        let alive = [0, 1, 2].map(StoreId);
        assert!(world.compare(0, &alive, 3).is_steady);
        world.is_steady[1] = false;
        world.heartbeat(1);
        let compared = world.compare(0, &alive, 3);
        assert!(compared.has_majority && !compared.is_steady, "the third one is wrong");
    }

    #[test]
    fn the_first_heartbeat_of_a_node_is_answered_immediately() {
        let mut clocks = Clocks::default();
        let (me, other) = (StoreId(0), StoreId(1));
        let told = ClockReport { unix_ms: RIGHT, boot_ms: 5, ..ClockReport::default() };
        assert!(clocks.heard(me, other, &told, 7));
        let alive = [me, other];
        let own = LocalClock {
            store: me,
            reading: Reading { boot_ms: 8, unix_ms: RIGHT },
            agreed_ms: None,
            stored_ms: RIGHT,
            is_steady: true,
        };
        assert!(!clocks.compare(own, &alive, 2, SKEW).is_known);
        assert!(!clocks.heard(me, other, &ClockReport { heard: vec![(me, 8)], ..told }, 9));
        assert!(clocks.compare(own, &alive, 2, SKEW).is_known);
    }

    #[test]
    fn slow_heartbeats_make_no_clock_wrong() {
        assert_eq!(World::new(&[0, 0, 0], 2_000).off(&[0, 1, 2], 3), Some(vec![]));
        assert_eq!(World::new(&[0, HOUR, 0], 2_000).off(&[0, 1, 2], 3), Some(vec![1]));
    }

    #[test]
    fn a_stepped_clock_counts_as_wrong_until_it_is_corrected() {
        let mut world = World::new(&[0, 0, 0], 5);
        for (ahead_ms, off) in [(2 * HOUR, vec![0]), (0, vec![]), (-HOUR, vec![0]), (0, vec![])] {
            world.ahead_ms[0] = ahead_ms;
            world.heartbeat(SAMPLES);
            assert_eq!(world.off(&[0, 1, 2], 3), Some(off));
        }
    }
}

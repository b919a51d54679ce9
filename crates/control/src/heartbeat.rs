//! The information that a node sends to the control plane: heartbeats, and reports from its replicas.
//! No decisions are made here.

use crate::available::AvailableReport;
use crate::clocks::ClockReport;
use crate::decommission::Remaining;
use crate::load_report::LoadReport;
use crate::map::{Map, ShardId};
use crate::replica_report::ReplicaReport;
use kvorum_catalog::problem::Problem;
use kvorum_sync::{Ask, Epoch, OpId, StoreId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of group reports in one heartbeat. The rest are sent once the cluster map reflects the
/// first ones.
pub(crate) const HEARTBEAT_REPORTS_MAX: usize = 4096;

/// A missing-leader report or a nomination request expires unless it is repeated within this time.
pub(crate) const REPORT_LIFE_MICROS: u64 = 600_000;

/// A report from this node or one of its replicas. Reports are cheap and may be repeated freely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the documentation of each variant covers its fields")]
pub enum Report {
    /// The local replica leads in this epoch. The report is resent automatically until the map reflects it.
    Led { shard: ShardId, epoch: Epoch },
    /// The local replica asks the control plane to nominate a leader for the group, in an epoch above
    /// `above`. Repeat the report while it applies: it expires `REPORT_LIFE_MICROS` after the last time.
    Wants { shard: ShardId, above: Epoch, why: Ask },
    /// The local replica has lost contact with the leader of this epoch, and has the group's log up to `at`
    /// (zero if unknown). Only for groups with work in flight, because idle ones send nothing. Repeat the
    /// report while it applies.
    LeaderMissing { shard: ShardId, epoch: Epoch, at: OpId },
    /// The leader of this epoch has found that this learner has caught up and can become a member.
    LearnerReady { shard: ShardId, epoch: Epoch, store: StoreId },
    /// The recent sync latency of the local store, and whether it rejects writes (poisoned or full).
    #[serde(rename = "Disk")]
    StoreState { sync_micros: u64, halted: bool },
    /// The data of available namespaces that this node still holds while it is being decommissioned.
    #[serde(rename = "Keeping")]
    Remaining(Option<Remaining>),
    /// Whether a replica on this node is catching up.
    Behind(bool),
    /// The problems of this node, so that the status pages of other nodes can show them.
    Problems(Vec<Problem>),
    /// The state of this node's replicas.
    Replicas(ReplicaReport),
    /// The group is sealed (closed to commands for a split or merge), and the local replica has durably
    /// applied its whole log in this epoch. The report is resent automatically while the group is sealed.
    Sealed { shard: ShardId, epoch: Epoch },
    /// The cluster version that this node has durably recorded in its store.
    StoredVersion(u16),
    /// The state of this node's replicas of available namespaces.
    Available(AvailableReport),
    /// This node uses the namespaces of this version of the map. `is_awaited` says that they have just changed, so
    /// that the node which changed them is waiting for this report.
    Applied { version: u64, is_awaited: bool },
}

/// The complete state of a node, as far as the control plane needs it. Each heartbeat replaces the previous
/// one, so losing one is harmless.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    /// A random number that the sender chooses each time its process starts.
    pub boot: u64,
    /// The heartbeat's sequence number within one run of the sender's process. A heartbeat that arrives out
    /// of order is dropped.
    pub number: u64,
    /// The nodes whose heartbeats the sender receives.
    pub hears: Vec<StoreId>,
    pub sync_micros: u64,
    /// The time that the sender takes to make an entry of the control plane's log durable.
    #[serde(default)]
    pub control_sync_micros: u64,
    /// Whether the sender's store rejects writes, in which case it should lead nothing.
    #[serde(default)]
    pub halted: bool,
    /// Whether the sender is catching up. A group that it was nominated to lead would be unavailable until it
    /// has caught up.
    #[serde(default)]
    pub behind: bool,
    /// Whether the sender only waits for the permission to stop before it is stopped from outside.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_terminating: bool,
    /// The nodes to which the sender's link is too narrow for its data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub congested: Vec<StoreId>,
    pub map_version: u64,
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// The data still to be handed off, while the sender is being decommissioned.
    #[serde(default, rename = "keeping")]
    pub remaining: Option<Remaining>,
    /// The sender's clock readings.
    pub clock: Option<ClockReport>,
    pub reports: Vec<Report>,
    /// The sender's protocol version.
    pub protocol: u16,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
    /// `host:port` of the sender's Sentinel listener; empty if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sentinel: String,
    /// `host:port` of the sender's listener that reports the role of a replica; empty if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub resp_replica: String,
    /// The last durable write-ahead log sequence of the sender's store. If the store later opens with a lower
    /// one, it was rolled back.
    #[serde(default)]
    pub synced: u64,
    #[serde(default, skip_serializing_if = "ReplicaReport::is_empty")]
    pub replicas: ReplicaReport,
    pub available: Option<AvailableReport>,
    /// The version of the map whose namespaces the sender uses.
    pub applied_version: u64,
    /// The cluster version that the sender has recorded in its store; 0 until it has applied a map.
    pub stored_version: u16,
    /// A new measurement of the load. Unlike the other fields, the previous one stays valid if this is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<LoadReport>,
}

/// The age at which a [`Report::StoreState`] is overdue. A node renews it several times a second.
const STORE_REPORT_DUE_MICROS: u64 = 1_000_000;

/// The reports of this node that the map does not reflect yet.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    led: BTreeMap<ShardId, Epoch>,
    ready: BTreeMap<(ShardId, StoreId), Epoch>,
    /// The requests for a nomination: the epoch to exceed, the reason, and the time of the report.
    wants: BTreeMap<ShardId, (Epoch, Ask, u64)>,
    /// The missing leaders: their epoch, the local log position, and the time of the report.
    missing: BTreeMap<ShardId, (Epoch, OpId, u64)>,
    sync_micros: u64,
    /// The time of the last [`Report::StoreState`].
    store_reported_at: Option<u64>,
    halted: bool,
    remaining: Option<Remaining>,
    behind: bool,
    problems: Vec<Problem>,
    pub(crate) replicas: ReplicaReport,
    pub(crate) available: AvailableReport,
    pub(crate) applied_version: u64,
    sealed: BTreeMap<ShardId, Epoch>,
    pub(crate) stored_version: u16,
    /// The measurement of the load that has not been sent yet.
    pub(crate) load: Option<LoadReport>,
}

impl Reports {
    /// Stores a report for the next heartbeats, at the time `now` in microseconds. Returns whether a heartbeat should
    /// be sent immediately, because the report has urgent news. Repetitions and measurements wait for the regular
    /// heartbeat.
    pub(crate) fn add(&mut self, report: &Report, now: u64) -> bool {
        match *report {
            Report::Led { shard, epoch } => self.led.insert(shard, epoch) != Some(epoch),
            Report::Sealed { shard, epoch } => self.sealed.insert(shard, epoch) != Some(epoch),
            Report::StoredVersion(version) => std::mem::replace(&mut self.stored_version, version) != version,
            Report::LearnerReady { shard, epoch, store } => {
                self.ready.insert((shard, store), epoch) != Some(epoch)
            }
            Report::Wants { shard, above, why } => {
                let before = self.wants.insert(shard, (above, why, now));
                before.is_none_or(|(epoch, ask, _)| (epoch, ask) != (above, why))
            }
            Report::LeaderMissing { shard, epoch, at } => {
                let before = self.missing.insert(shard, (epoch, at, now));
                before.is_none_or(|(known, _, _)| known != epoch)
            }
            Report::StoreState { sync_micros, halted } => {
                self.sync_micros = sync_micros;
                self.store_reported_at = Some(now);
                std::mem::replace(&mut self.halted, halted) != halted
            }
            Report::Remaining(ref remaining) => {
                let is_news = self.remaining != *remaining;
                self.remaining.clone_from(remaining);
                is_news
            }
            Report::Replicas(ref replicas) => {
                let before = std::mem::replace(&mut self.replicas, replicas.bounded());
                before.damaged != self.replicas.damaged
                    || before.has_full_disk() != self.replicas.has_full_disk()
            }
            Report::Available(ref available) => {
                std::mem::replace(&mut self.available, available.clone()) != *available
            }
            Report::Applied { version, is_awaited } => {
                self.applied_version = self.applied_version.max(version);
                is_awaited
            }
            Report::Behind(behind) => {
                self.behind = behind;
                false
            }
            Report::Problems(ref problems) => {
                self.problems.clone_from(problems);
                false
            }
        }
    }

    /// The sync latency of the local disk, as last reported. The age of an overdue report counts as a latency,
    /// because the thread that reports also drives the replicas. Whatever blocks it, the node should not lead.
    pub(crate) fn sync_micros(&self, now: u64) -> u64 {
        let age = self.store_reported_at.map_or(0, |reported_at| now.saturating_sub(reported_at));
        if age < STORE_REPORT_DUE_MICROS { self.sync_micros } else { self.sync_micros.max(age) }
    }

    /// Whether the local store rejects writes, as last reported.
    pub(crate) fn halted(&self) -> bool {
        self.halted
    }

    /// The data of available namespaces that this node still holds, as last reported.
    pub(crate) fn remaining(&self) -> Option<Remaining> {
        self.remaining.clone()
    }

    /// Whether a replica on this node is catching up, as last reported.
    pub(crate) fn behind(&self) -> bool {
        self.behind
    }

    /// The problems of this node, as last reported.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.problems.clone()
    }

    /// Drops the reports that the map now reflects, that are outdated, or that were not repeated in time.
    pub(crate) fn prune(&mut self, map: &Map, now: u64) {
        let epoch_of = |shard: &ShardId| map.groups.get(shard).map(|row| row.register.epoch());
        // A leader keeps reporting until the map shows it as leading, also while this map lacks its epoch.
        self.led.retain(|shard, epoch| {
            map.groups.get(shard).is_some_and(|row| row.register.epoch() == *epoch && !row.is_led())
                || epoch_of(shard).is_some_and(|known| known < *epoch)
        });

        // A learner's readiness matters only in the epoch of the report, and until it is no longer a learner.
        self.ready.retain(|(shard, store), epoch| {
            map.groups
                .get(shard)
                .is_some_and(|row| row.register.epoch() == *epoch && row.learners.contains(*store))
        });

        // A replica reports its complete log for as long as the group is sealed and has no later epoch.
        self.sealed.retain(|shard, epoch| {
            map.groups.get(shard).is_some_and(|row| row.sealed_in.is_some() && row.register.epoch() <= *epoch)
        });

        // A nomination in a later epoch answers both a request for one and the report of a missing leader.
        let is_fresh = |reported_at: u64| now.saturating_sub(reported_at) < REPORT_LIFE_MICROS;
        self.wants.retain(|shard, (above, _, reported_at)| {
            is_fresh(*reported_at) && epoch_of(shard).is_some_and(|known| known <= *above)
        });
        self.missing.retain(|shard, (epoch, _, reported_at)| {
            is_fresh(*reported_at) && epoch_of(shard).is_some_and(|known| known <= *epoch)
        });
    }

    /// Returns the reports for the next heartbeat, most urgent first.
    pub(crate) fn list(&self) -> Vec<Report> {
        let wants = self.wants.iter().map(|(&shard, &(above, why, _))| Report::Wants { shard, above, why });
        let missing =
            self.missing.iter().map(|(&shard, &(epoch, at, _))| Report::LeaderMissing { shard, epoch, at });
        let led = self.led.iter().map(|(&shard, &epoch)| Report::Led { shard, epoch });
        let ready =
            self.ready.iter().map(|(&(shard, store), &epoch)| Report::LearnerReady { shard, epoch, store });
        let sealed = self.sealed.iter().map(|(&shard, &epoch)| Report::Sealed { shard, epoch });

        wants.chain(missing).chain(led).chain(sealed).chain(ready).take(HEARTBEAT_REPORTS_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::{GroupRow, Nomination};
    use kvorum_sync::{Members, Register};

    const SHARD: ShardId = ShardId { namespace: 0, index: 3 };

    fn epoch(number: u32) -> Epoch {
        Epoch::new(number).unwrap()
    }

    /// Returns a map with one shard, for which a leader was nominated `nominations` times. `led` says whether
    /// the last nominee has become the leader.
    fn map(nominations: u32, led: bool) -> Map {
        let members = Members::of(&[StoreId(1), StoreId(2)]);
        let mut register = Register::new(members.clone());
        let mut nomination = None;
        for _ in 0..nominations {
            let (epoch, membership) = register.nominate(Epoch::ZERO, members.clone()).unwrap();
            nomination = Some(Nomination { epoch, manager: StoreId(1), membership, led });
        }
        let learners = Members::of(&[StoreId(9)]);
        let row = GroupRow { register, nomination, learners, ..GroupRow::new(1, Members::of(&[])) };
        Map { version: 1, groups: BTreeMap::from([(SHARD, row)]), ..Map::default() }
    }

    #[test]
    fn a_report_is_repeated_until_the_map_reflects_it() {
        let mut reports = Reports::default();
        let led = Report::Led { shard: SHARD, epoch: epoch(1) };
        assert!(reports.add(&led, 0), "new: a heartbeat at once");
        assert!(!reports.add(&led, 0));
        reports.prune(&map(0, false), 1);
        assert_eq!(reports.list(), std::slice::from_ref(&led), "the map may be behind");
        reports.prune(&map(1, false), 9_000_000);
        assert_eq!(reports.list(), [led]);
        reports.prune(&map(1, true), 1);
        assert_eq!(reports.list(), []);
    }

    #[test]
    fn nomination_requests_expire_after_a_timeout_or_with_their_epoch() {
        let mut reports = Reports::default();
        let wants = Report::Wants { shard: SHARD, above: epoch(1), why: Ask::NotLeading };
        let missing = Report::LeaderMissing { shard: SHARD, epoch: epoch(1), at: OpId::ZERO };
        for report in [&wants, &missing] {
            assert!(reports.add(report, 1000));
        }
        reports.prune(&map(1, true), REPORT_LIFE_MICROS);
        assert_eq!(reports.list(), [wants.clone(), missing]);
        reports.prune(&map(1, true), 1000 + REPORT_LIFE_MICROS);
        assert_eq!(reports.list(), []);
        reports.add(&wants, 0);
        reports.prune(&map(2, false), 1);
        assert_eq!(reports.list(), [], "a higher epoch was given out");
    }

    #[test]
    fn a_learner_is_ready_in_the_epoch_of_its_leader_only() {
        let mut reports = Reports::default();
        let ready = Report::LearnerReady { shard: SHARD, epoch: epoch(1), store: StoreId(9) };
        reports.add(&ready, 0);
        reports.prune(&map(1, true), 9_000_000);
        assert_eq!(reports.list(), [ready]);
        reports.prune(&map(2, true), 0);
        assert_eq!(reports.list(), []);
    }

    #[test]
    fn a_heartbeat_round_trips_through_json() {
        let reports = vec![
            Report::Wants { shard: SHARD, above: epoch(9), why: Ask::StepDown(kvorum_sync::StepDown::Drain) },
            Report::StoreState { sync_micros: 12, halted: true },
        ];
        let hears = vec![StoreId(u64::MAX)];
        let remaining = Some(Remaining { among: vec![StoreId(1)], slots: 1024 });
        let problem = Problem::example();
        let heartbeat = Heartbeat {
            congested: Vec::new(),
            load: None,
            stored_version: 4,
            available: Some(AvailableReport { placement: Some(u64::MAX), ..AvailableReport::default() }),
            applied_version: 3,
            zone: "a".to_owned(),
            sentinel: "a:26379".to_owned(),
            resp_replica: "a:6380".to_owned(),
            synced: 7,
            replicas: ReplicaReport { lagging: [StoreId(3)].into(), ..ReplicaReport::default() },
            boot: 1,
            number: 2,
            hears,
            sync_micros: 12,
            control_sync_micros: 13,
            halted: true,
            behind: true,
            is_terminating: false,
            map_version: 4,
            problems: vec![problem],
            remaining,
            clock: Some(ClockReport {
                heard: vec![(StoreId(u64::MAX), 7)],
                agreed_ms: Some(8),
                ..ClockReport::default()
            }),
            reports,
            protocol: 7,
        };
        let bytes = serde_json::to_vec(&heartbeat).unwrap();
        assert_eq!(serde_json::from_slice::<Heartbeat>(&bytes).unwrap(), heartbeat);
    }

    #[test]
    fn a_heartbeat_is_bounded_and_lists_urgent_reports_first() {
        let mut reports = Reports::default();
        for index in 0..=HEARTBEAT_REPORTS_MAX as u16 {
            reports.add(&Report::Led { shard: ShardId { namespace: 1, index }, epoch: epoch(1) }, 0);
        }
        reports.add(&Report::Wants { shard: SHARD, above: epoch(1), why: Ask::NoCommit }, 0);
        assert!(reports.add(&Report::StoreState { sync_micros: 70, halted: true }, 0), "that is news");
        assert!(!reports.add(&Report::StoreState { sync_micros: 70, halted: true }, 0) && reports.halted());
        let list = reports.list();
        assert_eq!(list.len(), HEARTBEAT_REPORTS_MAX);
        assert!(matches!(list[0], Report::Wants { .. }));
        assert_eq!(reports.sync_micros(0), 70);
    }

    /// Regression: a node whose health checks waited for a hung disk kept sending its last good latency.
    #[test]
    fn an_overdue_report_of_the_store_counts_as_a_slow_sync() {
        let mut reports = Reports::default();
        assert_eq!(reports.sync_micros(9_000_000), 0, "the checks have not begun");
        reports.add(&Report::StoreState { sync_micros: 70, halted: false }, 9_000_000);
        assert_eq!(reports.sync_micros(9_900_000), 70);
        assert_eq!(reports.sync_micros(12_000_000), 3_000_000);
    }
}

//! The measurements that a node collects while it runs.

use crate::base::durations::{DurationCounter, WaitTime};
use crate::counters::attempts::Attempts;
use crate::counters::expired::ExpiredKeys;
use crate::counters::lag::Lags;
use crate::counters::measured_fs::{MeasuredFs, RunningSyncs};
use crate::settings::NodeSettings;
use kvorum_engine::Parts;
use std::sync::Arc;

#[derive(Default)]
pub struct Timings {
    /// How often requests were evaluated again.
    pub attempts: Arc<Attempts>,
    /// How long writes took to reach the requested durability.
    pub commits: DurationCounter,
    /// How long requests waited for keys that were not in memory.
    pub disk_reads: DurationCounter,
    /// How long the device took to sync the log.
    pub log_syncs: Arc<DurationCounter>,
    /// The syncs of the log that are in progress.
    pub running_syncs: Arc<RunningSyncs>,
    /// The total time for which writes were delayed because flushes or compactions were behind.
    pub stalls: WaitTime,
    /// The replication lag of other replicas.
    pub lags: Lags,
    /// How many keys have expired.
    pub expired: Arc<ExpiredKeys>,
}

impl Timings {
    /// Wraps `storage` so that log syncs are timed and expired keys are counted.
    pub fn measured(&self, storage: Parts, settings: &NodeSettings) -> Parts {
        let fs = MeasuredFs {
            below: storage.fs,
            clock: Arc::clone(&storage.clock),
            log_dir: settings.wal_dir.clone().unwrap_or_else(|| settings.data_dir.join("wal")),
            sync_times: Arc::clone(&self.log_syncs),
            running: Arc::clone(&self.running_syncs),
        };
        let mut parts = Parts::new(Arc::new(fs), storage.clock);
        parts.expiry_listener = Some(Arc::<ExpiredKeys>::clone(&self.expired));
        parts
    }
}

//! What a node measures of itself while it runs.

use crate::durations::{DurationCounter, HeldUp};
use crate::expired::ExpiredKeys;
use crate::lag::Lags;
use crate::measured_fs::{MeasuredFs, RunningSyncs};
use crate::settings::NodeSettings;
use kvorum_engine::Parts;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Timings {
    /// How long writes took until they were as durable as asked.
    pub(crate) commits: DurationCounter,
    /// How long requests waited for keys that were not in memory.
    pub(crate) disk_reads: DurationCounter,
    /// How long the device took to sync the log.
    pub(crate) log_syncs: Arc<DurationCounter>,
    /// The syncs of the log that are in progress.
    pub(crate) running_syncs: Arc<RunningSyncs>,
    /// For how long writes were held back, because the device was slower.
    pub(crate) stalls: HeldUp,
    /// How far other members are behind.
    pub(crate) lags: Lags,
    /// How many keys have expired.
    pub(crate) expired: Arc<ExpiredKeys>,
}

impl Timings {
    /// The parts of a store, whose log is measured, and whose expired keys are counted.
    pub(crate) fn measured(&self, storage: Parts, settings: &NodeSettings) -> Parts {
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

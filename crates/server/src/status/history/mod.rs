//! In-memory time series of a node's last hour, sampled every few seconds. The web console plots them, and
//! the status takes its rates from the most recent point.

mod ring;
mod series;

pub(crate) use ring::{HISTORY_BYTES_MAX, History, LatestPoint, POINTS_MAX};
pub(crate) use series::{SERIES, last};

use crate::shared::Shared;
use kvorum_node::spawn_blocking;
use series::SeriesSnapshot;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior};

/// Keys are counted periodically while the status is being requested. One count may take a second, so
/// counting is limited to `1 / COUNT_PART` of the time: an open console should cost almost nothing.
const COUNT_PART: u32 = 4000;
const COUNT_EVERY: Duration = Duration::from_secs(10);
const COUNT_AT_LEAST_EVERY: Duration = Duration::from_secs(3600);

/// Samples the node's metrics into the in-memory history at the configured interval, until the server stops. While
/// the status is being requested, it also recounts the keys from time to time.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut steps = tokio::time::interval(shared.settings().history_step);
    steps.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut next_count_at = crate::base::time::now();

    loop {
        steps.tick().await;
        let shared = Arc::clone(&shared);
        // Sampling reads system files, so it may block.
        let sampling = spawn_blocking(move || {
            record_sample(&shared);
            count_keys(&shared, next_count_at)
        });
        next_count_at = sampling.await.unwrap_or(next_count_at);
    }
}

/// Samples each of the node's metrics once, and appends the values to the in-memory history.
fn record_sample(shared: &Shared) {
    let snapshot = SeriesSnapshot::of(shared);
    let readings = SERIES.iter().map(|series| (series.read)(&snapshot)).collect();

    let step = shared.settings().history_step;
    let now = crate::base::time::now();
    shared.history.add(readings, snapshot.namespaces(), step, now, shared.node.now_ms());
}

/// Counts the node's keys if a count is due and `/v1/status` has been requested since the last one. Returns
/// when the next count is due.
fn count_keys(shared: &Shared, next_count_at: Instant) -> Instant {
    let begun = crate::base::time::now();
    if begun < next_count_at || !shared.history.take_was_requested() {
        return next_count_at;
    }

    if let Err(error) = shared.node.count_keys() {
        tracing::debug!(%error, "cannot count the keys");
    }

    // A slow count is repeated less often, so that counting takes only a small part of the time.
    let took = begun.elapsed();
    begun + (took * COUNT_PART).clamp(COUNT_EVERY, COUNT_AT_LEAST_EVERY)
}

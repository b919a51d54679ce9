//! The list behind [`measured_work`](super::measured_work).

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The measurements, oldest first.
#[derive(Default)]
pub(crate) struct MeasuredWork(pub(super) Mutex<VecDeque<Measurement>>);

pub(super) struct Measurement {
    pub(super) fingerprint: u64,
    pub(super) ended: Instant,
    pub(super) took: Duration,
    /// The id of its entry in the slow log, which has no client.
    pub(super) entry: Option<i64>,
}

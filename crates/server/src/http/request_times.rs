//! How long HTTP requests take, by route, method and status.

use kvorum_node::{DurationCounter, Durations};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// A route's pattern, a method, a status.
type Kind = (&'static str, &'static str, u16);

/// A latency histogram for each combination seen so far. All three labels have few values, so the map stays
/// small.
#[derive(Default)]
pub(crate) struct RequestTimes(Mutex<BTreeMap<Kind, DurationCounter>>);

impl RequestTimes {
    pub(super) fn note(&self, route: &'static str, method: &str, status: u16, took: Duration) {
        let known = ["GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS"];
        let method = known.into_iter().find(|known| *known == method).unwrap_or("other");
        self.0.lock().entry((route, method, status)).or_default().note(took, 1);
    }

    pub(crate) fn all(&self) -> Vec<(Kind, Durations)> {
        self.0.lock().iter().map(|(kind, times)| (*kind, times.read())).collect()
    }
}

//! The slow evaluations on this node, until their connections claim them.
//!
//! A leader evaluates the commands of many connections together, on any thread, and does not know their clients. So a
//! connection finds its measurements by their commands, and quick commands carry nothing along.

use super::measurements::Measurement;
use crate::base::time;
use crate::shared::Shared;
use kvorum_model::{resolve, script_words};
use kvorum_node::{REPORTED_WORK_MIN, Request};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

/// The number of measurements that are kept. Those of other nodes' clients are never claimed.
const KEPT_MAX: usize = 256;

/// The number of words that identify a command, and of bytes in each.
const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 256;

/// Starts collecting the measurements of the node.
pub(crate) fn collect(shared: &Arc<Shared>) {
    let server = Arc::downgrade(shared);
    shared.node.report_work_to(Box::new(move |request, took| {
        if let Some(shared) = server.upgrade() {
            add(&shared, request, took);
        }
    }));
}

/// Keeps the duration of a slow evaluation until the connection that sent the request claims it. In a cluster it also
/// gets a slow log entry without a client, which such a claim removes.
fn add(shared: &Shared, request: &Request<'_>, took: Duration) {
    // The client may be connected to another node, which only sees a long wait. Internal commands do not resolve.
    let is_logged = shared.node.is_clustered() && resolve(request.args).is_ok();
    let entry = if is_logged { shared.slow_log.evaluation(request, took, &shared.settings()) } else { None };
    let fingerprint = fingerprint(request);

    let mut measurements = shared.measured_work.0.lock();
    if measurements.len() == KEPT_MAX {
        measurements.pop_front();
    }
    measurements.push_back(Measurement { fingerprint, ended: time::now(), took, entry });
}

/// Finds the requests of a batch, which has just ended after `took`, whose evaluation the node has measured as slow.
/// Returns the index and the duration of each. Their measurements and their slow log entries without a client are
/// removed, because the caller records them.
pub(crate) fn claim(shared: &Shared, requests: &[Request<'_>], took: Duration) -> Vec<(usize, Duration)> {
    let mut claimed = Vec::new();
    if took < REPORTED_WORK_MIN || !requests.iter().any(Request::may_be_slow) {
        return claimed;
    }

    // Only a measurement that has ended while the batch was running can belong to it. The newest is at the back.
    let now = time::now();
    let is_recent = |measurement: &Measurement| measurement.ended + took >= now;
    if !shared.measured_work.0.lock().back().is_some_and(is_recent) {
        return claimed;
    }

    for (index, request) in requests.iter().enumerate().filter(|(_, request)| request.may_be_slow()) {
        let wanted = fingerprint(request);
        let mut measurements = shared.measured_work.0.lock();
        let position = measurements
            .iter()
            .position(|measurement| measurement.fingerprint == wanted && is_recent(measurement));
        let Some(measurement) = position.and_then(|position| measurements.remove(position)) else { continue };
        drop(measurements);

        if let Some(id) = measurement.entry {
            shared.slow_log.remove(id);
        }
        claimed.push((index, measurement.took.min(took)));
    }
    claimed
}

/// Hashes the namespace and the beginning of a request, so that a connection can find the measurement of its command.
fn fingerprint(request: &Request<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    request.namespace.id().hash(&mut hasher);

    // The script of a restricted user is evaluated as an internal command, which has another name.
    let words = if request.spec.runs_scripts() { script_words(request.args) } else { request.args.words() };
    for word in words.iter().take(WORDS_MAX) {
        word.get(..WORD_BYTES_MAX).unwrap_or(word).hash(&mut hasher);
    }
    hasher.finish()
}

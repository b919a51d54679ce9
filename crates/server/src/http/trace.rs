//! The wait times, the trace id and the client of an HTTP request, for the slow log and the list of problems.

use crate::clients::Client;
use bytes::Bytes;
use hyper::header::HeaderMap;
use kvorum_node::Waited;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

tokio::task_local! {
    static CURRENT: Arc<Traced>;
}

/// The tracing state of a request in progress.
pub(super) struct Traced {
    /// The trace id, or empty if there is none.
    pub(super) id: Bytes,
    times: Mutex<Times>,
    client: OnceLock<Arc<Client>>,
}

/// The wait times of a request.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Times {
    /// Time spent waiting for the client to send the body.
    pub(super) body: Duration,
    /// Time spent waiting for the commit on a standalone node, which the slow log records separately.
    pub(super) commit: Duration,
    /// Time spent waiting for the disk and for other nodes.
    pub(super) waited: Waited,
}

impl Traced {
    pub(super) fn of(headers: &HeaderMap) -> Arc<Traced> {
        Arc::new(Traced { id: id_of(headers), times: Mutex::default(), client: OnceLock::new() })
    }

    /// Runs the future `answer` with this HTTP request as the task's current one, so that its waits for the
    /// disk, other nodes and commits are recorded for the slow log.
    pub(super) fn answer<F: Future>(self: &Arc<Self>, answer: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(Arc::clone(self), answer)
    }

    pub(super) fn times(&self) -> Times {
        *self.times.lock()
    }
}

/// Adds to the wait times of the current request. Does nothing for commands that the server runs on its own
/// behalf.
pub(super) fn note(add: impl FnOnce(&mut Times)) {
    let _ = CURRENT.try_with(|current| add(&mut current.times.lock()));
}

/// Like [`note`], for the wait times of executed commands.
pub(super) fn waited(more: Waited) {
    note(|times| times.waited = times.waited + more);
}

/// Sets the client of the current request.
pub(super) fn set_client(client: &Arc<Client>) {
    let _ = CURRENT.try_with(|current| current.client.set(Arc::clone(client)));
}

/// Calls `report` with the client of the current request, if it has been set.
pub(super) fn with_client(report: impl FnOnce(&Client)) {
    let _ = CURRENT.try_with(|current| {
        if let Some(client) = current.client.get() {
            report(client);
        }
    });
}

/// Returns the trace id of the current request, or an empty string if there is none.
pub(super) fn current() -> String {
    let trace = CURRENT.try_with(|current| current.id.clone()).unwrap_or_default();
    String::from_utf8_lossy(&trace).into_owned()
}

/// Returns the trace id in `traceparent`, according to W3C Trace Context. The result is empty if the header
/// is missing or must be ignored.
fn id_of(headers: &HeaderMap) -> Bytes {
    let mut all = headers.get_all("traceparent").iter();
    match (all.next(), all.next()) {
        (Some(only), None) => parse(only.as_bytes()).map(Bytes::copy_from_slice).unwrap_or_default(),
        _ => Bytes::new(),
    }
}

/// Parses `version-trace-parent-flags` and returns the trace id. Later versions may append fields.
fn parse(header: &[u8]) -> Option<&[u8]> {
    // The four fields have 2, 32, 16 and 2 digits, with three dashes between them.
    let (known, rest) = header.split_at_checked(55)?;
    let parts: Vec<&[u8]> = known.split(|byte| *byte == b'-').collect();
    let [version, trace, parent, flags] = parts.as_slice() else { return None };

    let is_hex = |part: &[u8], length| {
        part.len() == length && part.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_nonzero = |part: &[u8]| part.iter().any(|byte| *byte != b'0');

    let is_well_formed = is_hex(version, 2) && is_hex(trace, 32) && is_hex(parent, 16) && is_hex(flags, 2);
    // The standard allows no further fields in version `00`, and forbids version `ff` and ids of only zeros.
    let has_valid_end = rest.is_empty() || *version != b"00" && rest.starts_with(b"-");
    let has_valid_values = *version != b"ff" && is_nonzero(trace) && is_nonzero(parent);
    (is_well_formed && has_valid_end && has_valid_values).then_some(*trace)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    #[test]
    fn only_a_valid_header_names_a_trace() {
        let with = |version: &str, rest: &str| format!("{version}-{TRACE}-00f067aa0ba902b7-01{rest}");
        for good in [with("00", ""), with("01", ""), with("cc", "-what-comes-later")] {
            assert_eq!(parse(good.as_bytes()), Some(TRACE.as_bytes()), "{good}");
        }
        let zeros = "0".repeat(32);
        for bad in [
            String::new(),
            "00".to_owned(),
            with("ff", ""),
            with("00", "-more"),
            with("01", "more"),
            with("0x", ""),
            with("00", "").to_uppercase(),
            with("00", "").replace(TRACE, &zeros),
            with("00", "").replace("00f067aa0ba902b7", &zeros[..16]),
            with("00", "").replace('-', "_"),
            with("00", "").replace("-00f0", "00f0-"),
        ] {
            assert_eq!(parse(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn a_repeated_traceparent_header_is_ignored() {
        let mut headers = HeaderMap::new();
        let value = format!("00-{TRACE}-00f067aa0ba902b7-01").parse::<hyper::header::HeaderValue>().unwrap();
        assert!(id_of(&headers).is_empty());
        headers.append("traceparent", value.clone());
        assert_eq!(id_of(&headers), TRACE);
        headers.append("traceparent", value);
        assert!(id_of(&headers).is_empty());
    }
}

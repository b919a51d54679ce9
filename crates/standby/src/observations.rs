//! What a node has last heard from the other side of each link.

use kvorum_catalog::indexes::Indexes;
use kvorum_catalog::link::Point;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// For how long a node that has not answered is the last one to be asked.
const SILENT_NODE_AVOIDED: Duration = Duration::from_secs(300);

/// The id of the namespace that holds a link, and the address of the other side.
pub(crate) type Side = (u16, String);

/// One answer of the other side.
#[derive(Clone)]
pub(crate) struct Observed {
    /// The time at which the question was sent.
    pub(crate) asked_at: Instant,
    /// The state of this side that the other one has.
    pub(crate) position: Option<Point>,
    /// Whether `position` includes changes that this side has lost with its disks.
    pub(crate) has_lost_changes: bool,
    /// The lag of the other side, if it is a standby.
    pub(crate) lag_ms: Option<u64>,
    /// `host:port` for the clients of the other side, if it is the primary.
    pub(crate) primary: Option<String>,
    pub(crate) term: u64,
    pub(crate) users_error: Option<String>,
    pub(crate) follows_caches: bool,
    pub(crate) indexes: Option<Indexes>,
}

impl Observed {
    /// Returns the position of the other side, unless it is not in the history of this side.
    pub(crate) fn valid_position(&self) -> Option<Point> {
        if self.has_lost_changes { None } else { self.position }
    }
}

#[derive(Default)]
struct Entry {
    last: Option<Observed>,
    /// The highest stamp that a client waits for, and that no question has asked for yet.
    awaited: Option<u64>,
    is_awaited: Arc<Notify>,
}

/// The last answers of the sources and standbys.
#[derive(Default)]
pub struct Observations {
    entries: Mutex<BTreeMap<Side, Entry>>,
    /// The host and port of the last node that has not answered in time. Each connection would wait for it again.
    silent_node: Mutex<Option<((String, u16), Instant)>>,
    /// Notified after each question, whether or not it was answered.
    pub(crate) asked: Notify,
}

impl Observations {
    pub(crate) fn note_silent(&self, node: &(String, u16)) {
        *self.silent_node.lock() = Some((node.clone(), Instant::now()));
    }

    pub(crate) fn is_silent(&self, node: &(String, u16)) -> bool {
        let silent = self.silent_node.lock();
        silent.as_ref().is_some_and(|(known, since)| known == node && since.elapsed() < SILENT_NODE_AVOIDED)
    }

    pub(crate) fn last(&self, side: &Side) -> Option<Observed> {
        self.entries.lock().get(side)?.last.clone()
    }

    pub(crate) fn record(&self, side: &Side, observed: Observed) {
        self.entries.lock().entry(side.clone()).or_default().last = Some(observed);
    }

    /// Has the next question ask whether the other side has reached `stamp`, and sends it at once.
    pub(crate) fn await_stamp(&self, side: &Side, stamp: u64) {
        let mut entries = self.entries.lock();
        let entry = entries.entry(side.clone()).or_default();
        entry.awaited = entry.awaited.max(Some(stamp));
        entry.is_awaited.notify_one();
    }

    pub(crate) fn take_awaited(&self, side: &Side) -> Option<u64> {
        self.entries.lock().get_mut(side)?.awaited.take()
    }

    /// Returns what [`Observations::await_stamp`] notifies.
    pub(crate) fn signal(&self, side: &Side) -> Arc<Notify> {
        Arc::clone(&self.entries.lock().entry(side.clone()).or_default().is_awaited)
    }

    pub(crate) fn retain(&self, is_linked: impl Fn(&Side) -> bool) {
        self.entries.lock().retain(|side, _| is_linked(side));
    }
}

//! Lets tests count the round trips between nodes. Other builds record nothing.

use kvorum_catalog::ShardId;
use kvorum_sync::{Message, OpId};

/// The beginning of a round trip, or another moment that a test needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exchange {
    /// A gateway node has sent a request to a leader.
    Request,
    /// A leader has asked followers to confirm it, in the round with this number.
    Round(ShardId, u64),
    /// A leader has sent this item, which each replica syncs once at most.
    Commit(ShardId, OpId),
    /// A batch across groups has replied to its clients, and only cleans up from now on.
    BatchReplied,
}

/// The exchanges that a node has begun.
#[derive(Default)]
pub(crate) struct Exchanges {
    #[cfg(test)]
    pub(super) all: parking_lot::Mutex<Vec<(kvorum_sync::Moment, Exchange)>>,
}

impl Exchanges {
    #[cfg_attr(not(test), expect(clippy::unused_self, unused_variables, reason = "only tests record"))]
    #[inline]
    pub(crate) fn note(&self, exchange: Exchange) {
        #[cfg(test)]
        self.all.lock().push((kvorum_catalog::boot_time::now(), exchange));
    }

    #[inline]
    pub(super) fn note_message(&self, shard: ShardId, message: &Message) {
        match message {
            Message::AskRead(_) => self.note(Exchange::Request),
            Message::Ping { round, .. } => self.note(Exchange::Round(shard, *round)),
            Message::Write { item, .. } => self.note(Exchange::Commit(shard, item.op)),
            _ => {}
        }
    }
}

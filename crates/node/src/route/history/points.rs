//! Translates the times and cursors of clients into positions.

use crate::node::Node;
use kvorum_catalog::{Error, NamespaceId};
use kvorum_execute::{Extent, ReplicationMode, gone};
use kvorum_history::{CursorError, Position, Stamp, parse_time, time_text};
use kvorum_model::ErrorReply;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A point in the history of a namespace, as a client names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryPoint {
    /// The present.
    Now,
    /// The beginning of the history.
    Oldest,
    /// The end of this Unix millisecond.
    Time(u64),
    /// The position of a cursor.
    Position(Position),
}

impl HistoryPoint {
    /// Returns the position of the point in a history with this extent.
    pub(super) fn within(self, Extent { horizon, clock }: Extent) -> Result<Position, ErrorReply> {
        let position = match self {
            HistoryPoint::Now => Position::end_of(clock),
            HistoryPoint::Oldest => Position::end_of(horizon),
            // The clocks of the leaders may be behind, but no acknowledged write is after the highest stamp.
            HistoryPoint::Time(time_ms) => Position::end_of(Stamp::last_of(time_ms).min(clock)),
            HistoryPoint::Position(position) if position.stamp > clock => return Err(foreign_cursor()),
            HistoryPoint::Position(position) => position,
        };
        if position.completed() < horizon { Err(gone(horizon).error_reply()) } else { Ok(position) }
    }
}

fn foreign_cursor() -> ErrorReply {
    let text = "the cursor belongs to another namespace or cluster, or to a history that was discarded";
    Error::HistoryGone(text.to_owned()).error_reply()
}

impl Node {
    /// Returns a function that encodes positions of a namespace as cursors.
    pub fn cursors_of(&self, namespace: NamespaceId) -> impl Fn(Position) -> String + Send + Sync + use<> {
        let origin = self.cursor_origin(namespace);
        move |position| position.to_cursor(origin)
    }

    /// Decodes a cursor of a namespace.
    pub fn parse_cursor(&self, namespace: NamespaceId, cursor: &[u8]) -> Result<Position, ErrorReply> {
        Position::from_cursor(cursor, self.cursor_origin(namespace)).map_err(|error| match error {
            CursorError::Malformed => ErrorReply::new("ERR invalid cursor"),
            // `HISTORYGONE` makes a consumer start again, so it must not come from a node that cannot know.
            CursorError::Foreign if self.is_joining() => {
                ErrorReply::new("TRYAGAIN this node does not know its cluster yet: nothing was executed")
            }
            CursorError::Foreign if !self.has(namespace) => self.absence_of(namespace),
            CursorError::Foreign => foreign_cursor(),
        })
    }

    /// Parses a time that is not in the future.
    pub fn parse_past_time(&self, text: &[u8]) -> Result<HistoryPoint, ErrorReply> {
        let now_ms = self.now_ms();
        let time_ms = parse_time(text, now_ms).ok_or_else(|| {
            ErrorReply::new(
                "ERR invalid time: use RFC 3339 such as 2026-12-26T14:00:00Z, Unix milliseconds, or a duration before now such as -10m",
            )
        })?;
        // The client's clock may be slightly ahead.
        if time_ms > now_ms + self.inner.time.skew_ms() {
            return Err(ErrorReply::new(format!(
                "ERR the time is in the future: it is now {}",
                time_text(now_ms)
            )));
        }
        Ok(HistoryPoint::Time(time_ms.min(now_ms)))
    }

    /// Returns whether the node belongs to a cluster, but has not applied a map yet.
    fn is_joining(&self) -> bool {
        self.inner
            .cluster
            .get()
            .is_some_and(|cluster| cluster.standalone.replication_mode() == ReplicationMode::Unknown)
    }

    /// Identifies a namespace of this cluster, or of this store if it has no cluster. A restore changes both.
    fn cursor_origin(&self, namespace: NamespaceId) -> u32 {
        let cluster = self.inner.cluster.get().map(|cluster| cluster.control.map().cluster.0.to_le_bytes());
        xxh3_64_with_seed(&cluster.unwrap_or(self.inner.store_id), namespace.id().into()) as u32
    }
}

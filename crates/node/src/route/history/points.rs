//! Translates the times and cursors of clients into positions.

use crate::node::Node;
use kvorum_catalog::{Error, NamespaceId};
use kvorum_execute::history::{Extent, gone};
use kvorum_execute::namespaces::ReplicationMode;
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
    /// Returns the position of the point in a history that reaches from the stamp `horizon` to the stamp `clock`. Fails
    /// if the point is older than that, or is a cursor beyond `clock`, which this history cannot have issued.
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
        let origin = self.origin_of_cursors(namespace);
        move |position| position.to_cursor(origin)
    }

    /// Returns how often a disaster recovery has made the cursors of a namespace invalid.
    pub fn cursor_resets(&self, namespace: NamespaceId) -> u32 {
        let known = self.inner.namespaces.get(namespace.id());
        known.and_then(|known| known.settings().link().cursor_resets).unwrap_or(0)
    }

    /// Fails if the cursors of a namespace have become invalid since [`Node::cursor_resets`] returned `resets`.
    pub fn check_cursor_resets(&self, namespace: NamespaceId, resets: u32) -> Result<(), ErrorReply> {
        if self.cursor_resets(namespace) > resets { Err(foreign_cursor()) } else { Ok(()) }
    }

    fn origin_of_cursors(&self, namespace: NamespaceId) -> u32 {
        self.origin(namespace) as u32 ^ self.cursor_resets(namespace)
    }

    /// Before cluster version 5, a node without a cluster derived its cursors from the id of its store. Consumers may
    /// have stored these.
    fn former_origin(&self, namespace: NamespaceId) -> u32 {
        xxh3_64_with_seed(&self.inner.store_id, namespace.id().into()) as u32 ^ self.cursor_resets(namespace)
    }

    /// Decodes a cursor of a namespace. A cursor carries its origin, a hash of the cluster and the namespace, and one
    /// from elsewhere is refused. The former origin is accepted too.
    pub fn parse_cursor(&self, namespace: NamespaceId, cursor: &[u8]) -> Result<Position, ErrorReply> {
        let former_origin = self.former_origin(namespace);
        let position = Position::from_cursor(cursor, self.origin_of_cursors(namespace));

        position.or_else(|_| Position::from_cursor(cursor, former_origin)).map_err(|error| match error {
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
        let time_ms = parse_time(&String::from_utf8_lossy(text), now_ms)
            .map_err(|why| ErrorReply::new(format!("ERR invalid time: {why}")))?;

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

    /// Identifies a namespace of this cluster. A node without a cluster uses the id of the one that it would found, so
    /// that its cursors stay valid when it does. A restore changes the origin.
    pub fn origin(&self, namespace: NamespaceId) -> u64 {
        self.origin_of_id(namespace.id())
    }

    /// Like [`Node::origin`], for a namespace that may have been dropped.
    pub fn origin_of_id(&self, id: u16) -> u64 {
        let cluster = match self.inner.cluster.get() {
            Some(cluster) => cluster.control.map().cluster,
            None => kvorum_control::cluster_of([crate::runtime::store_id(self.inner.store_id)].into_iter()),
        };
        xxh3_64_with_seed(&cluster.0.to_le_bytes(), id.into())
    }
}

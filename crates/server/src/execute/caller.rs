//! Implements the node's `Caller` trait, the hooks of command execution, for commands whose replies do not go
//! straight to a RESP connection: HTTP requests, `MOVE` and `COPY`, and the server's own commands.

use crate::base::time;
use crate::memory::{Account, Reservation, reading};
use crate::shared::Shared;
use kvorum_model::{Publication, Reply};
use kvorum_node::{Caller, Fetched, Prefetch, Session, Waited};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Runs commands in `session`, and charges their disk reads to a memory account.
pub(crate) struct Execution<'s, S> {
    shared: &'s Shared,
    /// The session in which the commands run: either a `kvorum_node::Session`, or the server's connection
    /// state, which contains one.
    pub(crate) session: S,
    account: Arc<Account>,
    /// The bytes that have already been reserved for the replies, out of the memory limit for client
    /// connections.
    pub(crate) expected_bytes: usize,
    /// The total size of replies beyond which the remaining commands are not executed.
    pub(crate) replies_bytes_max: Option<u64>,
    /// The memory reservation for the data that was last read from the disk.
    read: Option<Reservation>,
    disk_time: Duration,
}

impl<'s, S: AsMut<Session>> Execution<'s, S> {
    pub(crate) fn new(shared: &'s Shared, session: S, account: &Arc<Account>) -> Execution<'s, S> {
        let account = Arc::clone(account);
        Execution {
            shared,
            session,
            account,
            expected_bytes: 0,
            replies_bytes_max: None,
            read: None,
            disk_time: Duration::ZERO,
        }
    }

    /// Returns the time spent waiting since the last call.
    pub(crate) fn waited(&mut self) -> Waited {
        self.session.as_mut().waited()
            + Waited { disk: std::mem::take(&mut self.disk_time), ..Waited::default() }
    }
}

impl<S: AsMut<Session> + Send> Caller for Execution<'_, S> {
    type Error = io::Error;

    fn session(&mut self) -> &mut Session {
        self.session.as_mut()
    }

    fn replies_bytes_max(&self) -> Option<u64> {
        self.replies_bytes_max
    }

    /// Reads from the disk what a command needs, and keeps its memory reserved until the next read.
    async fn fetch(&mut self, prefetch: Prefetch) -> io::Result<Fetched> {
        let begun = time::now();
        let read = reading::read(prefetch, &self.shared.memory, &self.account, self.expected_bytes).await;
        self.disk_time += begun.elapsed();

        let (fetched, reservation) = read?;
        self.read = Some(reservation);
        Ok(fetched)
    }
}

/// Returns the message that invalidates all client-side caches if a reply from another node was lost. The
/// invalidations of that write were lost with the reply.
pub(crate) fn lost_invalidations(shared: &Shared, session: &mut Session) -> Option<Publication> {
    (session.lost_answer() && shared.node.pubsub().publishes_writes()).then(Publication::any_written)
}

/// Publishes the events and invalidations that are attached to `replies`, and those of a lost reply. Call it
/// only when the writes are durable.
pub(crate) fn publish_messages(shared: &Shared, session: &mut Session, replies: &mut [Reply]) {
    let mut messages = Vec::new();
    for reply in replies {
        reply.take_messages(&mut messages);
    }
    messages.extend(lost_invalidations(shared, session));

    for message in messages {
        shared.publish(message, None);
    }
}

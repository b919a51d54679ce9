//! Serialized replies, buffered until the writes that they depend on are durable and the client reads them.

use super::wire::{ClientSocket, MemoryUse};
use super::writer;
use crate::base::protocol::Protocol;
use crate::net::local::WorkerState;
use crate::observe::pending_latencies::PendingLatencies;
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::{Audience, Container, Invariant, Publication, Reply};
use kvorum_node::{Commit, Error};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Long output is split into pieces of about this size, so that it is never copied to a larger
/// buffer.
const PIECE_BYTES: usize = 256 * 1024;

/// Serialized replies, in order.
pub(crate) struct Output {
    local: Arc<WorkerState>,
    /// The completed chunks of serialized output. `buffer` holds the bytes that follow them.
    pieces: Vec<Bytes>,
    pieces_bytes: usize,
    buffer: Vec<u8>,
    /// The pending commit of the writes that some buffered replies depend on. Those replies may be sent only
    /// after it has resolved.
    commit: Option<Commit>,
    /// The time at which the last command that waits for the pending commit was executed.
    executed_at: Option<Instant>,
    /// The slow log id of the first slow command whose reply waits for the pending commit.
    first_slow_id: Option<i64>,
    pub(super) latencies: PendingLatencies,
    dependent: Vec<DependentReplies>,
    /// Pub/sub messages and cache invalidations that are published when the buffered replies are sent, each
    /// with its byte offset in the output.
    publishing: Vec<(usize, Publication)>,
    publishing_bytes: usize,
    /// The number of queued pub/sub messages and cache invalidations that have already been used to wake
    /// blocked clients.
    woken_count: usize,
    /// The id of the client whose commands caused the queued pub/sub messages and cache invalidations.
    client: u64,
    /// Whether replies are suppressed (`CLIENT REPLY`).
    is_muted: bool,
}

/// A run of replies that depend on the pending commit: its byte range in the output, and the number of
/// replies in it.
struct DependentReplies {
    start: usize,
    end: usize,
    replies: usize,
}

impl Output {
    pub(crate) fn new(local: Arc<WorkerState>, client: u64) -> Output {
        Output {
            local,
            pieces: Vec::new(),
            pieces_bytes: 0,
            buffer: Vec::new(),
            commit: None,
            executed_at: None,
            first_slow_id: None,
            latencies: PendingLatencies::default(),
            dependent: Vec::new(),
            publishing: Vec::new(),
            publishing_bytes: 0,
            woken_count: 0,
            client,
            is_muted: false,
        }
    }

    /// Returns the state shared by the connections of this connection's thread.
    pub(crate) fn local(&self) -> &WorkerState {
        &self.local
    }

    /// Records the execution time of the commands whose replies are added next.
    pub(crate) fn executed(&mut self, at: Instant) {
        self.executed_at = Some(at);
    }

    /// Records the first slow log id of the commands whose replies are added next. Later slow commands have
    /// higher ids.
    pub(crate) fn note_slow(&mut self, first: Option<i64>) {
        self.first_slow_id = self.first_slow_id.or(first);
    }

    /// Turns the suppression of replies on or off. Returns whether it was on.
    pub(crate) fn mute(&mut self, is_muted: bool) -> bool {
        std::mem::replace(&mut self.is_muted, is_muted)
    }

    /// Returns whether the buffered replies have to wait for writes to become durable.
    pub(crate) fn awaits_commit(&self) -> bool {
        self.commit.is_some()
    }

    /// Whether replies are suppressed.
    pub(crate) fn is_muted(&self) -> bool {
        self.is_muted
    }

    /// Queues a pub/sub message or cache invalidation, to be published when the replies buffered so far are
    /// sent.
    pub(crate) fn publish(&mut self, message: Publication) {
        self.publishing_bytes += usize::try_from(message.bytes()).unwrap_or(usize::MAX / 2);
        self.publishing.push((self.len(), message));
    }

    /// Removes and returns the queued pub/sub messages and cache invalidations.
    pub(crate) fn take_unpublished(&mut self) -> Vec<Publication> {
        self.publishing_bytes = 0;
        self.woken_count = 0;
        self.publishing.drain(..).map(|(_, message)| message).collect()
    }

    /// Bytes of unsent replies.
    pub(crate) fn len(&self) -> usize {
        self.pieces_bytes + self.buffer.len()
    }

    /// Returns whether any pub/sub messages or cache invalidations are waiting to be published with the
    /// buffered replies.
    pub(crate) fn is_publishing(&self) -> bool {
        !self.publishing.is_empty()
    }

    /// Returns the size in bytes of the pub/sub messages and cache invalidations that are waiting to be
    /// published with the buffered replies.
    pub(crate) fn publishing_bytes(&self) -> usize {
        self.publishing_bytes
    }

    /// Adds a reply that depends on no commit.
    pub(crate) fn push(&mut self, reply: Reply, protocol: Protocol) {
        self.ensure_buffer();
        self.write(reply, protocol);
    }

    /// Adds one page of a long reply. All pages must be replies of the same kind. `count` is the total number
    /// of items, and is given only with the first page.
    pub(crate) fn push_page(&mut self, page: Reply, count: Option<usize>, protocol: Protocol) {
        self.ensure_buffer();
        if let Some(count) = count {
            self.write_length(&page, count, protocol);
        }
        self.write_items(page, protocol);
    }

    /// Starts a push message or the confirmation of a subscription, whose parts follow as separate
    /// replies.
    pub(crate) fn begin_push(&mut self, count: usize, protocol: Protocol) {
        self.ensure_buffer();
        writer::push_length(&mut self.buffer, count, protocol);
    }

    /// Adds replies that depend on `commit`, if there is one, and empties `replies`. Returns their
    /// length in bytes.
    pub(crate) fn append(
        &mut self,
        replies: &mut Vec<Reply>,
        commit: Option<Commit>,
        protocol: Protocol,
    ) -> usize {
        self.ensure_buffer();
        let start = self.len();
        let count = if self.is_muted { 0 } else { replies.len() };

        for reply in replies.drain(..) {
            self.write(reply, protocol);
        }

        self.depend_on_commit(start, count, commit);
        self.len() - start
    }

    /// Returns the buffer, for a caller that appends serialized replies and then calls [`Output::appended`]. Must
    /// not be called while replies are suppressed.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        self.ensure_buffer();
        &mut self.buffer
    }

    /// Records that `count` replies, which depend on `commit`, were appended when the output had `start` bytes.
    pub(crate) fn appended(&mut self, start: usize, count: usize, commit: Option<Commit>) {
        self.depend_on_commit(start, count, commit);
        if self.buffer.len() >= PIECE_BYTES {
            self.finish_piece();
        }
    }

    /// Marks the most recent replies, which begin at `start`, as depending on `commit`, if there is one.
    fn depend_on_commit(&mut self, start: usize, replies: usize, commit: Option<Commit>) {
        if let Some(commit) = commit {
            self.dependent.push(DependentReplies { start, end: self.len(), replies });
            self.commit = Some(match self.commit.take() {
                Some(earlier) => earlier.later(commit),
                None => commit,
            });
        }
    }

    /// Serializes a reply, and queues the pub/sub messages and invalidations that it carries. While replies are
    /// suppressed, only those are queued. The output is cut into pieces of about `PIECE_BYTES`, so that it is never
    /// copied to a larger buffer, and the parts of a long array are freed as they are written.
    fn write(&mut self, mut reply: Reply, protocol: Protocol) {
        if self.is_muted {
            let mut messages = Vec::new();
            reply.take_messages(&mut messages);
            for message in messages {
                self.publish(message);
            }
            return;
        }

        match reply {
            Reply::Array(_) | Reply::Set(_) | Reply::Map(_) | Reply::Pairs(_) => {
                let count = match &reply {
                    Reply::Array(items) | Reply::Set(items) => items.len(),
                    Reply::Map(pairs) | Reply::Pairs(pairs) => pairs.len(),
                    _ => 0,
                };
                self.write_length(&reply, count, protocol);
                self.write_items(reply, protocol);
            }
            // `Strings` packs many strings into one buffer. Long ones become ordinary replies, which can be cut into
            // pieces.
            Reply::Strings(ref strings) if strings.container() == Container::Scores => {
                if strings.value_bytes() < PIECE_BYTES as u64 {
                    writer::write(&mut self.buffer, &reply, protocol);
                } else {
                    self.write(strings.unpack(), protocol);
                }
            }
            Reply::Strings(strings) => {
                writer::strings_length(&mut self.buffer, &strings, protocol);
                for string in strings.iter() {
                    if self.buffer.len() + string.len() < PIECE_BYTES {
                        writer::bulk(&mut self.buffer, string);
                    } else {
                        self.write(strings.share(string), protocol);
                    }
                }
            }
            Reply::ByKey(pairs) => {
                writer::by_key_length(&mut self.buffer, pairs.len(), protocol);
                for (key, value) in pairs {
                    writer::begin_key(&mut self.buffer, protocol);
                    self.write(key, protocol);
                    self.write(value, protocol);
                }
            }
            Reply::Publishing(publishing) => {
                for message in publishing.messages {
                    self.publish(message);
                }
                self.write(publishing.reply, protocol);
            }
            // A long value becomes a separate chunk of the output, so that it is not copied into the buffer.
            Reply::Bulk(value) if value.len() >= PIECE_BYTES => {
                writer::length(&mut self.buffer, b'$', value.len());
                self.finish_piece();
                self.pieces_bytes += value.len();
                self.pieces.push(value);
                self.buffer.extend_from_slice(b"\r\n");
            }
            reply => writer::write(&mut self.buffer, &reply, protocol),
        }

        if self.buffer.len() >= PIECE_BYTES {
            self.finish_piece();
        }
    }

    /// Writes the header of a reply of the same kind as `page`, but with `count` items.
    fn write_length(&mut self, page: &Reply, count: usize, protocol: Protocol) {
        let buffer = &mut self.buffer;
        match page {
            Reply::Set(_) => writer::set_length(buffer, count, protocol),
            Reply::Map(_) => writer::map_length(buffer, count, protocol),
            Reply::Pairs(_) => writer::pairs_length(buffer, count, protocol),
            _ => writer::length(buffer, b'*', count),
        }
    }

    /// Serializes the items of an array, a set, a map or a list of pairs, without the header of the collection.
    fn write_items(&mut self, collection: Reply, protocol: Protocol) {
        match collection {
            Reply::Array(items) | Reply::Set(items) => {
                for item in items {
                    self.write_item(item, protocol);
                }
            }
            Reply::Map(pairs) => {
                for (key, value) in pairs {
                    self.write_item(key, protocol);
                    self.write_item(value, protocol);
                }
            }
            Reply::Pairs(pairs) => {
                for (first, second) in pairs {
                    writer::begin_pair(&mut self.buffer, protocol);
                    self.write_item(first, protocol);
                    self.write_item(second, protocol);
                }
            }
            _ => {}
        }
    }

    /// Like [`Output::write`], with a fast path for short strings and numbers, which most items are.
    #[inline]
    fn write_item(&mut self, item: Reply, protocol: Protocol) {
        match &item {
            Reply::Bulk(value) if self.buffer.len() + value.len() < PIECE_BYTES && !self.is_muted => {
                writer::bulk(&mut self.buffer, value);
            }
            Reply::Double(_) | Reply::Integer(_) if self.buffer.len() < PIECE_BYTES && !self.is_muted => {
                writer::write(&mut self.buffer, &item, protocol);
            }
            _ => self.write(item, protocol),
        }
    }

    /// Moves the contents of the buffer to the list of completed output chunks.
    fn finish_piece(&mut self) {
        self.pieces_bytes += self.buffer.len();
        let mut piece = std::mem::take(&mut self.buffer);
        piece.shrink_to_fit();
        self.pieces.push(piece.into());
    }

    /// Takes a buffer from the thread's pool, unless the output has one.
    fn ensure_buffer(&mut self) {
        if self.buffer.capacity() == 0 {
            self.buffer = self.local.output();
        }
    }

    /// Serves the clients that are blocked on the written keys. They may pop elements before the write is
    /// durable, because their own replies wait for durability too.
    pub(crate) fn wake_waiting(&mut self, shared: &Shared) {
        let new_messages = self.publishing.get(self.woken_count..).expect_or_default();
        for (_, message) in new_messages {
            shared.wake_waiting(message);
        }
        self.woken_count = self.publishing.len();
    }

    /// Waits until the writes that the buffered replies depend on are durable, then sends as much as the client
    /// accepts. The rest is queued; [`ClientSocket::catch_up`] waits if that backlog is too large. If the commit has
    /// failed, its error replaces those replies. The queued pub/sub messages and invalidations are published before the
    /// replies are sent.
    pub(crate) async fn flush(
        &mut self,
        wire: &mut ClientSocket,
        shared: &Shared,
        protocol: Protocol,
    ) -> io::Result<()> {
        self.wake_waiting(shared);

        if let Some(commit) = self.commit.take() {
            let outcome = commit.durable().await;
            self.record_commit_time(shared);
            if let Err(error) = outcome {
                self.report_failed_commit(&error, shared);
                self.replace_dependent_replies(&error, protocol);
            }
            self.dependent.clear();
        }

        // Any latencies that are still pending belong to commands that have waited for no commit.
        self.latencies.record(&shared.command_stats, Duration::ZERO);
        self.first_slow_id = None;

        // The clients that are blocked on the written keys have already been woken above.
        self.publishing_bytes = 0;
        self.woken_count = 0;
        for (_, message) in self.publishing.drain(..) {
            shared.publish_without_waking(message, Some(self.client));
        }

        self.send(wire)?;
        wire.catch_up().await
    }

    /// Records how long the buffered replies have waited for the commit that has just resolved.
    fn record_commit_time(&mut self, shared: &Shared) {
        let Some(executed_at) = self.executed_at.take() else { return };
        let took = executed_at.elapsed();

        shared.node.commit_times().note(took, 1);
        self.latencies.record(&shared.command_stats, took);
        if let Some(first_slow_id) = self.first_slow_id {
            shared.slow_log.committed(first_slow_id, self.client, took);
        }
    }

    /// Logs a failed commit, and counts the replies that depend on it as unknown outcomes.
    fn report_failed_commit(&self, error: &Error, shared: &Shared) {
        let trace_id = shared.clients.find(self.client).map(|client| {
            let trace = client.facts.lock().trace.clone();
            String::from_utf8_lossy(&trace).into_owned()
        });

        let unknown_replies: usize = self.dependent.iter().map(|part| part.replies).sum();
        let outcomes = &shared.command_stats.unknown_outcomes;
        outcomes.record(unknown_replies, &error.to_string(), &trace_id.unwrap_or_default());
    }

    /// Sends as much of the buffered output as the socket accepts, and queues the rest. Must not be called
    /// while a buffered reply waits for a write to become durable.
    pub(crate) fn send(&mut self, wire: &mut ClientSocket) -> io::Result<()> {
        self.pieces_bytes = 0;
        for piece in self.pieces.drain(..) {
            wire.send_piece(piece)?;
        }

        // The socket hands the buffer back if it has sent all of it, so that it can return to the thread's pool.
        if !self.buffer.is_empty()
            && let Some(sent_buffer) = wire.send(std::mem::take(&mut self.buffer))?
        {
            self.local.return_output(sent_buffer);
        }

        // The socket accounts for the memory of whatever it has queued.
        wire.set_used(MemoryUse::Reply, 0);
        Ok(())
    }

    /// After a failed commit, replaces the replies that depend on it by its error and drops their
    /// publications. Other replies stay as they are.
    fn replace_dependent_replies(&mut self, error: &Error, protocol: Protocol) {
        let is_dependent =
            |offset: usize| self.dependent.iter().any(|part| (part.start..part.end).contains(&offset));
        // Drop the messages of the writes whose commit failed, except for invalidations of client-side
        // caches: the writes may have taken effect all the same.
        self.publishing
            .retain(|(offset, message)| !is_dependent(*offset) || message.audience == Audience::Caches);

        // Rebuild the output, with one error for each reply in the byte ranges that depend on the commit.
        let error_reply = Reply::Error(error.error_reply());
        self.finish_piece();
        let old_output = self.pieces.concat();
        self.pieces.clear();
        self.pieces_bytes = 0;

        let mut copied = 0;
        for part in self.dependent.drain(..) {
            self.buffer.extend_from_slice(old_output.get(copied..part.start).expect_or_default());
            for _ in 0..part.replies {
                writer::write(&mut self.buffer, &error_reply, protocol);
            }
            copied = part.end;
        }
        self.buffer.extend_from_slice(old_output.get(copied..).expect_or_default());
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.local.return_output(std::mem::take(&mut self.buffer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::endpoint::Endpoint;
    use crate::blocking::wait_queues::WaitKind;
    use kvorum_model::ValueType;
    use kvorum_node::{NamespaceId, Request, Session};
    use std::pin::Pin;
    use std::task::Poll;

    #[test]
    fn messages_of_a_failed_commit_are_not_published() {
        let mut output = Output::new(Arc::new(WorkerState::default()), 1);
        let publishing = |text: &'static str| {
            let channel = Bytes::from_static(b"c");
            Reply::Integer(0).publishing(vec![Publication {
                audience: Audience::Channel,
                channel,
                message: text.into(),
            }])
        };
        output.push(publishing("before"), Protocol::Two);
        let start = output.len();
        output.append(&mut vec![Reply::Array(vec![Reply::Ok, publishing("with it")])], None, Protocol::Two);
        output.dependent.push(DependentReplies { start, end: output.len(), replies: 1 });
        output.push(publishing("after"), Protocol::Two);
        output.replace_dependent_replies(&Error::Unknown("a sync failed".into()), Protocol::Two);
        let messages: Vec<_> = output.publishing.iter().map(|(_, message)| &message.message[..]).collect();
        assert_eq!(messages, [&b"before"[..], b"after"]);
    }

    #[test]
    fn a_failed_commit_replaces_its_own_replies_and_no_others() {
        let mut output = Output::new(Arc::new(WorkerState::default()), 1);
        output.push(Reply::Integer(1), Protocol::Two);
        for _ in 0..2 {
            let start = output.len();
            output.append(&mut vec![Reply::Ok, Reply::Ok], None, Protocol::Two);
            output.dependent.push(DependentReplies { start, end: output.len(), replies: 2 });
            output.push(Reply::Integer(2), Protocol::Two);
        }
        output.replace_dependent_replies(&Error::Unknown("a sync failed".into()), Protocol::Two);
        let text = String::from_utf8(output.buffer.clone()).unwrap();
        let unknown = "-UNKNOWN the outcome of the write is unknown: a sync failed\r\n".repeat(2);
        assert_eq!(text, format!(":1\r\n{unknown}:2\r\n{unknown}:2\r\n"));
    }

    async fn poll_once<T>(future: &mut (impl Future<Output = T> + Unpin)) -> Poll<T> {
        std::future::poll_fn(|context| Poll::Ready(Pin::new(&mut *future).poll(context))).await
    }

    // Regression: blocked clients were woken only once the write was durable, and then waited again for their
    // own write.
    #[tokio::test]
    async fn blocked_clients_are_woken_before_the_write_is_durable() {
        let folder = tempfile::tempdir().unwrap();
        let shared = Shared::in_directory(folder.path());
        let address = (std::net::Ipv4Addr::LOCALHOST, 1).into();
        let client = shared.clients.open(shared.memory.account(address), 0, address, Endpoint::Resp);
        let kind = WaitKind {
            namespace: NamespaceId::ZERO,
            value_type: ValueType::List,
            group: None,
            claim_idle: None,
        };
        let place = shared.wait_queues.join(&client, kind, vec![Bytes::from("k")]).unwrap();

        let request = Request::resolve(NamespaceId::ZERO, &[b"RPUSH", b"k", b"1"]).unwrap();
        // Repeat the write until it executes: the first command on a shard may have to wait for a disk read.
        let (mut session, mut commit) = (Session::new(), None);
        while commit.is_none() {
            let progress = shared.node.execute(&mut session, &[request], &mut Vec::new());
            commit = progress.commit;
            if let Some(prefetch) = progress.blocked {
                session.resume(prefetch.run());
            }
        }
        let mut output = Output::new(Arc::new(WorkerState::default()), 1);
        let messages = vec![Publication::written(b"k", "0")];
        let mut replies = vec![Reply::Integer(1).publishing(messages)];
        output.append(&mut replies, commit, Protocol::Two);
        let (mut wire, _client) = ClientSocket::pair(1 << 30).await;
        {
            let mut flushing = Box::pin(output.flush(&mut wire, &shared, Protocol::Two));
            assert!(poll_once(&mut flushing).await.is_pending(), "the write is on its way to the disk");
            assert!(poll_once(&mut Box::pin(place.waiter.woken())).await.is_ready());
            flushing.await.unwrap();
        }
        assert!(poll_once(&mut Box::pin(place.waiter.woken())).await.is_pending(), "once is enough");
    }
}

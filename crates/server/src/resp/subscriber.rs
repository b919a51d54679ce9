//! Sends messages to subscribers, monitoring connections and client-side caches, while the
//! connection waits for input.

use super::input::Input;
use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use crate::base::protocol::Protocol;
use crate::clients::mailbox::{Mailbox, Message};
use crate::session::{Confirmation, is_subscribe};
use bytes::Bytes;
use kvorum_model::{Args, Audience, Reply, SessionCommand};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The maximum size of the push messages that are written to a client at once, in bytes. Further messages
/// wait until the client has read these.
const MESSAGES_BYTES: usize = 256 << 10;

/// Interval of the check whether a client that does not read has exceeded its limits.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Pipeline {
    /// Waits for input, and sends push messages in the meantime. Returns the number of bytes received, which is 0 if
    /// the client has closed its side.
    pub(super) async fn receive(&mut self, input: &mut Input, wire: &mut ClientSocket) -> io::Result<usize> {
        while let Some(mailbox) = self.mailbox() {
            if !wire.has_unsent() {
                self.send_messages(&mailbox, wire)?;
            }
            // While the client has not read the earlier output, new messages stay in the mailbox, whose limits apply.
            if wire.has_unsent() && !wire.has_buffered_input() {
                wire.wait_for_subscriber(POLL_INTERVAL).await?;
                mailbox.check_limits();
                continue;
            }

            tokio::select! {
                biased;
                received = input.receive(wire) => return received,
                // Yielding lets publishers add more messages to this write, and other connections
                // run although the queue is long.
                () = mailbox.until_nonempty() => tokio::task::yield_now().await,
            }
        }

        if self.session.protocol != Protocol::Three {
            return input.receive(wire).await;
        }

        // The client has asked for no messages, but with RESP3 another connection may redirect its invalidations to
        // this one at any time.
        let mailbox = Arc::clone(self.session.client.mailbox(&self.shared().memory));
        loop {
            tokio::select! {
                biased;
                received = input.receive(wire) => return received,
                () = mailbox.until_nonempty() => self.send_messages(&mailbox, wire)?,
            }
        }
    }

    /// Returns whether the client expects push messages, because of a subscription, `CLIENT TRACKING` or
    /// `MONITOR`.
    pub(super) fn is_listening(&self) -> bool {
        self.session.mailbox().is_some()
    }

    fn mailbox(&self) -> Option<Arc<Mailbox>> {
        self.session.mailbox().cloned()
    }

    /// Sends a limited number of waiting messages.
    fn send_messages(&mut self, mailbox: &Mailbox, wire: &mut ClientSocket) -> io::Result<()> {
        let messages = mailbox.take(MESSAGES_BYTES);
        if messages.is_empty() {
            return Ok(());
        }

        for message in messages {
            self.add_message(message);
        }
        self.output.send(wire)
    }

    /// Adds a message from the connection's mailbox to the output: a publication, a line for `MONITOR`, or a notice
    /// about client-side caching. `CLIENT REPLY OFF` suppresses none of them.
    fn add_message(&mut self, message: Message) {
        let (publication, pattern) = match message {
            Message::Published(publication, pattern) => (publication, pattern),
            Message::Line(line) => {
                let was_muted = self.output.mute(false);
                self.add(Reply::Simple(line.to_string().into()));
                self.output.mute(was_muted);
                return;
            }
            Message::Written(key) => return self.add_invalidation(key),
            Message::RedirectClosed(id) => {
                let id = Reply::Integer(i64::try_from(id).unwrap_or(i64::MAX));
                return self.add_push([Reply::text("tracking-redir-broken"), id]);
            }
        };

        let channel = Reply::Bulk(publication.channel.clone());
        let content = Reply::Bulk(publication.message.clone());
        match pattern {
            Some(pattern) => {
                self.add_push([Reply::text("pmessage"), Reply::Bulk(pattern), channel, content]);
            }
            None => {
                let is_sharded = publication.audience == Audience::ShardChannel;
                let kind = if is_sharded { "smessage" } else { "message" };
                self.add_push([Reply::text(kind), channel, content]);
            }
        }
    }

    /// Sends an invalidation for a key, or for all keys.
    fn add_invalidation(&mut self, key: Option<Bytes>) {
        let keys = key.map_or(Reply::NilArray, |key| Reply::Array(vec![Reply::Bulk(key)]));
        match self.session.protocol {
            Protocol::Three => self.add_push([Reply::text("invalidate"), keys]),
            Protocol::Two => {
                self.add_push([Reply::text("message"), Reply::text("__redis__:invalidate"), keys]);
            }
        }
    }

    /// Executes `SUBSCRIBE`, `UNSUBSCRIBE` and the like.
    pub(super) async fn change_subscriptions(
        &mut self,
        command: SessionCommand,
        args: Args<'_>,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        // Deliver the messages that this connection has already published before its subscriptions change, so
        // that they reach only the subscribers that existed at that time.
        if self.output.is_publishing() {
            self.flush(wire).await?;
        }

        let mailbox = self.mailbox();
        let (confirmations, error) = self.session.change_subscriptions(command, args);
        // Confirm a subscription only when the other nodes know of it, so that their messages are not missed.
        if is_subscribe(command) {
            self.shared().node.pubsub().known().await;
        } else if let Some(mailbox) = mailbox {
            // Send the queued messages of the ended subscriptions before the reply that confirms the
            // unsubscription.
            for message in mailbox.take(usize::MAX) {
                self.add_message(message);
                self.send_if_long(wire).await?;
            }
        }

        for Confirmation { kind, name, count } in confirmations {
            self.add_push([Reply::text(kind), name.map_or(Reply::Nil, Reply::Bulk), Reply::count(count)]);
        }
        if let Some(error) = error {
            self.add(Reply::Error(error));
        }
        self.send_if_long(wire).await
    }

    /// Adds a push message, or for RESP2 an array.
    fn add_push<const N: usize>(&mut self, parts: [Reply; N]) {
        // `CLIENT REPLY OFF` does not suppress push messages.
        let was_muted = self.output.mute(false);
        self.output.begin_push(N, self.session.protocol);
        for part in parts {
            self.add(part);
        }
        self.output.mute(was_muted);
    }
}

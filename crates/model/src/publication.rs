//! Publish/subscribe messages.

use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::spec::SessionCommand;
use bytes::Bytes;

/// Limit for the names of channels and for patterns in bytes: every node stores those with
/// subscribers.
pub const CHANNEL_BYTES_MAX: usize = 65_534;

/// Estimated overhead of a message in bytes.
const OVERHEAD_BYTES: u64 = 64;

/// The payload of a message that invalidates all keys in client-side caches.
const ANY: Bytes = Bytes::from_static(b"*");

/// The prefix of the namespace's name in the payload of a client-side cache invalidation.
const IN: &[u8] = b"in ";

/// The payload prefix that marks a client-side cache invalidation as already received by the other nodes.
const PROPAGATED: &[u8] = b"told";

/// The recipients of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Subscribers of the channel, or of a pattern that matches it.
    Channel,
    /// Subscribers of the shard channel (`SSUBSCRIBE`).
    ShardChannel,
    /// Clients that cache values; the channel is the written key.
    Caches,
}

impl Audience {
    /// All audiences, each at the index of its number.
    pub const ALL: [Audience; 3] = [Audience::Channel, Audience::ShardChannel, Audience::Caches];
}

/// A message to the subscribers of a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publication {
    /// The recipients.
    pub audience: Audience,
    /// The name of the channel.
    pub channel: Bytes,
    /// The content.
    pub message: Bytes,
}

impl Publication {
    /// Creates the message of `PUBLISH` or `SPUBLISH` from its arguments, the channel and the content. Fails if the
    /// name of the channel is too long.
    pub fn of(command: SessionCommand, args: Args<'_>) -> Result<Publication, ErrorReply> {
        check_channel(args.at(1))?;
        Ok(Publication {
            audience: match command {
                SessionCommand::SPublish => Audience::ShardChannel,
                _ => Audience::Channel,
            },
            channel: Bytes::copy_from_slice(args.at(1)),
            message: Bytes::copy_from_slice(args.at(2)),
        })
    }

    /// Creates the message that invalidates `key` in client-side caches after it was written in `namespace`.
    pub fn written(key: &[u8], namespace: &str) -> Publication {
        let channel = Bytes::copy_from_slice(key);
        Publication {
            audience: Audience::Caches,
            channel,
            message: [IN, namespace.as_bytes()].concat().into(),
        }
    }

    /// The name of the namespace in which the key was written, if the message has it.
    pub fn namespace(&self) -> Option<&[u8]> {
        let content =
            self.message.strip_prefix(PROPAGATED).map_or(&self.message[..], <[u8]>::trim_ascii_start);
        content.strip_prefix(IN).filter(|_| self.audience == Audience::Caches)
    }

    /// Marks this client-side cache invalidation as one that the other nodes have already received.
    #[must_use]
    pub fn propagated(self) -> Publication {
        Publication { message: [PROPAGATED, b" ", &self.message].concat().into(), ..self }
    }

    /// Whether the other nodes have already received this invalidation.
    pub fn is_propagated(&self) -> bool {
        self.audience == Audience::Caches && self.message.starts_with(PROPAGATED)
    }

    /// Creates the message that invalidates all keys in client-side caches.
    pub fn any_written() -> Publication {
        Publication { audience: Audience::Caches, channel: Bytes::new(), message: ANY }
    }

    /// Whether the message invalidates all keys.
    pub fn is_any_written(&self) -> bool {
        self.audience == Audience::Caches && self.message == ANY
    }

    /// Estimated memory in bytes.
    pub fn bytes(&self) -> u64 {
        (self.channel.len() + self.message.len()) as u64 + OVERHEAD_BYTES
    }
}

/// Refuses names and patterns that are too long.
pub fn check_channel(name: &[u8]) -> Result<(), ErrorReply> {
    if name.len() <= CHANNEL_BYTES_MAX {
        return Ok(());
    }
    let bytes = name.len();
    Err(ErrorReply::unsupported(format!(
        "ERR the channel name has {bytes} bytes, but the limit is {CHANNEL_BYTES_MAX}"
    )))
}

/// A reply together with messages that are published when it is sent. If the reply is cancelled, so
/// are the messages.
#[derive(Debug, Clone, PartialEq)]
pub struct Publishing {
    /// The reply for the client.
    pub reply: Reply,
    /// The messages, in the order in which they are published.
    pub messages: Vec<Publication>,
}

impl Reply {
    /// Attaches Pub/Sub messages to the reply, to be published when it is sent.
    #[must_use]
    pub fn publishing(self, messages: Vec<Publication>) -> Reply {
        if messages.is_empty() {
            self
        } else {
            Reply::Publishing(Box::new(Publishing { reply: self, messages }))
        }
    }

    /// Whether this reply, or one within a transaction's reply, has Pub/Sub messages attached.
    pub fn is_publishing(&self) -> bool {
        match self {
            Reply::Publishing(_) => true,
            Reply::Array(replies) => replies.iter().any(|reply| matches!(reply, Reply::Publishing(_))),
            _ => false,
        }
    }

    /// Moves the Pub/Sub messages attached to this reply, and to those within a transaction's reply, into
    /// `messages`.
    pub fn take_messages(&mut self, messages: &mut Vec<Publication>) {
        match self {
            Reply::Publishing(publishing) => {
                messages.append(&mut publishing.messages);
                *self = std::mem::replace(&mut publishing.reply, Reply::Nil);
            }
            Reply::Array(replies) => {
                for reply in replies {
                    if matches!(reply, Reply::Publishing(_)) {
                        reply.take_messages(messages);
                    }
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(text: &'static str) -> Publication {
        Publication { audience: Audience::Channel, channel: Bytes::from_static(b"c"), message: text.into() }
    }

    #[test]
    fn messages_of_a_transaction_are_extracted_in_order() {
        let plain = Reply::Array(vec![Reply::Ok, Reply::Integer(1)]);
        assert!(!plain.is_publishing());
        let mut reply = Reply::Array(vec![
            Reply::Ok.publishing(vec![message("a"), message("b")]),
            Reply::Integer(1).publishing(vec![message("c")]),
        ]);
        assert!(reply.is_publishing());
        let mut messages = Vec::new();
        reply.take_messages(&mut messages);
        assert_eq!((reply, messages), (plain, vec![message("a"), message("b"), message("c")]));
    }

    #[test]
    fn a_reply_without_messages_stays_as_it_is() {
        assert_eq!(Reply::Nil.publishing(Vec::new()), Reply::Nil);
    }
}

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

/// The content of an invalidation of all keys.
const ANY: Bytes = Bytes::from_static(b"*");

/// The prefix of the namespace's name in the content of an invalidation. Earlier releases send no namespace.
const IN: &[u8] = b"in ";

/// The prefix of the content of an invalidation that the other nodes have already received.
const TOLD: &[u8] = b"told";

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
    /// The message of `PUBLISH` or `SPUBLISH` with these arguments.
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

    /// Invalidates the copies of a key that was written in the namespace of this name.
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
        let content = self.message.strip_prefix(TOLD).map_or(&self.message[..], <[u8]>::trim_ascii_start);
        content.strip_prefix(IN).filter(|_| self.audience == Audience::Caches)
    }

    /// Marks an invalidation that the other nodes have already received.
    #[must_use]
    pub fn told(self) -> Publication {
        Publication { message: [TOLD, b" ", &self.message].concat().into(), ..self }
    }

    /// Whether the other nodes have already received this invalidation.
    pub fn is_told(&self) -> bool {
        self.audience == Audience::Caches && self.message.starts_with(TOLD)
    }

    /// Invalidates the copies of all keys.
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
    Err(ErrorReply::new(format!(
        "ERR the name of a channel has {CHANNEL_BYTES_MAX} bytes at most, and this one has {bytes}"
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
    /// Adds messages to the reply.
    #[must_use]
    pub fn publishing(self, messages: Vec<Publication>) -> Reply {
        if messages.is_empty() {
            self
        } else {
            Reply::Publishing(Box::new(Publishing { reply: self, messages }))
        }
    }

    /// Whether this reply, or one within a transaction, has messages.
    pub fn is_publishing(&self) -> bool {
        match self {
            Reply::Publishing(_) => true,
            Reply::Array(replies) => replies.iter().any(|reply| matches!(reply, Reply::Publishing(_))),
            _ => false,
        }
    }

    /// Removes and returns the messages of this reply, and of those within a transaction.
    pub fn take_messages(&mut self, messages: &mut Vec<Publication>) {
        match self {
            Reply::Publishing(publishing) => {
                messages.append(&mut publishing.messages);
                *self = std::mem::replace(&mut publishing.reply, Reply::Nil);
            }
            Reply::Array(replies) => {
                replies
                    .iter_mut()
                    .filter(|reply| matches!(reply, Reply::Publishing(_)))
                    .for_each(|reply| reply.take_messages(messages));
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
    fn messages_come_out_of_a_transaction_in_their_order() {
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

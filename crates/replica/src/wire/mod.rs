//! The wire format of the messages between the replicas of a group.
//!
//! ```text
//! frame   = length u32 · message │ length u32 · message │ …
//! message = namespace u16 · shard index u16 · [origin u32] · kind u8 · the message's fields · payload (to the end)
//! ```
//!
//! The shard is the first one of the replica group. The highest bit of its index is set if the origin of the
//! group follows, which is left out if it is zero.
//!
//! Numbers are little endian, and counts are varints. The decoder does not trust its input: it never
//! allocates a list that is longer than the remaining bytes can hold.

mod decode;
mod encode;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod examples;
#[cfg(test)]
mod tests;

use super::bytes_in::{Expected, Reader};
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_sync::{Epoch, Message};

/// The bit of a message's shard index that is set if the group's origin follows: the epoch in which a split
/// or merge created the group.
const HAS_ORIGIN: u16 = 0x8000;

/// The reserved piece number that encodes [`Message::Preparing`], a transfer source's notice that it is still
/// reading the next piece of data.
const PREPARING: u64 = u64::MAX;

/// The size of the length prefix of each message in a frame.
const LENGTH_BYTES: usize = 4;

/// A message with its payload: the writes of a [`Message::Write`], or the data of a [`Message::Piece`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardMessage {
    /// The protocol message.
    pub message: Message,
    /// The writes of a `Write` message or the transferred data of a `Piece` message; empty for all other
    /// messages.
    pub payload: Bytes,
    /// The [origin](crate::Group::origin) of the sender's group. A replica of another group ignores the
    /// message.
    pub origin: Epoch,
}

impl ShardMessage {
    /// Wraps a message that has no payload.
    pub fn of(message: Message) -> ShardMessage {
        ShardMessage { message, payload: Bytes::new(), origin: Epoch::ZERO }
    }

    /// Returns the approximate size in bytes.
    pub fn bytes(&self) -> usize {
        self.payload.len() + 64
    }
}

/// Kinds of messages. The numbers are part of the protocol.
mod kind {
    pub(super) const GATHER: u8 = 1;
    pub(super) const PROMISED: u8 = 2;
    pub(super) const REFUSED: u8 = 3;
    pub(super) const ADOPT: u8 = 4;
    pub(super) const ADOPTED: u8 = 5;
    pub(super) const WRITE: u8 = 6;
    pub(super) const ACK: u8 = 7;
    pub(super) const COMMIT_INDEX: u8 = 8;
    pub(super) const REACHED: u8 = 9;
    pub(super) const MISSING: u8 = 10;
    pub(super) const ANNOUNCE: u8 = 11;
    pub(super) const HELLO: u8 = 12;
    pub(super) const RESUME: u8 = 13;
    pub(super) const FETCH: u8 = 14;
    pub(super) const PIECE: u8 = 15;
    pub(super) const CANNOT_SERVE: u8 = 16;
    pub(super) const PING: u8 = 17;
    pub(super) const PONG: u8 = 18;
    pub(super) const ASK_READ: u8 = 19;
    pub(super) const READ_ANSWER: u8 = 20;
    pub(super) const ASK_COMMIT_INDEX: u8 = 21;
    pub(super) const COMMIT_INDEX_AT: u8 = 22;
    pub(super) const QUARANTINE: u8 = 23;
}

/// The number of bytes that nearly always suffices for an encoded message, excluding its payload.
const FIELDS_BYTES: usize = 128;

/// Appends the encoding of a message for the group that begins at `shard` to `out`.
pub fn encode(shard: ShardId, message: &ShardMessage, out: &mut Vec<u8>) {
    out.reserve(FIELDS_BYTES + message.payload.len());

    out.extend_from_slice(&shard.namespace.to_le_bytes());
    // The origin is the epoch in which a split or merge created the group. It is left out if it is zero, and a bit
    // of the shard index says whether it follows.
    if message.origin == Epoch::ZERO {
        out.extend_from_slice(&shard.index.to_le_bytes());
    } else {
        out.extend_from_slice(&(shard.index | HAS_ORIGIN).to_le_bytes());
        out.extend_from_slice(&message.origin.get().to_le_bytes());
    }

    encode::message(out, &message.message);
    out.extend_from_slice(&message.payload);
}

/// Appends a length-prefixed message to the body of a frame.
pub fn push(shard: ShardId, message: &ShardMessage, frame: &mut Vec<u8>) {
    let start = frame.len();
    frame.extend_from_slice(&[0; LENGTH_BYTES]);
    encode(shard, message, frame);

    // The conversion does not fail, because frames are far smaller than 4 GiB.
    let length = u32::try_from(frame.len() - start - LENGTH_BYTES).unwrap_or(u32::MAX);
    if let Some(prefix) = frame.get_mut(start..start + LENGTH_BYTES) {
        prefix.copy_from_slice(&length.to_le_bytes());
    }
}

/// Returns the encoded messages in the body of a frame, in order. The last element is an error if the body
/// ends in the middle of a message.
pub fn messages(frame: &Bytes) -> impl Iterator<Item = Result<Bytes, Expected>> {
    let mut reader = Reader::new(frame);
    let mut failed = false;
    std::iter::from_fn(move || {
        if failed || reader.is_done() {
            return None;
        }

        let length = reader.u32("the length of a message");
        let message = length.and_then(|length| reader.bytes(length as usize, "a whole message"));
        failed = message.is_err();
        Some(message)
    })
}

/// Decodes a message and the first shard of the group that it is for.
///
/// # Errors
/// Returns a description of what was expected but not found.
pub fn decode(body: &Bytes) -> Result<(ShardId, ShardMessage), Expected> {
    let mut reader = Reader::new(body);
    let namespace = reader.u16("a namespace")?;
    let index = reader.u16("a place")?;
    let shard = ShardId { namespace, index: index & !HAS_ORIGIN };
    let origin = if index & HAS_ORIGIN == 0 {
        Epoch::ZERO
    } else {
        // The encoder leaves out an origin of zero, so an explicit zero is invalid.
        Epoch::new(reader.u32("an origin")?).filter(|origin| *origin > Epoch::ZERO).ok_or("an origin")?
    };

    let message = decode::message(&mut reader)?;
    // `Preparing` has no kind of its own. It is sent as a piece with a reserved number.
    if let Message::Piece(piece) = &message
        && piece.number == PREPARING
    {
        let message = Message::Preparing { transfer: piece.transfer };
        return Ok((shard, ShardMessage { message, payload: Bytes::new(), origin }));
    }

    let payload = match message {
        Message::Write { .. } | Message::Piece(_) => reader.bytes(reader.left(), "the payload")?,
        _ => {
            reader.end()?;
            Bytes::new()
        }
    };
    Ok((shard, ShardMessage { message, payload, origin }))
}

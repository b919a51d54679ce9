//! The encoding of publish/subscribe traffic between nodes, on the `Forward` channel.
//!
//! ```text
//! list    := version 3 (1) · number (8) · is first part (1) · entries to the end                 a call
//! entry   := topic (1) · subscribers (8) · name: length (4) · bytes
//! message := version 1 (1) · audience (1) · channel: length (4) · bytes · content to the end    a message
//! ```

use super::names::Topic;
use crate::base::codec::{DecodeError, Reader, put_bytes};
use bytes::{BufMut, Bytes, BytesMut};
use kvorum_model::{Audience, Invariant, Publication};

const LIST_VERSION: u8 = 3;
const MESSAGE_VERSION: u8 = 1;

/// A name and its number of subscribers on the sending node. Zero removes the name.
pub(super) type Entry = (Topic, Bytes, u64);

/// A part of a node's list of subscriptions.
#[derive(Debug, PartialEq, Eq)]
pub struct List {
    /// The id of the subscription list, which is the same in all messages that carry it.
    pub(super) number: u64,
    /// Whether this message starts a new list, which replaces all subscriptions that the node reported
    /// before.
    pub(super) is_first: bool,
    pub(super) entries: Vec<Entry>,
}

/// Returns whether the body of a call is a list of subscriptions.
pub fn is_list(body: &[u8]) -> bool {
    body.first() == Some(&LIST_VERSION)
}

impl List {
    pub(super) fn encode(&self) -> Bytes {
        let mut to = BytesMut::new();
        to.put_u8(LIST_VERSION);
        to.put_u64_le(self.number);
        to.put_u8(u8::from(self.is_first));

        for (topic, name, subscribers) in &self.entries {
            to.put_u8(*topic as u8);
            to.put_u64_le(*subscribers);
            put_bytes(name, &mut to);
        }
        to.freeze()
    }

    pub fn decode(body: Bytes) -> Result<List, DecodeError> {
        let mut from = Reader::new(body);
        if from.byte()? != LIST_VERSION {
            return Err(DecodeError("a list of subscriptions"));
        }

        let number = from.number()?;
        let is_first = from.flag()?;
        let mut entries = Vec::new();
        while !from.is_done() {
            let topic = Topic::ALL.get(usize::from(from.byte()?)).copied().ok_or(DecodeError("a topic"))?;
            let subscribers = from.number()?;
            // Copy the name, so that it does not keep the whole message in memory.
            entries.push((topic, Bytes::copy_from_slice(&from.bytes()?), subscribers));
        }

        Ok(List { number, is_first, entries })
    }
}

pub(super) fn encode_message(publication: &Publication) -> Bytes {
    let Publication { audience, channel, message } = publication;
    let mut to = BytesMut::with_capacity(channel.len() + message.len() + 6);
    to.put_slice(&[MESSAGE_VERSION, *audience as u8]);
    put_bytes(channel, &mut to);
    to.put_slice(message);
    to.freeze()
}

pub fn decode_message(body: &Bytes) -> Result<Publication, DecodeError> {
    let mut from = Reader::new(body.clone());
    if from.byte()? != MESSAGE_VERSION {
        return Err(DecodeError("version 1 of a message"));
    }

    let audience = Audience::ALL.get(usize::from(from.byte()?)).copied().ok_or(DecodeError("an audience"))?;
    let channel = from.bytes()?;
    let message = body.get(body.len() - from.left()..).expect_or_default();
    Ok(Publication {
        audience,
        channel: Bytes::copy_from_slice(&channel),
        message: Bytes::copy_from_slice(message),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_publications_round_trip() {
        let entries = vec![
            (Topic::Channel, Bytes::from_static(b"news"), 3),
            (Topic::Pattern, Bytes::from_static(b"n*"), 1),
            (Topic::ShardChannel, Bytes::new(), 0),
        ];
        let list = List { number: 7, is_first: true, entries };
        assert!(is_list(&list.encode()));
        assert_eq!(List::decode(list.encode()), Ok(list));
        let publication = Publication {
            audience: Audience::ShardChannel,
            channel: Bytes::from_static(b"c"),
            message: Bytes::from_static(b"m\r\n"),
        };
        assert_eq!(decode_message(&encode_message(&publication)), Ok(publication));
    }

    #[test]
    fn a_truncated_list_is_rejected_or_has_fewer_names() {
        let entries = vec![(Topic::Channel, Bytes::from_static(b"ab"), 1), (Topic::Pattern, Bytes::new(), 1)];
        let body = List { number: 7, is_first: false, entries }.encode();
        let told: Vec<usize> = (0..body.len())
            .filter_map(|cut| Some(List::decode(body.slice(..cut)).ok()?.entries.len()))
            .collect();
        assert_eq!(told, [0, 1]);
    }
}

//! What control planes say to each other: JSON, so that the releases before and after understand it; pieces of snapshots have their bytes behind.
//!
//! ```text
//! J  json                                                        a call, a question or a heartbeat
//! S  length of the head (u32, little-endian)  head: json  bytes  a piece of a snapshot
//! ```

use crate::change::{Answers, Proposal};
use crate::map::{ClusterId, NodeInfo};
use crate::network::Links;
use crate::raft::Types;
use bytes::Bytes;
use kvorum_sync::{Epoch, StoreId};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A call from one node of a cluster to another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<u64>),
    Snapshot(InstallSnapshotRequest<Types>),
    /// To the one believed to be the raft leader.
    Propose(Proposal),
    /// Asks a node to pass a proposal on, because the caller cannot reach the leader.
    Relay(Proposal),
    /// Asks for the newest map.
    Map,
    /// Asks for the current term and the last entry of the log.
    LastEntry,
    /// Makes the called node the only voter, by an entry of this term.
    TakeOver {
        term: u64,
    },
}

/// The answer to [`Call::Append`], [`Call::Vote`] and [`Call::Snapshot`].
pub(crate) type Appended = AppendEntriesResponse<u64>;
pub(crate) type Voted = VoteResponse<u64>;
pub(crate) type Installed = InstallSnapshotResponse<u64>;

/// The answer to [`Call::Propose`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Proposed {
    Applied(Answers),
    /// Surely not proposed here; whom this node believes to lead.
    NotLeader(Option<StoreId>),
    /// It is in the log and may yet be applied, or not.
    Unknown(String),
}

/// A question to a node that may not know the asking one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Who are you?
    Hello,
    /// Can the cluster do without the store of this node? The answer lists the reasons why not.
    MayReplace { name: String },
    /// May I enter? `replaces`: an operator says that the node of the same name is gone for good.
    Join {
        store: StoreId,
        info: NodeInfo,
        cluster: Option<ClusterId>,
        #[serde(default)]
        replaces: bool,
    },
    /// Do I still belong to this cluster? Of a node that hears others no more.
    Known { store: StoreId, cluster: ClusterId },
    /// Is this store in use elsewhere? Of a node that starts, whose folder knows of these lives.
    InUse { store: StoreId, cluster: ClusterId, lives: Vec<u64> },
}

/// The state of a node before it has a map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BootstrapState {
    /// It belongs to no cluster; the addresses of the list that it was started with, sorted (none: it waits for none), and whether it gave its
    /// vote to the beginner of a log.
    New {
        peers: Vec<String>,
        #[serde(default)]
        voted: bool,
    },
    /// It belongs to this cluster.
    Member { cluster: ClusterId },
}

/// The answer to [`Question::Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub store: StoreId,
    pub info: NodeInfo,
    #[serde(rename = "standing")]
    pub state: BootstrapState,
}

/// The answer to [`Question::Known`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Known {
    /// It belongs to the cluster.
    Here,
    /// It was removed, or replaced, for good.
    Left,
    /// Nothing is known of such a store, or of such a cluster.
    Unknown,
}

/// The answer to [`Question::InUse`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// Who says so.
    pub by: StoreId,
    /// The map has a life that is none of those.
    pub is_overtaken: bool,
    /// The process that was heard last with this store.
    pub heard: Option<Heard>,
    /// The store's epoch in the map of the answering node, which shows how recent that map is.
    #[serde(default)]
    pub epoch: Option<Epoch>,
    /// The highest durable sequence that the store has announced.
    #[serde(default)]
    pub synced: u64,
}

impl Usage {
    /// The answer of a node that knows nothing about the store.
    pub(crate) fn unknown(by: StoreId) -> Usage {
        Usage { by, is_overtaken: false, heard: None, epoch: None, synced: 0 }
    }
}

/// Asks the node at `address` whether the cluster can do without the store of the node `name`.
///
/// # Errors
/// The reasons why it cannot, or why there is no answer.
pub async fn may_be_replaced(links: &dyn Links, address: &str, name: &str) -> Result<(), String> {
    let question = encode(&Question::MayReplace { name: name.to_owned() })?;
    let answer = links.ask(address, question, Duration::from_secs(2)).await;
    let obstacles: Vec<String> = decode(&answer.map_err(|_| format!("no answer from {address}"))?)?;
    if obstacles.is_empty() { Ok(()) } else { Err(obstacles.join("; ")) }
}

/// A process that was heard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heard {
    pub name: String,
    pub peer: String,
    pub silent_micros: u64,
    pub is_connected: bool,
}

/// The answer of a node that starts itself, and takes part in nothing yet.
pub fn answer_early(me: StoreId, body: &[u8]) -> Result<Bytes, String> {
    match decode(body) {
        Ok(Question::InUse { .. }) => encode(&Usage::unknown(me)),
        _ => Err("the node is starting".to_owned()),
    }
}

/// The answer to [`Question::Join`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Welcome {
    /// The node has a row in the map; where the others are.
    In { cluster: ClusterId, nodes: Vec<(StoreId, String)> },
    /// Never.
    Refused(String),
    /// Not now: ask again.
    Later(String),
}

const JSON: u8 = b'J';
const PIECE: u8 = b'S';

/// The bytes of a message.
pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Bytes, String> {
    let mut bytes = vec![JSON];
    serde_json::to_writer(&mut bytes, message).map_err(|error| error.to_string())?;
    Ok(bytes.into())
}

/// The message of bytes that may be anything.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let json = bytes.strip_prefix(&[JSON]).ok_or("a control message begins with J")?;
    serde_json::from_slice(json).map_err(|error| format!("a control message: {error}"))
}

/// The bytes of a call.
pub(crate) fn encode_call(call: &mut Call) -> Result<Bytes, String> {
    let Call::Snapshot(piece) = call else { return encode(call) };
    let data = std::mem::take(&mut piece.data);
    let head = serde_json::to_vec(call).map_err(|error| error.to_string())?;
    let length = u32::try_from(head.len()).map_err(|error| error.to_string())?;
    Ok([&[PIECE][..], &length.to_le_bytes(), &head, &data].concat().into())
}

/// The call of bytes that may be anything.
pub(crate) fn decode_call(bytes: &[u8]) -> Result<Call, String> {
    let Some(rest) = bytes.strip_prefix(&[PIECE]) else { return decode(bytes) };
    let short = "a piece of a snapshot shorter than it says";
    let (length, rest) = rest.split_first_chunk().ok_or(short)?;
    let length = usize::try_from(u32::from_le_bytes(*length)).map_err(|_| short)?;
    let (head, data) = rest.split_at_checked(length).ok_or(short)?;
    let mut call: Call =
        serde_json::from_slice(head).map_err(|error| format!("a piece of a snapshot: {error}"))?;
    match &mut call {
        Call::Snapshot(piece) => piece.data = data.to_vec(),
        _ => return Err("only pieces of snapshots have bytes behind them".to_owned()),
    }
    Ok(call)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{SnapshotMeta, Vote};

    fn piece() -> Call {
        Call::Snapshot(InstallSnapshotRequest {
            vote: Vote::new(3, 7),
            meta: SnapshotMeta::default(),
            offset: 5,
            data: (0..=255).collect(),
            done: true,
        })
    }

    #[test]
    fn a_piece_of_a_snapshot_comes_back_from_its_bytes() {
        let bytes = encode_call(&mut piece()).unwrap();
        let (Call::Snapshot(sent), Call::Snapshot(came)) = (piece(), decode_call(&bytes).unwrap()) else {
            panic!("another call");
        };
        assert_eq!(
            (sent.vote, sent.offset, sent.data, sent.done),
            (came.vote, came.offset, came.data, came.done)
        );
        assert_eq!(sent.meta, came.meta);
    }

    #[test]
    fn cut_and_flipped_messages_are_errors_or_harmless() {
        let messages = [
            encode_call(&mut piece()).unwrap(),
            encode_call(&mut Call::Vote(VoteRequest::new(Vote::new(1, 2), None))).unwrap(),
        ];
        for bytes in messages {
            for length in 0..bytes.len() {
                drop(decode_call(&bytes[..length]));
            }
            for at in 0..bytes.len() {
                let mut flipped = bytes.to_vec();
                flipped[at] ^= 0x41;
                drop(decode_call(&flipped));
            }
        }
        assert!(decode_call(b"").is_err() && decode_call(b"S\xff\xff\xff\xff").is_err());
        assert!(decode_call(b"J[[[[").is_err() && decode_call(b"xyz").is_err());
        let mut vote = b"S".to_vec();
        let head = serde_json::to_vec(&Call::Vote(VoteRequest::new(Vote::new(1, 2), None))).unwrap();
        vote.extend((head.len() as u32).to_le_bytes());
        vote.extend(head);
        assert!(decode_call(&vote).unwrap_err().contains("only pieces"));
    }
}

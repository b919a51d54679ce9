//! The messages between the control planes of different nodes. They are JSON, so that earlier and later
//! releases understand them. The bytes of a snapshot chunk follow its JSON header.
//!
//! ```text
//! J  json                                                     a call, a question or a heartbeat
//! S  header length (u32, little-endian)  header: json  bytes  a snapshot chunk
//! ```

use crate::change::{Answers, Proposal};
use crate::log_store::EntryId;
use crate::map::{ClusterId, Map, NodeInfo};
use crate::network::Links;
use crate::raft::Types;
use crate::raft_message::{Append, Candidacy, SnapshotChunk};
use bytes::Bytes;
use kvorum_catalog::tasks::Boxed;
use kvorum_sync::{Epoch, StoreId};
use openraft::raft::TransferLeaderRequest;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// A call from one node of a cluster to another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    Append(Append),
    Vote(Candidacy),
    /// Asks whether the node would grant this vote, which changes nothing. Needs cluster version 7.
    PreVote(Candidacy),
    /// Tells a voter which node is to succeed the leader. Needs cluster version 7.
    TransferLeader(TransferLeaderRequest<Types>),
    Snapshot(SnapshotChunk),
    /// Sends a proposal to the node believed to be the Raft leader.
    Propose(Proposal),
    /// Asks a node to pass a proposal on, because the caller cannot reach the leader.
    Relay(Proposal),
    /// Asks for the newest map.
    Map,
    /// Asks the leader to confirm that it leads, and then for its map if that is newer than the version `known`.
    /// With `may_relay`, a node that does not lead asks the leader on the caller's behalf.
    CurrentMap {
        known: u64,
        may_relay: bool,
    },
    /// Asks for the id of the last committed entry at or below this index, unless that entry has been purged.
    CommittedUpTo(u64),
    /// Asks for the current term and the last entry of the log.
    LastEntry,
    /// Makes the called node the only voter, by appending a membership entry with this term. Used in disaster
    /// recovery.
    TakeOver {
        term: u64,
        /// The newest map that any survivor has.
        #[serde(default)]
        newest: Option<Box<Map>>,
        /// The nodes that survive the recovery.
        #[serde(default)]
        survivors: Option<BTreeSet<StoreId>>,
    },
}

/// The reply to [`Call::Propose`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProposeReply {
    Applied(Answers),
    /// The proposal was definitely not accepted here. Holds the leader, as far as this node knows.
    NotLeader(Option<StoreId>),
    /// The proposal may be in the log, and may or may not be applied later.
    Unknown(String),
}

/// A cluster's statement that one of its nodes belongs at an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The caller's cluster.
    pub cluster: ClusterId,
    /// The name of the calling node.
    pub caller: String,
    /// The name of the node that the caller expects.
    pub name: String,
    /// The peer address of the node that the caller expects.
    pub peer: String,
    /// The peer addresses of the other nodes of the caller's cluster.
    pub addresses: Vec<String>,
    /// Whether the caller reaches a majority of its cluster's voters.
    pub has_majority: bool,
    /// A namespace of which the expected node's store has the only copy of some keys. Replacing the store loses them.
    pub only_copy_of: Option<String>,
}

/// A request to a node that may not know the sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Asks for the node's identity and bootstrap state.
    Hello,
    /// Asks whether the cluster can do without the store of the named node. The reply lists the reasons why
    /// not.
    MayReplace { name: String },
    /// Tells the node at an address whom the sender's cluster expects there.
    Claim(Claim),
    /// Asks to join. `replaces` means that an operator has declared the node with the same name permanently
    /// gone.
    Join {
        store: StoreId,
        info: NodeInfo,
        cluster: Option<ClusterId>,
        #[serde(default)]
        replaces: bool,
    },
    /// Asks whether the sender still belongs to the cluster. Sent by a node that no longer receives
    /// heartbeats.
    Known { store: StoreId, cluster: ClusterId },
    /// Asks whether the store is in use elsewhere. Sent by a starting node, with the ids of the process runs
    /// (lives) that its directory has recorded, and the index of its last committed log entry.
    InUse {
        store: StoreId,
        cluster: ClusterId,
        lives: Vec<u64>,
        #[serde(default)]
        committed: Option<u64>,
    },
}

/// The state of a node before it has a map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BootstrapState {
    /// The node belongs to no cluster. `peers` is the sorted list of addresses that it was started with
    /// (empty if it waits for none), and `voted` is whether it has voted for a node that initialized a log.
    New {
        peers: Vec<String>,
        #[serde(default)]
        voted: bool,
    },
    /// The node belongs to no cluster and has data. It founds one by itself, which its peers then join.
    WithData,
    /// The node belongs to this cluster.
    Member { cluster: ClusterId },
}

/// The reply to [`Question::Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub store: StoreId,
    pub info: NodeInfo,
    #[serde(rename = "standing")]
    pub state: BootstrapState,
}

/// The reply to [`Question::Known`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Known {
    /// The store belongs to the cluster.
    Here,
    /// The asking node's store was permanently removed from the cluster, or replaced.
    Left,
    /// The replying node does not know the asking node's store or its cluster.
    Unknown,
}

/// The reply to [`Question::InUse`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreUsage {
    /// The replying node.
    pub by: StoreId,
    /// Whether the cluster map has registered a process run on the asking node's store that its data
    /// directory has no record of. Another copy of the directory has then superseded it.
    pub is_overtaken: bool,
    /// The process that last sent the replying node a heartbeat under the asking node's store id.
    pub heard: Option<LastSeenProcess>,
    /// The epoch of the asking node's store in the replying node's cluster map, which shows how recent that
    /// map is.
    #[serde(default)]
    pub epoch: Option<Epoch>,
    /// The highest durable write-ahead log position that the asking node's store has announced in a
    /// heartbeat.
    #[serde(default)]
    pub synced: u64,
    /// Whether the store was permanently removed from the cluster.
    #[serde(default)]
    pub has_left: bool,
    /// The replying node's entry at the last log index that is committed on both nodes.
    #[serde(default)]
    pub committed: Option<EntryId>,
}

impl StoreUsage {
    /// Returns the reply of the node `by` to a starting node whose store it knows nothing about.
    pub(crate) fn unknown(by: StoreId) -> StoreUsage {
        StoreUsage {
            by,
            is_overtaken: false,
            heard: None,
            epoch: None,
            synced: 0,
            has_left: false,
            committed: None,
        }
    }
}

/// Asks the node at `address` whether the cluster can do without the store of the node `name`.
///
/// # Errors
/// Returns the reasons why the store is still needed, or why the node did not reply.
pub fn may_be_replaced<'f>(
    links: &'f dyn Links,
    address: &'f str,
    name: &'f str,
) -> Boxed<'f, Result<(), String>> {
    Box::pin(async move {
        let question = encode(&Question::MayReplace { name: name.to_owned() })?;
        let answer = links.ask(address, question, Duration::from_secs(2)).await;
        let obstacles: Vec<String> = decode(&answer.map_err(|_| format!("no answer from {address}"))?)?;
        if obstacles.is_empty() { Ok(()) } else { Err(obstacles.join("; ")) }
    })
}

/// A process from which a heartbeat was received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastSeenProcess {
    pub name: String,
    pub peer: String,
    pub silent_micros: u64,
    pub is_connected: bool,
}

/// Replies to a question on behalf of a node that is still starting and takes part in nothing yet.
pub fn answer_while_starting(me: StoreId, body: &[u8]) -> Result<Bytes, String> {
    match decode(body) {
        Ok(Question::InUse { .. }) => encode(&StoreUsage::unknown(me)),
        _ => Err("the node is starting".to_owned()),
    }
}

/// The reply to [`Question::Join`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinReply {
    /// The node has been added to the map. `nodes` holds the addresses of the members.
    In { cluster: ClusterId, nodes: Vec<(StoreId, String)> },
    /// The request to join the cluster is refused permanently, for the given reason.
    Refused(String),
    /// The request to join the cluster cannot be granted now, for the given reason, and should be retried.
    Later(String),
}

const JSON: u8 = b'J';
const PIECE: u8 = b'S';

/// Serializes a message.
pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Bytes, String> {
    let mut bytes = vec![JSON];
    serde_json::to_writer(&mut bytes, message).map_err(|error| error.to_string())?;
    Ok(bytes.into())
}

/// Parses a message from untrusted bytes.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let json = bytes.strip_prefix(&[JSON]).ok_or("a control message must begin with J")?;
    serde_json::from_slice(json).map_err(|error| format!("invalid control message: {error}"))
}

/// Serializes a call. The data of a snapshot chunk is taken out of `call`, and follows the JSON as raw bytes.
pub(crate) fn encode_call(call: &mut Call) -> Result<Bytes, String> {
    let Call::Snapshot(piece) = call else { return encode(call) };

    let data = std::mem::take(&mut piece.data);
    let head = serde_json::to_vec(call).map_err(|error| error.to_string())?;
    let length = u32::try_from(head.len()).map_err(|error| error.to_string())?;
    Ok([&[PIECE][..], &length.to_le_bytes(), &head, &data].concat().into())
}

/// Refuses entries that do not follow the one that the request names. A leader of release 0.5.0 sends them if it
/// purges its log while the request is queued, and openraft would append them with a gap. After the refusal the leader
/// sends a snapshot.
fn without_gap(call: Call) -> Result<Call, String> {
    if let Call::Append(request) = &call
        && let Some(first) = request.entries.first()
        && first.log_id.index.checked_sub(1) != request.prev_log_id.map(|id| id.index)
    {
        return Err("the entries do not follow the previous one".to_owned());
    }
    Ok(call)
}

/// Parses a call from untrusted bytes. A snapshot chunk is a JSON header, preceded by its length and followed by the
/// raw data. Any other call is plain JSON, and is refused if it would append entries with a gap.
pub(crate) fn decode_call(bytes: &[u8]) -> Result<Call, String> {
    let Some(rest) = bytes.strip_prefix(&[PIECE]) else { return decode(bytes).and_then(without_gap) };

    let short = "truncated snapshot chunk";
    let (length, rest) = rest.split_first_chunk().ok_or(short)?;
    let length = usize::try_from(u32::from_le_bytes(*length)).map_err(|_| short)?;
    let (head, data) = rest.split_at_checked(length).ok_or(short)?;

    let mut call: Call =
        serde_json::from_slice(head).map_err(|error| format!("invalid snapshot chunk: {error}"))?;
    match &mut call {
        Call::Snapshot(piece) => piece.data = data.to_vec(),
        _ => return Err("only snapshot chunks may have trailing bytes".to_owned()),
    }
    Ok(call)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{SnapshotMeta, Vote};
    use crate::raft_message::SnapshotHeader;
    use openraft::raft::{AppendEntriesRequest, VoteRequest};

    #[test]
    fn entries_whose_predecessors_the_leader_has_purged_are_refused() {
        let id = |index| openraft::testing::log_id::<Types>(3, 7, index);
        let is_accepted = |index| {
            let entries =
                vec![crate::raft::Entry { log_id: id(index), payload: openraft::EntryPayload::Blank }];
            let request = AppendEntriesRequest {
                vote: Vote::new(3, 7),
                prev_log_id: Some(id(4)),
                entries,
                leader_commit: None,
            };
            decode_call(&encode(&Call::Append(Append::new(request, None))).unwrap()).is_ok()
        };
        assert_eq!([5, 6].map(is_accepted), [true, false]);
    }

    fn vote_call() -> Call {
        Call::Vote(Candidacy::new(&VoteRequest::new(Vote::new(1, 2), None)))
    }

    fn piece() -> Call {
        Call::Snapshot(SnapshotChunk {
            vote: Vote::new(3, 7),
            meta: SnapshotHeader::new(SnapshotMeta::default()),
            offset: 5,
            data: (0..=255).collect(),
            done: true,
        })
    }

    #[test]
    fn a_snapshot_chunk_round_trips() {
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
    fn truncated_and_corrupted_messages_do_not_panic() {
        let messages = [encode_call(&mut piece()).unwrap(), encode_call(&mut vote_call()).unwrap()];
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
        let head = serde_json::to_vec(&vote_call()).unwrap();
        vote.extend((head.len() as u32).to_le_bytes());
        vote.extend(head);
        assert!(decode_call(&vote).unwrap_err().contains("only snapshot chunks"));
    }
}

//! The forms in which Raft's calls and replies travel between nodes. They are defined here, and not taken from
//! openraft, so that nodes with different releases of that library understand each other.

use crate::log_store::EntryId;
use crate::raft::{Entry, LogId, SnapshotMeta, StoredMembership, Types, Vote};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

/// A request to append entries, or a heartbeat of the Raft leader if it has none.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Append {
    pub vote: Vote,
    pub prev_log_id: Option<LogId>,
    pub entries: Vec<Entry>,
    pub leader_commit: Option<LogId>,
    /// The leader's last committed entry at or before `prev_log_id`, unless it has been purged.
    pub prev_committed: Option<EntryId>,
}

impl Append {
    pub(crate) fn new(request: AppendEntriesRequest<Types>, prev_committed: Option<EntryId>) -> Append {
        let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        Append { vote, prev_log_id, entries, leader_commit, prev_committed }
    }

    pub(crate) fn into_request(self) -> AppendEntriesRequest<Types> {
        let Append { vote, prev_log_id, entries, leader_commit, .. } = self;
        AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }
    }
}

/// The reply to an [`Append`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    /// All entries are durable.
    Success,
    /// The log lacks the entry `prev_log_id`.
    Conflict,
    /// The caller has been deposed.
    HigherVote(Vote),
}

impl AppendReply {
    pub(crate) fn new(result: &AppendResult<Types>) -> AppendReply {
        match result {
            Ok(_) => AppendReply::Success,
            Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(*vote),
        }
    }

    /// Returns what this reply means for a request with the entries after `prev` up to `last`. Returns `None` for a
    /// conflict with the beginning of the log, which no correct node reports.
    pub(crate) fn into_result(self, prev: Option<LogId>, last: Option<LogId>) -> Option<AppendResult<Types>> {
        Some(match self {
            AppendReply::Success => Ok(last),
            AppendReply::Conflict => Err(AppendError::Conflict { log_id: prev?, hint: None }),
            AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The vote of the leader that has asked the candidate to take over, whose lease then does not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    leadership_transfer_from: Option<Vote>,
}

impl Candidacy {
    pub(crate) fn new(request: &VoteRequest<Types>) -> Candidacy {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = *request;
        Candidacy { vote, last_log_id, leadership_transfer_from }
    }

    pub(crate) fn into_request(self) -> VoteRequest<Types> {
        let Candidacy { vote, last_log_id, leadership_transfer_from } = self;
        VoteRequest { vote, last_log_id, leadership_transfer_from }
    }
}

/// Describes a snapshot, on disk and in each of its chunks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    pub last_log_id: Option<LogId>,
    last_membership: StoredMembership,
    /// Release 0.5.0 recognizes the chunks of one snapshot by this id.
    snapshot_id: String,
}

impl SnapshotHeader {
    pub(crate) fn new(meta: SnapshotMeta) -> SnapshotHeader {
        let SnapshotMeta { last_log_id, last_membership } = meta;
        let (term, index) = last_log_id.map_or((0, 0), |id| (id.leader_id.term, id.index));
        SnapshotHeader { last_log_id, last_membership, snapshot_id: format!("{term}-{index}") }
    }

    pub(crate) fn into_meta(self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last_log_id, last_membership: self.last_membership }
    }
}

/// A part of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotChunk {
    pub vote: Vote,
    pub meta: SnapshotHeader,
    /// The position of `data` in the snapshot, in bytes.
    pub offset: u64,
    pub data: Vec<u8>,
    /// Whether this is the last chunk.
    pub done: bool,
}

/// The reply to a [`SnapshotChunk`]. The chunk was ignored if `vote` is higher than the caller's.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotReply {
    pub vote: Vote,
}

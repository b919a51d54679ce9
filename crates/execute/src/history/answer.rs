//! Answers a request from a snapshot in which its stamp is closed.

use super::messages::{HistoryReply, HistoryRequest, HistoryWork};
use super::request_records;
use crate::evaluate::across::query::{LockedTree, Query, scan_group};
use crate::evaluate::keyspace::walk::PastTrees;
use crate::local_store::LocalStore;
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::{Error, NamespaceId, Result};
use kvorum_engine::{Snapshot, Tree, View};
use kvorum_history::{ShardHistory, Stamp, Window, feed, time_text};
use kvorum_model::ErrorReply;
use std::sync::Arc;

/// The shards of a request at a moment when every commit up to `closed` was stored.
pub struct ClosedShards {
    pub namespace: NamespaceId,
    pub trees: Vec<Tree>,
    pub snapshot: Snapshot,
    pub closed: Stamp,
}

/// Returns the error for a request that needs the history before `horizon`.
pub fn gone(horizon: Stamp) -> Error {
    let oldest_ms = horizon.time_ms();
    Error::HistoryGone(format!(
        "the history of this namespace begins at {} ({oldest_ms})",
        time_text(oldest_ms)
    ))
}

/// Returns the error for a request to a namespace that is set to have no history.
pub fn no_history(name: &str) -> ErrorReply {
    ErrorReply::new(format!(
        "ERR namespace {name} has no history: start one with `NAMESPACE SET {name} history 1h`"
    ))
}

fn discarded() -> Error {
    Error::HistoryGone("the history of this namespace has been discarded".to_owned())
}

impl ClosedShards {
    /// Answers a request that reads the trees, on a thread that may block.
    pub async fn answer(self, local: Arc<LocalStore>, request: HistoryRequest) -> Result<HistoryReply> {
        // The length of a value is known only once it has been read, so no client has reserved memory for it yet.
        // Requests that load values therefore take turns.
        let turn = match &request.work {
            HistoryWork::Feed { query, .. } | HistoryWork::Versions { query, .. }
                if query.values_of.is_some() =>
            {
                Arc::clone(&local.history_reads).acquire_owned().await.ok()
            }
            _ => None,
        };

        blocking(move || {
            let _turn = turn;
            self.read_within_history(&local, &request)
        })
        .await
    }

    /// Answers a request, or fails if the oldest stamp that it needs is before the horizon, either before or after the
    /// read. A stamp is a place in the order of the namespace's commits, and the horizon is the oldest one that can
    /// still be read.
    fn read_within_history(&self, local: &LocalStore, request: &HistoryRequest) -> Result<HistoryReply> {
        let oldest = match &request.work {
            HistoryWork::Feed { after, .. } => after.completed(),
            _ => request.stamp,
        };

        let reply = self.check_horizon(oldest).and_then(|()| self.read(local, request));
        // A snapshot does not keep compaction from dropping expired entries, and change records expire. Nothing that
        // was read can have been dropped unless the horizon has passed it by now.
        self.check_horizon(oldest).and(reply)
    }

    fn check_horizon(&self, oldest: Stamp) -> Result<()> {
        let mut horizon = Stamp::default();
        for tree in &self.trees {
            let window = Window::read(tree, &View::newest())?.ok_or_else(discarded)?;
            horizon = horizon.max(window.horizon);
        }
        if oldest < horizon { Err(gone(horizon)) } else { Ok(()) }
    }

    /// Reads what a request asks of the history, at its stamp or at the closed stamp if that is earlier. Fails for a kind
    /// of request that does not read the trees, and if a shard's history has been discarded. A stamp is a place in the
    /// order of commits, and all commits up to the closed one are stored.
    fn read(&self, local: &LocalStore, request: &HistoryRequest) -> Result<HistoryReply> {
        let stamp = request.stamp.min(self.closed);
        let mut shards = Vec::with_capacity(self.trees.len());
        for (shard, tree) in request.shards.iter().zip(&self.trees) {
            let history = ShardHistory::open(tree, &self.snapshot)?.ok_or_else(discarded)?;
            shards.push((shard.index, history));
        }

        let invalid = || Error::Invalid("this request does not read a history".to_owned());
        let (index, first) = shards.first().ok_or_else(invalid)?;

        Ok(match &request.work {
            HistoryWork::Feed { after, prefix, query } => {
                HistoryReply::Feed { page: feed(&shards, *after, stamp, prefix, query)? }
            }
            HistoryWork::Versions { key, query } => {
                HistoryReply::Versions { changes: first.changes_of(*index, key, stamp, query)? }
            }
            HistoryWork::Read { query: Query::Keyspace { words, hidden, now_ms } } => {
                let states =
                    shards.iter().map(|(_, history)| history.state_at(stamp)).collect::<Result<_>>()?;
                let past = PastTrees { snapshot: &self.snapshot, first: *index, states };
                let result =
                    scan_group(local, self.namespace, request.shards, words, hidden, *now_ms, Some(&past))?;
                HistoryReply::Read { result }
            }
            HistoryWork::Read { query } => {
                let state = first.state_at(stamp)?;
                let tree = LockedTree {
                    tree: state.tree(),
                    view: state.view(&self.snapshot),
                    without_tombstones: 0,
                };
                HistoryReply::Read { result: tree.answer(query).ok_or_else(invalid)?? }
            }
            HistoryWork::Stored { from, is_single, bytes_max } => {
                HistoryReply::Stored { page: first.stored(stamp, from, *is_single, *bytes_max as usize)? }
            }
            HistoryWork::ReadRequests { from, bytes_max } => {
                let trees = request.shards.iter().map(|shard| shard.index).zip(&self.trees);
                let view = View::newest().of(&self.snapshot);
                let page = request_records::read(trees, &view, from, *bytes_max as usize, local.time.now())?;
                HistoryReply::Requests { page }
            }
            HistoryWork::Fence { .. }
            | HistoryWork::FenceByCluster { .. }
            | HistoryWork::Activity
            | HistoryWork::StoreRequests { .. }
            | HistoryWork::Extent { .. }
            | HistoryWork::Start
            | HistoryWork::Stop
            | HistoryWork::Await => {
                return Err(invalid());
            }
        })
    }
}

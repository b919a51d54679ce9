//! Detects that this node's store was permanently removed from the cluster, or superseded by another
//! directory with the same store. The node learns this from the map or, if it was down at the time, by asking
//! other nodes, which no longer accept its sessions. It records the fact in its store, so that it refuses to
//! start from that store again.

use super::{Control, Inner};
use crate::log_tree::{LogTree, REMOVED, find_json};
use crate::map::{Map, NodeState};
use crate::message::{Known, LastSeenProcess, Question, StoreUsage};
use kvorum_engine::{Batch, Store};
use kvorum_sync::StoreId;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How often one of the silent nodes is asked whether this node was removed.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// The timeout for asking one node whether this node was removed.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node must be silent before it is asked whether this node was removed.
const SILENT_MICROS: u64 = 2_000_000;

/// The delay before a failed write of the removal record is retried.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The stored record that this data directory must not be used again, because its node was removed from the
/// cluster or superseded by a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RemovalRecord {
    /// The name that the node had.
    name: String,
    /// Whether this data directory was rejected because another copy of it is in use, rather than because its
    /// store was removed from the cluster.
    #[serde(default)]
    is_copy: bool,
}

impl RemovalRecord {
    /// Returns the message that tells the operator why this directory cannot be used, and what to do.
    fn text(&self) -> String {
        if self.is_copy {
            return format!(
                "this data directory has the store of the node `{}`, which is in use in another directory: only one copy of a store can be in the cluster. \
                 Start with an empty data directory to add a node",
                self.name
            );
        }
        format!(
            "this node (`{}`) was removed from its cluster permanently, or replaced by a node of the same name. \
             If it was removed by force or by a recovery, `kvorum check --salvage` can extract writes that only it has. \
             Start it with an empty data directory to let it join again",
            self.name
        )
    }
}

/// Returns the reason why the node must not start, if this store was removed from its cluster. May block on
/// disk I/O.
pub fn was_removed(store: &Store) -> io::Result<Option<String>> {
    Ok(find_json::<RemovalRecord>(store, REMOVED)?.map(|removed| removed.text()))
}

/// Records that this directory must not be used, because its store was removed or, with `is_copy`,
/// is in use in another directory. Returns the message for the operator.
pub(super) async fn reject(log_tree: &LogTree, name: &str, is_copy: bool) -> io::Result<String> {
    let removed = RemovalRecord { name: name.to_owned(), is_copy };
    let mut batch = Batch::new();
    log_tree.put_json(&mut batch, REMOVED, &removed)?;
    log_tree.write_synced(&batch).await?;
    Ok(removed.text())
}

impl Control {
    /// Waits until this node has been removed from its cluster and that fact is durable, or until it has met a
    /// [`Control::migration_obstacle`]. Returns the message for the operator.
    pub async fn removed(&self) -> String {
        let mut removed = self.0.removed.subscribe();
        let outcome = removed.wait_for(Option::is_some).await;
        match outcome.ok().and_then(|message| message.clone()) {
            Some(why) => why,
            // The node shut down without being removed.
            None => std::future::pending().await,
        }
    }
}

impl Inner {
    /// Returns whether `map` lists this node as removed.
    pub(super) fn has_left(&self, map: &Map) -> bool {
        map.has_left(self.me)
    }

    /// Returns whether `map` shows that another directory with this store was registered since this node
    /// started.
    pub(super) fn is_overtaken(&self, map: &Map) -> bool {
        map.nodes
            .get(&self.me)
            .is_some_and(|row| !self.lives.knows(row.info.life) && self.lives.is_recent(Some(row.info.epoch)))
    }

    /// Durably records that this store was removed from the cluster or, with `is_copy`, superseded by another
    /// copy of its directory. Then notifies the tasks that wait for the removal.
    pub(super) async fn mark_removed(&self, is_copy: bool) {
        let removed = RemovalRecord { name: self.info.name.clone(), is_copy };
        while self.removed.borrow().is_none() {
            let mut batch = Batch::new();
            let recorded = match self.log_tree.put_json(&mut batch, REMOVED, &removed) {
                Ok(()) => self.log_tree.write_synced(&batch).await,
                Err(error) => Err(error),
            };

            match recorded {
                Ok(()) => {
                    let text = removed.text();
                    tracing::warn!(event = "removed", "{text}");
                    self.trouble.send_replace(Some(text.clone()));
                    self.removed.send_replace(Some(text));
                }
                Err(error) => {
                    tracing::warn!(%error, "could not record this node's removal from its cluster; will retry");
                    tokio::time::sleep(TRY_AGAIN_AFTER).await;
                }
            }
        }
    }

    /// Asks the silent nodes in turn whether this node was removed from the cluster, or superseded by a copy of its
    /// data directory. Returns only after one has confirmed that, and it has been recorded.
    pub(super) async fn watch_for_own_removal(self: Arc<Inner>) {
        for round in 0_usize.. {
            tokio::time::sleep(ASK_EVERY).await;

            let map = self.map();
            let now = self.now();
            let silent: Vec<(StoreId, String)> = {
                let detector = self.detector.lock();
                let is_silent = |store: StoreId| detector.silent_micros(store, now) >= SILENT_MICROS;
                let others = map.addresses().into_iter().filter(|(store, _)| *store != self.me);
                others.filter(|(store, _)| is_silent(*store)).collect()
            };
            let Some((_, address)) = silent.get(round % silent.len().max(1)) else { continue };

            let question = Question::Known { store: self.me, cluster: map.cluster };
            if let Ok(Known::Left) = self.ask::<Known>(address, &question, REPLY_TIMEOUT).await {
                let is_copy = false;
                return self.mark_removed(is_copy).await;
            }

            // A copy has superseded this directory if a recent map names a run of the process that is not among these.
            let lives = self.lives.all().to_vec();
            let question = Question::InUse { store: self.me, cluster: map.cluster, lives, committed: None };
            let usage = self.ask::<StoreUsage>(address, &question, REPLY_TIMEOUT).await;
            if usage.is_ok_and(|usage| usage.is_overtaken && self.lives.is_recent(usage.epoch)) {
                let is_copy = true;
                return self.mark_removed(is_copy).await;
            }
        }
    }

    /// Returns what this node knows about whether the store of a starting node is in use. `lives` are the ids of
    /// the process runs that its directory has recorded, and `committed` is the index of its last committed entry
    /// in the control plane's log.
    pub(super) fn usage(
        &self,
        store: StoreId,
        lives: &[u64],
        committed: Option<u64>,
        map: &Map,
    ) -> StoreUsage {
        let Some(row) = map.nodes.get(&store) else {
            return StoreUsage::unknown(self.me);
        };

        let life = row.info.life.number;
        let heard = |silent_micros| LastSeenProcess {
            name: row.info.name.clone(),
            peer: row.info.peer.clone(),
            silent_micros,
            is_connected: store == self.me || self.links.is_up(store),
        };
        let liveness = self.detector.lock().liveness(store, self.now());

        StoreUsage {
            by: self.me,
            // A registered run that the directory has not recorded was started from a copy. 0 means that none is known.
            is_overtaken: life != 0 && !lives.contains(&life),
            heard: liveness.silent_micros.map(heard),
            epoch: Some(row.info.epoch),
            synced: liveness.synced,
            has_left: map.has_left(store),
            committed: committed.and_then(|index| self.log.committed_up_to(index)),
        }
    }

    /// Returns whether `store` is a member, was removed, or is unknown according to `map`.
    pub(super) fn known(&self, store: StoreId, map: &Map) -> Known {
        match map.nodes.get(&store).map(|row| row.state) {
            Some(NodeState::Left) => Known::Left,
            Some(_) => Known::Here,
            None => Known::Unknown,
        }
    }
}

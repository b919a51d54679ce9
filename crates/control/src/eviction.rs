//! Detects that this node's store was permanently removed from the cluster, or superseded by another
//! directory with the same store. The node learns this from the map or, if it was down at the time, by asking
//! other nodes, which no longer accept its sessions. It records the fact in its store, so that it refuses to
//! start from that store again.

use super::{Control, Inner};
use crate::log_tree::{LogTree, REMOVED, find_json};
use crate::map::{Map, NodeState};
use crate::message::{Heard, Known, Question, Usage};
use kvorum_engine::{Batch, Store};
use kvorum_sync::StoreId;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How often one of the silent nodes is asked whether this node was removed.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// The timeout for such a question.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// A node that is silent for this long is asked.
const SILENT_MICROS: u64 = 2_000_000;

/// The delay before a failed write of the removal record is retried.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The removal record in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Removed {
    /// The name that the node had.
    name: String,
    /// Whether the store is in use in another directory, rather than removed.
    #[serde(default)]
    is_copy: bool,
}

impl Removed {
    fn text(&self) -> String {
        if self.is_copy {
            return format!(
                "this data folder has the store of the node `{}`, which is in use in another folder: of two with one store only the first takes part. \
                 Start with an empty data folder to add a node",
                self.name
            );
        }
        format!(
            "this node (`{}`) was removed from its cluster, or replaced by another one of its name, for good: what it had is kept by others. \
             Start it with an empty data folder to let it join again",
            self.name
        )
    }
}

/// Returns the reason why the node must not start, if this store was removed from its cluster. May block on
/// disk I/O.
pub fn was_removed(store: &Store) -> io::Result<Option<String>> {
    Ok(find_json::<Removed>(store, REMOVED)?.map(|removed| removed.text()))
}

/// Records that this directory must not be used, because another one with the same store is in use. Returns
/// the message for the operator.
pub(super) async fn reject_copy(log_tree: &LogTree, name: &str) -> io::Result<String> {
    let removed = Removed { name: name.to_owned(), is_copy: true };
    let mut batch = Batch::new();
    log_tree.put_json(&mut batch, REMOVED, &removed)?;
    log_tree.write_synced(&batch).await?;
    Ok(removed.text())
}

impl Control {
    /// Waits until this node has been removed from its cluster and that fact is durable. Returns the message
    /// for the operator.
    pub async fn removed(&self) -> String {
        let mut removed = self.0.removed.subscribe();
        let told = removed.wait_for(Option::is_some).await;
        match told.ok().and_then(|told| told.clone()) {
            Some(why) => why,
            // The node shut down without being removed.
            None => std::future::pending().await,
        }
    }
}

impl Inner {
    /// Returns whether `map` lists this node as removed.
    pub(super) fn has_left(&self, map: &Map) -> bool {
        map.nodes.get(&self.me).is_some_and(|row| row.state == NodeState::Left)
    }

    /// Returns whether `map` shows that another directory with this store was registered since this node
    /// started.
    pub(super) fn is_overtaken(&self, map: &Map) -> bool {
        map.nodes
            .get(&self.me)
            .is_some_and(|row| !self.lives.knows(row.info.life) && self.lives.is_recent(Some(row.info.epoch)))
    }

    /// Durably records that this store was removed or, with `is_copy`, superseded, and then publishes that.
    pub(super) async fn mark_removed(&self, is_copy: bool) {
        let removed = Removed { name: self.info.name.clone(), is_copy };
        while self.removed.borrow().is_none() {
            let mut batch = Batch::new();
            let noted = match self.log_tree.put_json(&mut batch, REMOVED, &removed) {
                Ok(()) => self.log_tree.write_synced(&batch).await,
                Err(error) => Err(error),
            };
            match noted {
                Ok(()) => {
                    let text = removed.text();
                    tracing::warn!(event = "removed", "{text}");
                    self.trouble.send_replace(Some(text.clone()));
                    self.removed.send_replace(Some(text));
                }
                Err(error) => {
                    tracing::warn!(%error, "that this node was removed from its cluster is not noted yet");
                    tokio::time::sleep(TRY_AGAIN_AFTER).await;
                }
            }
        }
    }

    /// Asks the silent nodes in turn whether this node was removed, for as long as any are silent.
    pub(super) async fn ask_unresponsive(self: Arc<Inner>) {
        for round in 0_usize.. {
            tokio::time::sleep(ASK_EVERY).await;
            let (map, now) = (self.map(), self.now());
            let silent: Vec<(StoreId, String)> = {
                let detector = self.detector.lock();
                let is_silent = |store: StoreId| detector.silent_micros(store, now) >= SILENT_MICROS;
                let others = map.addresses().into_iter().filter(|(store, _)| *store != self.me);
                others.filter(|(store, _)| is_silent(*store)).collect()
            };
            let Some((_, address)) = silent.get(round % silent.len().max(1)) else { continue };
            let question = Question::Known { store: self.me, cluster: map.cluster };
            if let Ok(Known::Left) = self.ask::<Known>(address, &question, ANSWER_WITHIN).await {
                return self.mark_removed(false).await;
            }
            let lives = self.lives.all().to_vec();
            let question = Question::InUse { store: self.me, cluster: map.cluster, lives };
            let usage = self.ask::<Usage>(address, &question, ANSWER_WITHIN).await;
            if usage.is_ok_and(|usage| usage.is_overtaken && self.lives.is_recent(usage.epoch)) {
                return self.mark_removed(true).await;
            }
        }
    }

    /// Returns what this node knows about whether the store of a starting node is in use.
    pub(super) fn usage(&self, store: StoreId, lives: &[u64], map: &Map) -> Usage {
        let Some(row) = map.nodes.get(&store) else {
            return Usage::unknown(self.me);
        };
        let life = row.info.life.number;
        let heard = |silent_micros| Heard {
            name: row.info.name.clone(),
            peer: row.info.peer.clone(),
            silent_micros,
            is_connected: store == self.me || self.links.is_up(store),
        };
        let vital = self.detector.lock().vital(store, self.now());
        Usage {
            by: self.me,
            is_overtaken: life != 0 && !lives.contains(&life),
            heard: vital.silent_micros.map(heard),
            epoch: Some(row.info.epoch),
            synced: vital.synced,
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

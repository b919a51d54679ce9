//! The participant's side of a cluster backup: the requests that the coordinating node sends to all nodes,
//! including itself, and their handling.
//!
//! ```text
//! Begin → Pause → Mark → Take → Read …      each step completes on all nodes first; End can come at any time
//! ```

use super::checkpoint::checkpoint;
use super::folder::{BACKUP_RUNS, PAGE};
use super::heartbeats::{SILENT_ROUNDS_MAX, SILENT_ROUNDS_TO_YIELD};
use super::parts::TreePart;
use super::stream_slot::{Participation, StreamSlot};
use crate::node::{Inner, Node};
use crate::runtime::Cluster;
use bytes::Bytes;
use kvorum_catalog::files::write_whole;
use kvorum_catalog::keys::tree_name;
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::{Error, Mode, Result, ShardId, reach};
use kvorum_engine::Tree;
use kvorum_sync::{OpId, StoreId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A node releases its checkpoint after this time without progress of the backup.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(360);

/// A request to a node, with the id of the backup that it belongs to.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct BackupCall {
    backup: u64,
    ask: BackupRequest,
    /// Always set. Without it, a node of release 0.5.0 would expect no [`BackupRequest::Alive`].
    sends_heartbeats: bool,
}

impl BackupCall {
    pub(super) fn new(backup: u64, ask: BackupRequest) -> BackupCall {
        BackupCall { backup, ask, sends_heartbeats: true }
    }

    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum BackupRequest {
    /// Join the backup. Returns [`BeginResponse`].
    Begin,
    /// Pause writes on the shards that the node leads until the `Mark` request arrives.
    Pause,
    /// Resume the paused shards, and append an empty log entry (a mark) to each. The backup of a shard
    /// includes the writes up to its mark. Returns `Vec<(ShardId, Option<u64>)>`.
    Mark,
    /// Checkpoint these shards as of the log positions that the `Mark` request fixed, and all local data of
    /// these available namespaces. Returns [`TakeResponse`].
    Take { shards: Vec<ShardId>, namespaces: Vec<u16> },
    /// Read one piece at `offset` from a file of the node's checkpoint, or from the manifest that lists those
    /// files.
    Read {
        name: String,
        offset: u64,
        /// The files with which the piece may continue.
        following: Vec<String>,
    },
    /// Keep the checkpoint, because the backup is making progress.
    Stay,
    /// The coordinator is still running.
    Alive,
    /// A file of the checkpoint does not match its hash.
    Scrub,
    /// Release the checkpoint.
    End,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct BeginResponse {
    /// The version of the node's cluster map.
    pub(super) map: u64,
    /// The available namespaces that have been written to, as far as the node knows.
    pub(super) namespaces: Vec<u16>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TakeResponse {
    /// The length in bytes of the manifest that lists the node's files.
    pub(super) page_bytes: u64,
    pub(super) trees: Vec<TreePart>,
    /// The namespaces for which the node has all the data that it is responsible for.
    pub(super) whole: Vec<u16>,
    /// The shards of those namespaces that are left out, because they have a damaged file.
    pub(super) damaged: Vec<ShardId>,
}

/// Handles a call from the node that coordinates a backup.
pub(crate) async fn answer(node: Node, from: StoreId, body: Bytes) -> Result<Bytes, String> {
    let asked = serde_json::from_slice(&body).map_err(|_| "unknown backup request".to_owned())?;
    handle_request(node, from, asked).await.map_err(|error| error.to_string())
}

/// Executes one step of a cluster backup for its coordinator, the node `from`, which may be this one. Returns the
/// encoded response. Any request but `Begin` and `End` fails unless this node takes part in that backup.
pub(super) async fn handle_request(
    node: Node,
    from: StoreId,
    BackupCall { backup, ask, .. }: BackupCall,
) -> Result<Bytes> {
    let inner = &node.inner;
    let cluster =
        inner.cluster.get().ok_or_else(|| Error::Invalid("this node is not part of a cluster".into()))?;

    if !matches!(ask, BackupRequest::Begin | BackupRequest::End) {
        let now = inner.clock.monotonic();
        inner.with_participation(backup, |part| {
            // Any request shows that the coordinator is alive, but a heartbeat does not count as progress.
            part.silent_rounds = 0;
            if !matches!(ask, BackupRequest::Alive) {
                part.touched = now;
            }
        })?;
    }

    match ask {
        BackupRequest::Begin => {
            inner.begin_part(cluster, backup, from)?;
            let is_used = |namespace: &&kvorum_execute::namespaces::Namespace| {
                namespace.id().mode() == Mode::Available && namespace.has_trees()
            };
            let namespaces =
                inner.namespaces.all().filter(is_used).map(|namespace| namespace.id().id()).collect();
            json(&BeginResponse { map: cluster.control.map().version, namespaces })
        }
        BackupRequest::Pause => {
            cluster.pause_shards().await;
            Ok(Bytes::new())
        }
        BackupRequest::Mark => {
            let marked = cluster.mark_shards(inner.time.now()).await;
            let marks = marked.iter().filter_map(|(shard, op)| Some((*shard, (*op)?))).collect();
            inner.with_participation(backup, |part| part.marks = marks)?;
            let versions: Vec<_> = marked.iter().map(|(shard, op)| (*shard, op.map(OpId::version))).collect();
            json(&versions)
        }
        BackupRequest::Take { shards, namespaces } => {
            let node = node.clone();
            json(&blocking(move || take_checkpoint(&node, backup, &shards, &namespaces)).await?)
        }
        BackupRequest::Read { name, offset, following } => {
            let slot = inner.with_participation(backup, |part| Arc::clone(&part.slot))?;
            blocking(move || slot.read(&name, offset, &following)).await
        }
        // These only keep the backup alive, which has been recorded above.
        BackupRequest::Stay | BackupRequest::Alive => Ok(Bytes::new()),
        BackupRequest::Scrub => {
            inner.wants_scrub.store(true, std::sync::atomic::Ordering::Relaxed);
            Ok(Bytes::new())
        }
        BackupRequest::End => {
            inner.end_part(backup);
            Ok(Bytes::new())
        }
    }
}

fn json(answer: &impl Serialize) -> Result<Bytes> {
    let bytes = serde_json::to_vec(answer);
    bytes.map(Bytes::from).map_err(|error| Error::Storage(format!("cannot encode the response: {error}")))
}

impl Inner {
    /// Makes this node take part in the cluster backup `backup`, which the node `taker` coordinates. Fails if another
    /// backup is running here, unless its coordinator is unreachable or silent.
    fn begin_part(&self, cluster: &Cluster, backup: u64, taker: StoreId) -> Result<()> {
        reach!("backup/part-begins");
        let is_gone = |part: &mut Participation| {
            part.taker != cluster.me && !cluster.transport.is_up(part.taker)
                || part.silent_rounds >= SILENT_ROUNDS_TO_YIELD
        };
        // Abandon an earlier backup whose coordinator is unreachable or silent, instead of waiting for its end.
        drop(self.part.lock().take_if(is_gone));

        let slot = StreamSlot::take(&self.saves);
        let slot = slot.ok_or_else(|| Error::NotNow(BACKUP_RUNS.to_owned()))?;

        let touched = self.clock.monotonic();
        let part = Participation {
            backup,
            taker,
            slot: Arc::new(slot),
            marks: BTreeMap::new(),
            touched,
            silent_rounds: 0,
            unreachable_rounds: 0,
        };
        *self.part.lock() = Some(part);
        Ok(())
    }

    pub(super) fn end_part(&self, backup: u64) {
        reach!("backup/part-ends");
        self.part.lock().take_if(|part| part.backup == backup);
    }

    /// Calls `work` with this node's state for `backup`, under its lock. Fails unless the node takes part in that
    /// backup.
    fn with_participation<T>(&self, backup: u64, work: impl FnOnce(&mut Participation) -> T) -> Result<T> {
        let mut part = self.part.lock();
        let part = part.as_mut().filter(|part| part.backup == backup);
        let part =
            part.ok_or_else(|| Error::NotNow("the node has restarted, or has given up the backup".into()))?;
        Ok(work(part))
    }

    /// Releases this node's checkpoint if the backup's coordinator (`taker`) has been silent or unreachable for too
    /// many rounds, or the backup has made no progress for `FORGOTTEN_AFTER`. Each call counts as one round.
    pub(crate) fn release_abandoned_backup(&self) {
        let now = self.clock.monotonic();
        let Some(cluster) = self.cluster.get() else { return };

        let is_abandoned = |part: &mut Participation| {
            // An unreachable coordinator may still be running. It gets as long as it would wait for this node.
            if part.taker != cluster.me {
                if cluster.transport.is_up(part.taker) || cluster.control.map().has_left(part.taker) {
                    part.silent_rounds += 1;
                    part.unreachable_rounds = 0;
                } else {
                    part.unreachable_rounds += 1;
                }
            }

            now >= part.touched + FORGOTTEN_AFTER
                || part.silent_rounds > SILENT_ROUNDS_MAX
                || part.unreachable_rounds > 3 * SILENT_ROUNDS_MAX
        };

        let forgotten = self.part.lock().take_if(is_abandoned);
        if forgotten.is_some() {
            tracing::warn!(
                event = "backup_failed",
                "abandoned a backup of the cluster: the coordinating node sends no more requests"
            );
        }
    }
}

/// Creates the checkpoint that this node contributes to a cluster backup. Blocks for the duration of a flush. It has
/// the strong `shards` up to their marks (the log positions that were fixed for the backup), and this node's data of
/// the available `namespaces`. Fails if a shard has moved since it was marked.
fn take_checkpoint(node: &Node, backup: u64, shards: &[ShardId], namespaces: &[u16]) -> Result<TakeResponse> {
    reach!("backup/part-taken");
    let inner = &*node.inner;
    let cluster =
        inner.cluster.get().ok_or_else(|| Error::Invalid("this node is not part of a cluster".into()))?;
    let (slot, marks) =
        inner.with_participation(backup, |part| (Arc::clone(&part.slot), part.marks.clone()))?;

    let moved = |shard: &ShardId| {
        Error::NotNow(format!("shard {} of namespace {} has moved meanwhile", shard.index, shard.namespace))
    };
    let mut trees = Vec::new();
    for shard in shards {
        let mark = marks.get(shard).ok_or_else(|| moved(shard))?;
        let tree = cluster.with_replica(*shard, |replica, _, _| replica.tree(*shard).cloned()).flatten();
        trees.push(tree_with_part(*shard, mark.version(), tree.ok_or_else(|| moved(shard))?));
    }

    let whole = add_available(node, cluster, namespaces, &mut trees)?;
    // Leave out the damaged trees of available namespaces, which follow the strong ones in `trees`.
    let damaged = trees.extract_if(shards.len().., |(tree, _)| tree.damage().is_some());
    let damaged = damaged.map(|(_, part)| part.shard).collect();

    let ids: Vec<_> = trees.iter().map(|(tree, _)| tree.id()).collect();
    let mut page = checkpoint(inner, &slot.dir, Some(&ids))?;

    let release_history = |shard: &&ShardId| {
        let mark = marks.get(*shard).copied().unwrap_or_default();
        cluster.with_replica(**shard, |replica, _, _| replica.release_history(mark)) == Some(true)
    };
    // Count instead of short-circuiting, because every shard must release the old versions that it retained for
    // the backup. A shard counts only if it was still readable as of its mark.
    let released = shards.iter().filter(release_history).count();
    // A tree with another name than before has been replaced during the checkpoint.
    let renamed = trees.iter().find(|(tree, part)| *tree.name() != *part.tree);
    let unreleased = if released < shards.len() { shards.first().copied() } else { None };
    if let Some(shard) = renamed.map(|(_, part)| part.shard).or(unreleased) {
        return Err(moved(&shard));
    }

    // A restore derives its epoch from this one, which must therefore cover the epochs of all op ids in the backup.
    let epochs = shards.iter().filter_map(|shard| marks.get(shard)).map(|mark| mark.epoch().get().into());
    page.epoch = epochs.chain([page.epoch]).max().unwrap_or_default();

    let text = page.text();
    write_whole(&*inner.fs, &slot.dir.join(PAGE), text.as_bytes())?;
    let trees = trees.into_iter().map(|(_, part)| part).collect();
    Ok(TakeResponse { page_bytes: text.len() as u64, trees, whole, damaged })
}

fn tree_with_part(shard: ShardId, upto: u64, tree: Tree) -> (Tree, TreePart) {
    let name = tree.name().to_string();
    (tree, TreePart { shard, upto, tree: name })
}

/// Adds to `trees` the node's trees of these available (leaderless) namespaces, with no limit on their versions.
/// Returns the namespaces whose local data is complete.
fn add_available(
    node: &Node,
    cluster: &Cluster,
    namespaces: &[u16],
    trees: &mut Vec<(Tree, TreePart)>,
) -> Result<Vec<u16>> {
    let mut whole = Vec::new();
    for namespace in namespaces {
        let is_whole = match cluster.available.is_complete(&node.inner.host, *namespace) {
            Ok(Some(is_whole)) => is_whole,
            // Skip a stale replica, because it may still hold entries that the other replicas have deleted.
            Ok(None) => continue,
            // A full disk keeps the node from opening its replica. The other replicas may be enough.
            Err(Error::DiskFull(_)) => continue,
            Err(error) => return Err(error),
        };
        if is_whole {
            whole.push(*namespace);
        }

        let Some(stored) = node.inner.namespaces.get(*namespace) else { continue };
        trees.extend(node.inner.trees(stored.id()).map(|(shard, tree)| {
            debug_assert_eq!(*tree.name(), *tree_name(shard));
            tree_with_part(shard, u64::MAX, tree.clone())
        }));
    }

    Ok(whole)
}

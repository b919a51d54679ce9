//! Coordinates the backup of a cluster. Each strong shard is copied once, from its leader, and all of them as
//! of the same moment. Available namespaces are copied from every node.

use super::folder::{BACKUP_RUNS, PAGE};
use super::heartbeats::Heartbeats;
use super::page::{FILES, Page};
use super::part::{BackupCall, BackupRequest, BeginResponse, TakeResponse, handle_request};
use super::parts::{NodePart, Parts};
use crate::node::Node;
use crate::runtime::Cluster;
use bytes::Bytes;
use kvorum_catalog::namespace_row::Row;
use kvorum_catalog::{Error, NamespaceId, Result, ShardId, reach};
use kvorum_control::{Map, NodeState};
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{CallError, Channel};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::Instant;

const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// How long a backup is retried while another one runs. Two backups that start simultaneously block each
/// other, and one of them wins on a retry. It also takes up to four seconds until an abandoned backup yields.
const CONFLICT_RETRY_FOR: Duration = Duration::from_secs(5);

/// A node that does not respond to the first request within this time counts as absent.
const BEGUN_WITHIN: Duration = Duration::from_secs(3);

/// The timeout for pausing a node's shards. Short, because paused shards and their clients wait until all
/// shards are paused.
const PAUSED_WITHIN: Duration = Duration::from_millis(700);

const MARKED_WITHIN: Duration = Duration::from_secs(12);

/// The timeout for creating a node's checkpoint. Long, because a node flushes its memtables first.
const TAKEN_WITHIN: Duration = Duration::from_secs(300);

const ENDED_WITHIN: Duration = Duration::from_secs(5);

const READ_WITHIN: Duration = Duration::from_secs(30);

/// The interval of the keep-alive requests to nodes whose files have not been read yet.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(20);

/// The number of shards in one description of missing data, which must fit into a line of the backup
/// manifest.
const SHARDS_PER_LINE: usize = 64;

/// The checkpoints that the nodes hold for a backup. Dropping it releases them.
pub(super) struct ClusterBackup {
    node: Node,
    cluster: Arc<Cluster>,
    backup: u64,
    /// All nodes that were asked to participate. A node that responds too late may have started, and must be
    /// notified of the end too.
    asked: Vec<StoreId>,
    /// The participating nodes.
    stores: BTreeSet<StoreId>,
    /// The nodes that contribute files, in the order in which the backup manifest numbers them.
    contributors: Vec<StoreId>,
    /// When the nodes were last asked to keep their checkpoints.
    keep_alive_at: Instant,
    heartbeats: Option<Heartbeats>,
    /// The runtime of all reads. A new one for each would cost more than reading a small file.
    reading: Option<Runtime>,
}

/// The reason why an attempt at a backup failed.
enum AttemptFailure {
    /// The backup attempt failed for this reason, which may be transient.
    Transient(String),
    /// Another backup is being sent.
    InFlight,
    Refused(Error),
}

type AttemptResult<T> = Result<T, AttemptFailure>;

/// The result of a request to a node.
enum CallResult {
    Answer(Bytes),
    Refused(String),
    Silent,
}

/// Takes a backup of the cluster. Returns `None` if another backup is being sent. Blocks.
pub(super) fn gather(
    node: &Node,
    cluster: &Arc<Cluster>,
    allow_partial: bool,
) -> Result<Option<(Page, ClusterBackup)>> {
    block_on(gather_with_retries(node, cluster, allow_partial))?
}

/// Repeats attempts at a backup of the cluster until one succeeds or `backup_retry_ms` has passed. Returns its manifest
/// and the handle for reading its files, or `None` if another backup keeps running. With `allow_partial`, later
/// attempts leave out the data that cannot be reached.
async fn gather_with_retries(
    node: &Node,
    cluster: &Arc<Cluster>,
    allow_partial: bool,
) -> Result<Option<(Page, ClusterBackup)>> {
    let begun = Instant::now();
    let retry_for = Duration::from_millis(node.inner.settings.backup_retry_ms);
    loop {
        let backup = node.inner.fs.random();
        let node = node.clone();
        let cluster = Arc::clone(cluster);
        let attempt = ClusterBackup {
            node,
            cluster,
            backup,
            asked: Vec::new(),
            stores: BTreeSet::new(),
            contributors: Vec::new(),
            keep_alive_at: Instant::now(),
            heartbeats: None,
            reading: None,
        };

        // A shard that is only electing a leader should not be left out, so the first attempts need all data.
        let is_partial = allow_partial && begun.elapsed() >= retry_for / 4;
        match attempt.run_attempt(is_partial).await {
            Ok(done) => return Ok(Some(done)),
            Err(AttemptFailure::InFlight) if begun.elapsed() >= CONFLICT_RETRY_FOR => return Ok(None),
            Err(AttemptFailure::InFlight) => {}
            Err(AttemptFailure::Refused(error)) => return Err(error),
            // If a partial backup is allowed, give up only after an attempt at one has failed.
            Err(AttemptFailure::Transient(why))
                if begun.elapsed() >= retry_for && is_partial == allow_partial =>
            {
                return Err(Error::NotNow(format!("the backup would be incomplete: {why}")));
            }
            Err(AttemptFailure::Transient(why)) => tracing::debug!("retrying the backup: {why}"),
        }

        // The random id varies the pause, so that two backups that block each other do not retry at the same time.
        tokio::time::sleep(AGAIN_AFTER.mul_f64(1.0 + (backup % 256) as f64 / 256.0)).await;
    }
}

/// Runs a future to completion on this thread, which must be allowed to block.
fn block_on<T>(future: impl Future<Output = T>) -> Result<T> {
    Ok(new_runtime()?.block_on(future))
}

fn new_runtime() -> Result<Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.map_err(|error| Error::Storage(format!("no runtime for the backup: {error}")))
}

impl ClusterBackup {
    /// Runs one attempt at the backup: enlists the nodes, fixes one moment across all strong shards, and has each node
    /// checkpoint its share. Returns the backup's manifest, and this handle for reading the files. With `is_partial`,
    /// data that cannot be reached is left out.
    async fn run_attempt(mut self, is_partial: bool) -> AttemptResult<(Page, ClusterBackup)> {
        let map = self.cluster.control.map();
        let (absent, used_available) = self.begin(&map).await?;
        // A restore to a moment relies on the cut having every write up to this time.
        let taken_ms = self.node.inner.time.now();
        let marked = self.mark().await?;

        // Reload the map, so that the backup includes namespaces that were created while it was starting.
        let map = self.cluster.control.map();
        let mut shards_by_leader: BTreeMap<StoreId, Vec<ShardId>> = BTreeMap::new();
        let mut without_leader: BTreeMap<u16, Vec<u16>> = BTreeMap::new();
        for shard in
            &map.shards().map(|(shard, _)| shard).chain(marked.keys().copied()).collect::<BTreeSet<_>>()
        {
            match marked.get(shard).copied().flatten() {
                Some((_, leader)) => shards_by_leader.entry(leader).or_default().push(*shard),
                None if is_partial => without_leader.entry(shard.namespace).or_default().push(shard.index),
                None => {
                    let index = shard.index;
                    let name = namespace_name(&map, shard.namespace);
                    return Err(AttemptFailure::Transient(format!(
                        "shard {index} of namespace {name} has no leader, or is damaged"
                    )));
                }
            }
        }

        let mut missing = describe_shards(&map, &without_leader);
        let taken = self.take_checkpoints(&map, &shards_by_leader, &used_available).await?;

        // Available (leaderless) namespaces are copied from every node. Check that enough nodes have contributed to
        // those in use, and that the others cannot have data on the absent nodes alone.
        let of_used = used_available.iter().map(|namespace| Self::check_available(&map, *namespace, &taken));
        let unused = map.available_namespaces().filter(|namespace| !used_available.contains(namespace));
        let of_unused = unused.map(|namespace| self.check_unused(&map, namespace));
        for checked in of_used.chain(of_unused) {
            match checked {
                Err(AttemptFailure::Transient(reason)) if is_partial => missing.push(reason),
                checked => checked?,
            }
        }

        let page = self.merge_manifests(&map, taken, absent, missing, taken_ms).await?;
        Ok((page, self))
    }

    /// Asks all nodes to participate, starts the heartbeats to them, and records those that agree in `self.stores`.
    /// Returns the names of the absent nodes and the available (leaderless) namespaces in use. Fails if a node has a
    /// newer cluster map than `map`, or is busy with another backup.
    async fn begin(&mut self, map: &Map) -> AttemptResult<(Vec<String>, Vec<u16>)> {
        let stays = |(store, row): (&StoreId, &kvorum_control::NodeRow)| {
            (row.state != NodeState::Left).then_some(*store)
        };
        let all: Vec<StoreId> = map.nodes.iter().filter_map(stays).collect();
        let mut absent = Vec::new();
        let mut namespaces = BTreeSet::new();

        self.asked.clone_from(&all);
        let heartbeats = Heartbeats::start(&self.cluster, self.backup, all.clone());
        self.heartbeats = Some(heartbeats.map_err(AttemptFailure::Refused)?);

        let asked = all.into_iter().map(|store| (store, BackupRequest::Begin)).collect();
        for (store, result) in self.ask_all(asked, BEGUN_WITHIN).await {
            match result {
                CallResult::Answer(bytes) => {
                    self.stores.insert(store);
                    let begun: BeginResponse = decode_response(&bytes)?;
                    if begun.map > map.version {
                        return Err(AttemptFailure::Transient("the cluster map is changing".to_owned()));
                    }
                    namespaces.extend(begun.namespaces);
                }
                CallResult::Refused(why) if why == BACKUP_RUNS => return Err(AttemptFailure::InFlight),
                CallResult::Refused(_) | CallResult::Silent => absent.push(name(map, store)),
            }
        }

        Ok((absent, namespaces.into_iter().collect()))
    }

    /// Fixes one moment across all strong shards: pauses the writes on all leaders, and then lets each append a mark
    /// (an empty log entry) and resume. Returns, for each shard, the op id up to which its writes belong to the backup,
    /// and its leader. A shard has `None` if no leader could mark it.
    async fn mark(&self) -> AttemptResult<BTreeMap<ShardId, Option<(u64, StoreId)>>> {
        reach!("backup/marked");
        self.ask_participants(&BackupRequest::Pause, PAUSED_WITHIN).await?;

        let mut marked: BTreeMap<ShardId, Option<(u64, StoreId)>> = BTreeMap::new();
        for (store, bytes) in self.ask_participants(&BackupRequest::Mark, MARKED_WITHIN).await? {
            for (shard, op) in decode_response::<Vec<(ShardId, Option<u64>)>>(&bytes)? {
                let newest = marked.entry(shard).or_default();
                // If two nodes claim to lead a shard, the higher op id is that of the later leader.
                *newest = (*newest).max(op.map(|op| (op, store)));
            }
        }
        Ok(marked)
    }

    /// Asks the nodes for their checkpoints: of the shards in `by_store`, and of the available `namespaces`.
    async fn take_checkpoints(
        &self,
        map: &Map,
        by_store: &BTreeMap<StoreId, Vec<ShardId>>,
        namespaces: &[u16],
    ) -> AttemptResult<Vec<(StoreId, TakeResponse)>> {
        let wanted = |store: &StoreId| {
            let shards = by_store.get(store).cloned().unwrap_or_default();
            let is_wanted = !shards.is_empty() || !namespaces.is_empty();
            is_wanted.then(|| (*store, BackupRequest::Take { shards, namespaces: namespaces.to_vec() }))
        };
        let asked = self.stores.iter().filter_map(wanted).collect();

        let mut taken = Vec::new();
        for (store, result) in self.ask_all(asked, TAKEN_WITHIN).await {
            match result {
                CallResult::Answer(bytes) => taken.push((store, decode_response(&bytes)?)),
                CallResult::Refused(why) => {
                    return Err(AttemptFailure::Transient(format!("{}: {why}", name(map, store))));
                }
                CallResult::Silent => return Err(silent(&name(map, store))),
            }
        }
        Ok(taken)
    }

    /// Checks that the checkpoints that were `taken` have every write to an available (leaderless) namespace that was
    /// acknowledged by the default number of replicas. A node counts only if its data is complete and, for each shard,
    /// undamaged. The rule is the same as for reads of all keys.
    fn check_available(map: &Map, namespace: u16, taken: &[(StoreId, TakeResponse)]) -> AttemptResult<()> {
        let title = namespace_name(map, namespace);
        let is_whole = |store: &StoreId| {
            taken.iter().any(|(other, taken)| other == store && taken.whole.contains(&namespace))
        };

        let lacking: Vec<String> = map
            .eligible()
            .map(|(store, _)| store)
            .filter(|store| !is_whole(store))
            .map(|store| name(map, store))
            .collect();
        if !map.has_quorum_without(namespace, |store| !is_whole(&store)) {
            return Err(AttemptFailure::Transient(format!(
                "namespace {title} may have entries only on {}, which cannot be reached, are still catching up or have a full disk",
                lacking.join(", ")
            )));
        }

        for shard in
            taken.iter().flat_map(|(_, taken)| &taken.damaged).filter(|shard| shard.namespace == namespace)
        {
            let is_damaged =
                |store| taken.iter().any(|(other, taken)| *other == store && taken.damaged.contains(shard));
            if !map.has_quorum_without(namespace, |store| !is_whole(&store) || is_damaged(store)) {
                let index = shard.index;
                return Err(AttemptFailure::Transient(format!(
                    "shard {index} of namespace {title} has too few undamaged replicas"
                )));
            }
        }

        Ok(())
    }

    /// Checks that an available namespace for which no participant has trees is really unused. A node creates the
    /// trees at its first request, so that is unknown if the absent nodes could have acknowledged a write alone.
    fn check_unused(&self, map: &Map, namespace: u16) -> AttemptResult<()> {
        let is_absent = |store: StoreId| !self.stores.contains(&store);
        // Every cluster has `entity` and most never use it. Two absent nodes must not prevent all their backups, so for
        // `entity` it is enough that every key has one replica among the participants. Any other namespace needs so
        // many that every write acknowledged by the default quorum would have reached one.
        let is_unused = if namespace == NamespaceId::ENTITY.id() {
            map.has_replica_without(namespace, is_absent)
        } else {
            map.has_copy_without(namespace, is_absent)
        };
        if is_unused {
            return Ok(());
        }

        let absent = map.eligible().filter(|(store, _)| is_absent(*store));
        let names: Vec<String> = absent.map(|(store, _)| name(map, store)).collect();
        Err(AttemptFailure::Transient(format!(
            "namespace {} may have entries only on {}, which cannot be reached",
            namespace_name(map, namespace),
            names.join(", ")
        )))
    }

    /// Fetches the manifests of all nodes' checkpoints and merges them into the manifest of the backup, which also has
    /// the namespaces, functions and users of `map`. Each file's name is prefixed with the number of its node, which is
    /// that node's index in `self.contributors`.
    async fn merge_manifests(
        &mut self,
        map: &Map,
        taken: Vec<(StoreId, TakeResponse)>,
        absent: Vec<String>,
        missing: Vec<String>,
        taken_ms: u64,
    ) -> AttemptResult<Page> {
        reach!("backup/merged");
        let existing = map.namespaces.iter().filter(|(_, row)| !row.dropped);
        let namespaces = existing.map(|(id, row)| (*id, Row::kept(row.name.clone(), row.settings.clone())));
        let libraries = &map.functions;
        let functions = if libraries.is_untouched() { Vec::new() } else { libraries.encode() };
        let users = if map.users.is_untouched() { Vec::new() } else { map.users.encode() };

        let mut parts = Parts {
            version: map.cluster_version(),
            namespaces: namespaces.collect(),
            functions,
            users,
            nodes: Vec::new(),
            absent,
            missing,
        };

        let mut files = Vec::new();
        let mut epoch = self.node.inner.epoch;
        for (number, (store, taken)) in taken.into_iter().enumerate() {
            let page = self.page_of(map, store, taken.page_bytes).await?;
            epoch = epoch.max(page.epoch);
            files.extend(page.files.into_iter().map(|mut file| {
                file.name = format!("{number}/{}", file.name);
                file
            }));
            self.contributors.push(store);
            parts.nodes.push(NodePart { name: name(map, store), trees: taken.trees });
        }

        files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Page {
            store_id: map.cluster.to_string(),
            epoch,
            // A cluster has no single log sequence.
            sequence: 0,
            taken_ms,
            program: env!("CARGO_PKG_VERSION").to_owned(),
            parts: Some(parts),
            files,
        })
    }

    /// Reads the manifest of a node's checkpoint, which is `bytes` long.
    async fn page_of(&self, map: &Map, store: StoreId, bytes: u64) -> AttemptResult<Page> {
        let mut text = Vec::new();
        while (text.len() as u64) < bytes {
            let ask = BackupRequest::Read {
                name: PAGE.to_owned(),
                offset: text.len() as u64,
                following: Vec::new(),
            };
            match self.ask(store, ask, READ_WITHIN).await {
                CallResult::Answer(piece) if !piece.is_empty() => text.extend_from_slice(&piece),
                _ => return Err(silent(&name(map, store))),
            }
        }

        Page::read(&mut &text[..]).map_err(|error| {
            AttemptFailure::Transient(format!("the file list of {}: {error}", name(map, store)))
        })
    }

    /// Sends a request to all participants. Fails unless all of them respond.
    async fn ask_participants(
        &self,
        ask: &BackupRequest,
        within: Duration,
    ) -> AttemptResult<Vec<(StoreId, Bytes)>> {
        let asked = self.stores.iter().map(|store| (*store, ask.clone())).collect();
        let results = self.ask_all(asked, within).await;
        let answer = |(store, result): (StoreId, CallResult)| match result {
            CallResult::Answer(bytes) => Ok((store, bytes)),
            CallResult::Refused(_) | CallResult::Silent => {
                Err(silent(&name(&self.cluster.control.map(), store)))
            }
        };
        results.into_iter().map(answer).collect()
    }

    /// Sends the requests concurrently, and returns the results in the order of the nodes' ids.
    async fn ask_all(
        &self,
        asked: Vec<(StoreId, BackupRequest)>,
        within: Duration,
    ) -> Vec<(StoreId, CallResult)> {
        let mut calls = JoinSet::new();
        for (store, ask) in asked {
            let asking = self.ask(store, ask, within);
            calls.spawn(async move { (store, asking.await) });
        }

        let mut results = calls.join_all().await;
        results.sort_by_key(|(store, _)| *store);
        results
    }

    /// Sends a request to a node, which may be this one.
    fn ask(
        &self,
        store: StoreId,
        ask: BackupRequest,
        within: Duration,
    ) -> impl Future<Output = CallResult> + Send + use<> {
        let asked = BackupCall::new(self.backup, ask);
        // Exactly one of these two is set. They are prepared here, so that the future does not borrow `self`.
        let local_node = (store == self.cluster.me).then(|| self.node.clone());
        let remote_call = local_node.is_none().then(|| {
            self.cluster.transport.call(store, Lane::Data(0), Channel::Shard, asked.encode(), within)
        });

        async move {
            match (local_node, remote_call) {
                (Some(node), _) => match handle_request(node, store, asked).await {
                    Ok(bytes) => CallResult::Answer(bytes),
                    Err(error) => CallResult::Refused(error.to_string()),
                },
                (None, Some(call)) => match call.await {
                    Ok(bytes) => CallResult::Answer(bytes),
                    Err(CallError::Refused(why)) => CallResult::Refused(why),
                    Err(CallError::NotSent(_) | CallError::Lost(_)) => CallResult::Silent,
                },
                (None, None) => CallResult::Silent,
            }
        }
    }

    /// Repeats an idempotent request for up to [`READ_WITHIN`], so that a lost session does not end the backup.
    async fn ask_until_answered(&self, store: StoreId, ask: BackupRequest) -> CallResult {
        let deadline = Instant::now() + READ_WITHIN;
        loop {
            match self.ask(store, ask.clone(), READ_WITHIN).await {
                CallResult::Silent if Instant::now() < deadline => tokio::time::sleep(AGAIN_AFTER).await,
                result => return result,
            }
        }
    }

    /// Returns the node that holds one of the backup's files, and the file's name there.
    fn locate<'n>(&self, name: &'n str) -> Result<(StoreId, &'n str)> {
        let numbered = name.split_once('/').and_then(|(number, name)| Some((number.parse().ok()?, name)));
        let contributor =
            numbered.and_then(|(number, name): (usize, _)| Some((*self.contributors.get(number)?, name)));
        contributor.ok_or_else(|| Error::Invalid(format!("{name:?} belongs to no node")))
    }

    /// Tells the node that holds a damaged file to look for damage now. Blocks.
    pub(super) fn request_scrub(&self, name: &str) -> Result<()> {
        let (store, _) = self.locate(name)?;
        block_on(self.ask(store, BackupRequest::Scrub, ENDED_WITHIN)).map(drop)
    }

    /// Reads a piece of one of the backup's files from the node that holds it. The piece may continue with the `following`
    /// files, which must be of the same node. Blocks.
    pub(super) fn read(&mut self, name: &str, offset: u64, following: &[&str]) -> Result<Bytes> {
        let (store, inside) = self.locate(name)?;
        let following =
            following.iter().map(|name| self.locate(name).map(|(_, inside)| format!("{FILES}/{inside}")));
        let following = following.collect::<Result<_>>()?;

        // All reads share one runtime, because a new one for each would cost more than reading a small file.
        let runtime = self.reading.take().map_or_else(new_runtime, Ok)?;
        let piece = runtime.block_on(async {
            // A node releases its checkpoint if it sees no progress, as it would while those of other nodes are read.
            if self.keep_alive_at.elapsed() >= KEEP_ALIVE_EVERY {
                self.keep_alive_at = Instant::now();
                let asked = self.stores.iter().map(|store| (*store, BackupRequest::Stay)).collect();
                self.ask_all(asked, READ_WITHIN).await;
            }

            let ask = BackupRequest::Read { name: format!("{FILES}/{inside}"), offset, following };
            let node = || self::name(&self.cluster.control.map(), store);
            match self.ask_until_answered(store, ask).await {
                CallResult::Answer(piece) => Ok(piece),
                CallResult::Refused(why) => {
                    Err(Error::Storage(format!("{} cannot send {inside}: {why}", node())))
                }
                CallResult::Silent => {
                    Err(Error::Storage(format!("{} became unreachable while its files were read", node())))
                }
            }
        });

        self.reading = Some(runtime);
        piece
    }
}

impl Drop for ClusterBackup {
    /// Ends the backup on this node and on all others that were asked, so that they release their checkpoints.
    fn drop(&mut self) {
        if let Some(runtime) = self.reading.take() {
            // Dropping it would block, which the current thread may not be allowed to do.
            runtime.shutdown_background();
        }

        self.node.inner.end_part(self.backup);

        // Send the requests now, before another backup begins. A node that misses its request releases its
        // checkpoint after a timeout.
        let others = self.asked.iter().filter(|store| **store != self.cluster.me);
        let replies: Vec<_> =
            others.map(|store| self.ask(*store, BackupRequest::End, ENDED_WITHIN)).collect();
        if replies.is_empty() {
            return;
        }

        let wait_for_all = move || {
            block_on(async move {
                for reply in replies {
                    reply.await;
                }
            })
        };

        // A call is sent only while its future is alive, and the current thread may not be allowed to block.
        let spawned = std::thread::Builder::new().name("backup-end".to_owned()).spawn(wait_for_all);
        if let Err(error) = spawned {
            tracing::warn!(
                "could not notify the other nodes of the end of a backup, so they will time out: {error}"
            );
        }
    }
}

fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> AttemptResult<T> {
    serde_json::from_slice(bytes)
        .map_err(|error| AttemptFailure::Transient(format!("malformed response: {error}")))
}

fn silent(name: &str) -> AttemptFailure {
    AttemptFailure::Transient(format!("{name} did not respond in time"))
}

fn name(map: &Map, store: StoreId) -> String {
    map.nodes.get(&store).map_or_else(|| format!("{:016x}", store.0), |row| row.info.name.clone())
}

fn namespace_name(map: &Map, namespace: u16) -> &str {
    map.namespaces.get(&namespace).map_or("?", |row| &row.name)
}

/// Describes the shards that a partial backup leaves out, given their indexes by namespace.
fn describe_shards(map: &Map, without_leader: &BTreeMap<u16, Vec<u16>>) -> Vec<String> {
    let mut lines = Vec::new();
    for (namespace, indexes) in without_leader {
        for indexes in indexes.chunks(SHARDS_PER_LINE) {
            let noun = if indexes.len() == 1 { "shard" } else { "shards" };
            let list = indexes.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
            lines.push(format!(
                "{noun} {list} of namespace {} (no leader, or damaged)",
                namespace_name(map, *namespace)
            ));
        }
    }
    lines
}

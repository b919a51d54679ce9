//! The backup of a cluster, by the node that takes it: every strong shard once, from its leader, all of them as of one moment; and what every node has
//! of available namespaces.

use super::folder::{BACKUP_RUNS, PAGE};
use super::page::{FILES, Page};
use super::part::{BackupCall, BackupRequest, Begun, Taken, asked_of};
use super::parts::{NodePart, Parts};
use crate::available::copies;
use crate::consistency::Quorum;
use crate::node::Node;
use crate::runtime::Cluster;
use bytes::Bytes;
use kvorum_catalog::ShardId;
use kvorum_catalog::namespace_row::Row;
use kvorum_catalog::{Error, Result};
use kvorum_control::{Map, NodeState};
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::{CallError, Channel};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// Two that begin at the same time keep each other from it: one of them comes first when they try again.
const GIVES_WAY_FOR: Duration = Duration::from_secs(2);

/// A node that does not answer the first question within this counts as silent.
const BEGUN_WITHIN: Duration = Duration::from_secs(3);

/// Shards wait for those that are not paused yet, and clients with them.
const PAUSED_WITHIN: Duration = Duration::from_millis(700);

const MARKED_WITHIN: Duration = Duration::from_secs(12);

/// A node flushes before it has its files.
const TAKEN_WITHIN: Duration = Duration::from_secs(300);

const ENDED_WITHIN: Duration = Duration::from_secs(5);

const READ_WITHIN: Duration = Duration::from_secs(30);

/// How often nodes whose files are not read yet are informed that the backup continues.
const STAY_EVERY: Duration = Duration::from_secs(20);

/// The number of shards in one description of missing data, which must fit into a line of the page.
const SHARDS_PER_LINE: usize = 64;

/// What a node says that has no part in backups of clusters.
const EARLIER: &str = "this node answers no such calls";

/// What the nodes of a cluster hold ready. Dropped, it is released.
pub(super) struct Gathered {
    node: Node,
    cluster: Arc<Cluster>,
    backup: u64,
    /// All that were asked to take part: a node that answers too late may have begun, and gets the
    /// end like the others.
    asked: Vec<StoreId>,
    /// All that take part.
    stores: BTreeSet<StoreId>,
    /// Those that gave something, as the page numbers them.
    givers: Vec<StoreId>,
    told: Instant,
}

/// Why there is no backup.
enum Setback {
    /// It may pass by itself.
    Passing(String),
    /// Another backup is being sent.
    InFlight,
    Refused(Error),
}

type Tried<T> = Result<T, Setback>;

/// What became of a question.
enum Heard {
    Answer(Bytes),
    Refused(String),
    Silent,
}

/// Takes the backup of a cluster; `None` while another one is being sent. Blocks.
pub(super) fn gather(
    node: &Node,
    cluster: &Arc<Cluster>,
    allow_partial: bool,
) -> Result<Option<(Page, Gathered)>> {
    wait(gather_patiently(node, cluster, allow_partial))?
}

async fn gather_patiently(
    node: &Node,
    cluster: &Arc<Cluster>,
    allow_partial: bool,
) -> Result<Option<(Page, Gathered)>> {
    let (begun, tried_for) = (Instant::now(), Duration::from_millis(node.inner.settings.backup_retry_ms));
    loop {
        let backup = node.inner.fs.random();
        let (node, cluster) = (node.clone(), Arc::clone(cluster));
        let gathered = Gathered {
            node,
            cluster,
            backup,
            asked: Vec::new(),
            stores: BTreeSet::new(),
            givers: Vec::new(),
            told: Instant::now(),
        };
        // A shard that is only electing a leader should not be left out, so the first attempts need all data.
        let is_partial = allow_partial && begun.elapsed() >= tried_for / 4;
        match gathered.fill(is_partial).await {
            Ok(done) => return Ok(Some(done)),
            Err(Setback::InFlight) if begun.elapsed() >= GIVES_WAY_FOR => return Ok(None),
            Err(Setback::InFlight) => {}
            Err(Setback::Refused(error)) => return Err(error),
            Err(Setback::Passing(why)) if begun.elapsed() >= tried_for && is_partial == allow_partial => {
                return Err(Error::NotNow(format!("a backup would not be whole: {why}")));
            }
            Err(Setback::Passing(why)) => tracing::debug!("the backup is tried again: {why}"),
        }
        tokio::time::sleep(AGAIN_AFTER.mul_f64(1.0 + (backup % 256) as f64 / 256.0)).await;
    }
}

/// Waits on this thread, which is one for that.
fn wait<T>(future: impl Future<Output = T>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|error| Error::Storage(format!("no runtime for the backup: {error}")))?;
    Ok(runtime.block_on(future))
}

impl Gathered {
    async fn fill(mut self, is_partial: bool) -> Tried<(Page, Gathered)> {
        let map = self.cluster.control.map();
        let (absent, namespaces) = self.begin(&map).await?;
        let marked = self.mark().await?;
        // Of now: what was acknowledged before the shards paused was in a namespace that one of the nodes knew.
        let map = self.cluster.control.map();
        let mut by_store: BTreeMap<StoreId, Vec<ShardId>> = BTreeMap::new();
        let mut without_leader: BTreeMap<u16, Vec<u16>> = BTreeMap::new();
        for shard in map.shards.keys().chain(marked.keys()).collect::<BTreeSet<_>>() {
            match marked.get(shard).copied().flatten() {
                Some((_, store)) => by_store.entry(store).or_default().push(*shard),
                None if is_partial => without_leader.entry(shard.namespace).or_default().push(shard.index),
                None => {
                    let (index, name) = (shard.index, namespace_name(&map, shard.namespace));
                    return Err(Setback::Passing(format!("shard {index} of namespace {name} has no leader")));
                }
            }
        }
        let mut missing = describe_shards(&map, &without_leader);
        let taken = self.take(&map, &by_store, &namespaces).await?;
        for namespace in namespaces {
            match self.check_available(&map, namespace, &taken) {
                Err(Setback::Passing(reason)) if is_partial => missing.push(reason),
                checked => checked?,
            }
        }
        let page = self.merge(&map, taken, absent, missing).await?;
        Ok((page, self))
    }

    /// Asks all nodes to take part. Answers the names of the silent ones, and the available namespaces in use.
    async fn begin(&mut self, map: &Map) -> Tried<(Vec<String>, Vec<u16>)> {
        let stays = |(store, row): (&StoreId, &kvorum_control::NodeRow)| {
            (row.state != NodeState::Left).then_some(*store)
        };
        let all: Vec<StoreId> = map.nodes.iter().filter_map(stays).collect();
        let (mut absent, mut namespaces) = (Vec::new(), BTreeSet::new());
        self.asked.clone_from(&all);
        let asked = all.into_iter().map(|store| (store, BackupRequest::Begin)).collect();
        for (store, heard) in self.ask_all(asked, BEGUN_WITHIN).await {
            match heard {
                Heard::Answer(bytes) => {
                    self.stores.insert(store);
                    let begun: Begun = read(&bytes)?;
                    if begun.map > map.version {
                        return Err(Setback::Passing("the cluster's map is just changing".to_owned()));
                    }
                    namespaces.extend(begun.namespaces);
                }
                Heard::Refused(why) if why == BACKUP_RUNS => return Err(Setback::InFlight),
                Heard::Refused(why) if why == EARLIER => {
                    let name = name(map, store);
                    return Err(Setback::Refused(Error::NotNow(format!(
                        "a backup would not be whole: {name} runs an earlier version, which has no part in backups of a cluster: upgrade it first"
                    ))));
                }
                Heard::Refused(_) | Heard::Silent => absent.push(name(map, store)),
            }
        }
        Ok((absent, namespaces.into_iter().collect()))
    }

    /// Takes a consistent cut of all strong shards: of each the op id of its mark, and its leader.
    async fn mark(&self) -> Tried<BTreeMap<ShardId, Option<(u64, StoreId)>>> {
        self.of_all(&BackupRequest::Pause, PAUSED_WITHIN).await?;
        let mut marked: BTreeMap<ShardId, Option<(u64, StoreId)>> = BTreeMap::new();
        for (store, bytes) in self.of_all(&BackupRequest::Mark, MARKED_WITHIN).await? {
            for (shard, op) in read::<Vec<(ShardId, Option<u64>)>>(&bytes)? {
                let known = marked.entry(shard).or_default();
                *known = (*known).max(op.map(|op| (op, store)));
            }
        }
        Ok(marked)
    }

    async fn take(
        &self,
        map: &Map,
        by_store: &BTreeMap<StoreId, Vec<ShardId>>,
        namespaces: &[u16],
    ) -> Tried<Vec<(StoreId, Taken)>> {
        let wanted = |store: &StoreId| {
            let shards = by_store.get(store).cloned().unwrap_or_default();
            let is_wanted = !shards.is_empty() || !namespaces.is_empty();
            is_wanted.then(|| (*store, BackupRequest::Take { shards, namespaces: namespaces.to_vec() }))
        };
        let asked = self.stores.iter().filter_map(wanted).collect();
        let mut taken = Vec::new();
        for (store, heard) in self.ask_all(asked, TAKEN_WITHIN).await {
            match heard {
                Heard::Answer(bytes) => taken.push((store, read(&bytes)?)),
                Heard::Refused(why) => return Err(Setback::Passing(format!("{}: {why}", name(map, store)))),
                Heard::Silent => return Err(silent(&name(map, store))),
            }
        }
        Ok(taken)
    }

    /// Whatever was acknowledged with the namespace's own `ack` is on one of the nodes that gave
    /// something: as for reads of all keys.
    fn check_available(&self, map: &Map, namespace: u16, taken: &[(StoreId, Taken)]) -> Tried<()> {
        let (order, title) = (self.cluster.available.placement(), namespace_name(map, namespace));
        let copies = copies(&self.node, &self.cluster.available, namespace, Quorum::default());
        let (ack, from) = copies.map_err(|error| Setback::Passing(format!("namespace {title}: {error}")))?;
        let is_whole = |store: &StoreId| {
            taken.iter().any(|(other, taken)| other == store && taken.whole.contains(&namespace))
        };
        let lacking: Vec<String> =
            order.stores().filter(|store| !is_whole(store)).map(|store| name(map, store)).collect();
        if lacking.len() > usize::from(from.saturating_sub(ack)) {
            return Err(Setback::Passing(format!(
                "namespace {title} may have entries on {} alone, which can't be reached or are being filled",
                lacking.join(", ")
            )));
        }
        Ok(())
    }

    /// One page of all nodes' pages.
    async fn merge(
        &mut self,
        map: &Map,
        taken: Vec<(StoreId, Taken)>,
        absent: Vec<String>,
        missing: Vec<String>,
    ) -> Tried<Page> {
        let kept = map.namespaces.iter().filter(|(_, row)| !row.dropped);
        let namespaces = kept.map(|(id, row)| (*id, Row::kept(row.name.clone(), row.settings.clone())));
        let libraries = &map.functions;
        let functions = if libraries.is_untouched() { Vec::new() } else { libraries.encode() };
        let users = if map.users.is_untouched() { Vec::new() } else { map.users.encode() };
        let mut parts =
            Parts { namespaces: namespaces.collect(), functions, users, nodes: Vec::new(), absent, missing };
        let (mut files, mut epoch) = (Vec::new(), self.node.inner.epoch);
        for (number, (store, taken)) in taken.into_iter().enumerate() {
            let page = self.page_of(map, store, taken.page_bytes).await?;
            epoch = epoch.max(page.epoch);
            files.extend(page.files.into_iter().map(|mut file| {
                file.name = format!("{number}/{}", file.name);
                file
            }));
            self.givers.push(store);
            parts.nodes.push(NodePart { name: name(map, store), trees: taken.trees });
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Page {
            store_id: map.cluster.to_string(),
            epoch,
            sequence: 0,
            taken_ms: self.node.inner.time.now(),
            program: env!("CARGO_PKG_VERSION").to_owned(),
            parts: Some(parts),
            files,
        })
    }

    async fn page_of(&self, map: &Map, store: StoreId, bytes: u64) -> Tried<Page> {
        let mut text = Vec::new();
        while (text.len() as u64) < bytes {
            let ask = BackupRequest::Read { name: PAGE.to_owned(), offset: text.len() as u64 };
            match self.ask(store, ask, READ_WITHIN).await {
                Heard::Answer(piece) if !piece.is_empty() => text.extend_from_slice(&piece),
                _ => return Err(silent(&name(map, store))),
            }
        }
        Page::read(&mut &text[..])
            .map_err(|error| Setback::Passing(format!("the page of {}: {error}", name(map, store))))
    }

    /// Asks all that take part; each must answer.
    async fn of_all(&self, ask: &BackupRequest, within: Duration) -> Tried<Vec<(StoreId, Bytes)>> {
        let asked = self.stores.iter().map(|store| (*store, ask.clone())).collect();
        let heard = self.ask_all(asked, within).await;
        let answer = |(store, heard): (StoreId, Heard)| match heard {
            Heard::Answer(bytes) => Ok((store, bytes)),
            Heard::Refused(_) | Heard::Silent => Err(silent(&name(&self.cluster.control.map(), store))),
        };
        heard.into_iter().map(answer).collect()
    }

    async fn ask_all(&self, asked: Vec<(StoreId, BackupRequest)>, within: Duration) -> Vec<(StoreId, Heard)> {
        let mut all = JoinSet::new();
        for (store, ask) in asked {
            let asking = self.ask(store, ask, within);
            all.spawn(async move { (store, asking.await) });
        }
        let mut heard = all.join_all().await;
        heard.sort_by_key(|(store, _)| *store);
        heard
    }

    /// Asks a node, which may be this one.
    fn ask(
        &self,
        store: StoreId,
        ask: BackupRequest,
        within: Duration,
    ) -> impl Future<Output = Heard> + Send + use<> {
        let asked = BackupCall { backup: self.backup, ask };
        let node = (store == self.cluster.me).then(|| self.node.clone());
        let body = serde_json::to_vec(&asked).unwrap_or_default();
        let call = node
            .is_none()
            .then(|| self.cluster.transport.call(store, Lane::Data(0), Channel::Shard, body.into(), within));
        async move {
            match (node, call) {
                (Some(node), _) => match asked_of(node, store, asked).await {
                    Ok(bytes) => Heard::Answer(bytes),
                    Err(error) => Heard::Refused(error.to_string()),
                },
                (None, Some(call)) => match call.await {
                    Ok(bytes) => Heard::Answer(bytes),
                    Err(CallError::Refused(why)) => Heard::Refused(why),
                    Err(CallError::NotSent(_) | CallError::Lost(_)) => Heard::Silent,
                },
                (None, None) => Heard::Silent,
            }
        }
    }

    /// A piece of a file of the page. Blocks.
    pub(super) fn read(&mut self, name: &str, offset: u64) -> Result<Bytes> {
        let of_giver = name.split_once('/').and_then(|(number, name)| Some((number.parse().ok()?, name)));
        let giver = of_giver.and_then(|(number, name): (usize, _)| Some((*self.givers.get(number)?, name)));
        let (store, inside) = giver.ok_or_else(|| Error::Invalid(format!("{name:?} is of no node")))?;
        wait(async {
            if self.told.elapsed() >= STAY_EVERY {
                self.told = Instant::now();
                let asked = self.stores.iter().map(|store| (*store, BackupRequest::Stay)).collect();
                self.ask_all(asked, READ_WITHIN).await;
            }
            let ask = BackupRequest::Read { name: format!("{FILES}/{inside}"), offset };
            let node = || self::name(&self.cluster.control.map(), store);
            match self.ask(store, ask, READ_WITHIN).await {
                Heard::Answer(piece) => Ok(piece),
                Heard::Refused(why) => Err(Error::Storage(format!("{} can't give {inside}: {why}", node()))),
                Heard::Silent => Err(Error::Storage(format!("{} went while its files were read", node()))),
            }
        })?
    }
}

impl Drop for Gathered {
    fn drop(&mut self) {
        self.node.inner.end_part(self.backup);
        // Sent now, before another backup begins; a node that does not get it releases its part
        // after a while.
        let others = self.asked.iter().filter(|store| **store != self.cluster.me);
        let told: Vec<_> = others.map(|store| self.ask(*store, BackupRequest::End, ENDED_WITHIN)).collect();
        if told.is_empty() {
            return;
        }
        let wait_for_all = move || {
            wait(async move {
                for told in told {
                    told.await;
                }
            })
        };
        // A call is sent only while its future lives, and this may be a thread that must not wait.
        let spawned = std::thread::Builder::new().name("backup-end".to_owned()).spawn(wait_for_all);
        if let Err(error) = spawned {
            tracing::warn!("other nodes did not get the end of a backup, and find out later: {error}");
        }
    }
}

fn read<T: DeserializeOwned>(bytes: &[u8]) -> Tried<T> {
    serde_json::from_slice(bytes)
        .map_err(|error| Setback::Passing(format!("an answer makes no sense: {error}")))
}

fn silent(name: &str) -> Setback {
    Setback::Passing(format!("{name} does not answer in time"))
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
            lines.push(format!("{noun} {list} of namespace {} (no leader)", namespace_name(map, *namespace)));
        }
    }
    lines
}

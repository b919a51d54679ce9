//! Brings a cluster that an earlier release has stored to [`MIGRATED_VERSION`], before anything else runs on it.
//!
//! ```text
//! a node of an earlier release runs below that version ──► this node stops, and its store keeps its version
//! a majority of the voters runs this release ────────────► the Raft leader raises the version of the map
//! the map has the version ───────────────────────────────► each node records it in its store, and begins to serve
//! ```
//!
//! Until then, [`Control::map`] is empty, so the rest of the node behaves as if it had not joined a cluster yet. Each
//! step is one durable write, and a node that restarts continues from what it finds.

mod joining;
mod progress;

pub use progress::MIGRATED_VERSION;
pub(crate) use progress::Migration;

use crate::change::Change;
use crate::decommission::{name_of, names};
use crate::heartbeat::Report;
use crate::map::Map;
use crate::message::{Introduction, Question, decode, encode};
use crate::network::LinkError;
use crate::{Control, ControlError, Inner};
use kvorum_sync::StoreId;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// The pause between two checks of the other nodes.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The timeout for finding out whether an earlier release runs at an address.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request waits for the end of the migration.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Whether a running node lets the migration begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// It runs this release, or has recorded the version already.
    Ready,
    /// It runs release 0.5.0, and has not reported the version of its store yet.
    Starting,
    /// It serves at an older version.
    Older,
}

impl Readiness {
    /// Judges a node by the versions in its heartbeat.
    pub(crate) fn of(protocol: u16, stored_version: u16) -> Readiness {
        if protocol > MIGRATED_VERSION || stored_version >= MIGRATED_VERSION {
            Readiness::Ready
        } else if stored_version == 0 {
            Readiness::Starting
        } else {
            Readiness::Older
        }
    }
}

/// Returns the log entry that migrates the map, or no changes unless a majority of the voters and all other `running`
/// nodes are ready. Unlike an upgrade, this need not wait for absent nodes: they see the entry before they serve again.
pub(crate) fn changes(map: &Map, running: &[(StoreId, Readiness)]) -> Vec<Change> {
    let voters = running.iter().filter(|(store, _)| map.voters.contains(store)).count();
    let are_all_ready = running.iter().all(|(_, readiness)| *readiness == Readiness::Ready);
    if !are_all_ready || voters <= map.voters.len() / 2 {
        return Vec::new();
    }

    let nodes = map.addresses().into_iter().map(|(store, _)| store).collect();
    vec![Change::Finalize { to: MIGRATED_VERSION, nodes }, Change::Finalized { to: MIGRATED_VERSION }]
}

/// Returns the sender of a reply to [`Question::Hello`], if it is a member that runs release 0.5.0.
fn member_of_previous_release(map: &Map, reply: &[u8]) -> Option<StoreId> {
    let Introduction { store, info, .. } = decode(reply).ok()?;
    (info.protocol <= MIGRATED_VERSION && map.nodes.contains_key(&store)).then_some(store)
}

impl Control {
    /// Returns whether this node takes part in nothing but the control plane, because it is being migrated.
    pub fn is_migrating(&self) -> bool {
        self.0.migration.is_running.load(SeqCst)
    }

    /// Returns whether the node must now record [`MIGRATED_VERSION`] in its store, and then call
    /// [`Control::store_migrated`].
    pub fn must_migrate_store(&self) -> bool {
        self.is_migrating() && self.0.map().finalizing >= MIGRATED_VERSION
    }

    /// Notes that the store has durably recorded [`MIGRATED_VERSION`]. This ends the migration if the map has that
    /// version too.
    pub fn store_migrated(&self) {
        // A leader of release 0.5.0 that has begun to finalize waits for this report.
        self.report(&Report::StoredVersion(MIGRATED_VERSION));
        if !self.0.map().is_migrated() {
            return;
        }

        self.0.migration.is_running.store(false, SeqCst);
        // To the watchers, the map appears only now.
        if let Some(maps) = &*self.0.map_sender.lock() {
            maps.send_modify(|_| {});
        }
    }

    /// Returns the message for the operator, if this node must stop because its cluster runs an earlier release.
    pub fn migration_obstacle(&self) -> Option<&str> {
        self.0.migration.obstacle.get().map(String::as_str)
    }
}

impl Inner {
    /// Returns the map if replicas and commands may run with it.
    pub(crate) fn migrated_map(&self) -> Option<Arc<Map>> {
        Some(self.map()).filter(|map| map.is_migrated() && !self.migration.is_running.load(SeqCst))
    }

    /// Waits, for a limited time, for a map with which replicas and commands may run. Other changes are not proposed
    /// before that, because an earlier release might apply them differently.
    pub(crate) async fn await_migrated_map(&self) -> Result<Arc<Map>, ControlError> {
        let mut maps = self.maps.clone();
        let migrated = async {
            loop {
                if let Some(map) = self.migrated_map() {
                    return Some(map);
                }
                maps.changed().await.ok()?;
            }
        };

        let map = tokio::time::timeout(self.time_limit(WAIT_MAX), migrated).await.ok().flatten();
        map.ok_or_else(|| ControlError::Unknown("this node has no cluster yet".to_owned()))
    }

    /// Tells the operator what the migration waits for, while there is one.
    pub(crate) fn describe_migration(&self, map: &Map) -> Option<String> {
        if !map.is_founded() || map.is_migrated() {
            return None;
        }

        let running = self.readiness_of_running_nodes(map);
        let absent =
            map.voters.iter().copied().filter(|voter| running.iter().all(|(store, _)| store != voter));
        let mut text =
            "it migrates the data of an earlier release, which needs a majority of the voters".to_owned();
        if absent.clone().next().is_some() {
            text += &format!(", and cannot reach {}", names(map, absent));
        }
        Some(text)
    }

    /// Checks the other nodes until the map is migrated, and proposes the migration while this node is the Raft leader.
    /// Makes this node stop if it meets a running node of an earlier release.
    pub(crate) async fn migrate(self: Arc<Inner>) {
        // The first map of a member may need a leader, but a new node has nothing to migrate before it has one.
        let mut maps = self.maps.clone();
        if !self.had_map && maps.wait_for(|map| map.is_founded()).await.is_err() {
            return;
        }

        while !self.map().is_migrated() {
            let running = match self.survey().await {
                Ok(running) => running,
                Err(why) => return self.stop_for(why),
            };

            let changes = changes(&self.map(), &running);
            let is_due = self.leads() && !self.is_diverged() && !changes.is_empty();
            if is_due && let Err(error) = self.propose(changes).await {
                tracing::info!("could not migrate the cluster map yet: {error}");
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    fn readiness_of_running_nodes(&self, map: &Map) -> Vec<(StoreId, Readiness)> {
        let now = self.now();
        let detector = self.detector.lock();
        let stored_versions = detector.view(now).stored_versions;

        let of_node = |(store, _)| {
            let protocol = detector.protocol(store, now)?;
            Some((store, Readiness::of(protocol, *stored_versions.get(&store)?)))
        };
        map.addresses().into_iter().filter_map(of_node).collect()
    }

    /// Returns the readiness of all running nodes, including those that have sent no heartbeat yet. Fails with the message
    /// for the operator if a node of an earlier release runs below [`MIGRATED_VERSION`].
    async fn survey(&self) -> Result<Vec<(StoreId, Readiness)>, String> {
        let map = self.map();
        let mut running = self.readiness_of_running_nodes(&map);
        if let Some((store, _)) = running.iter().find(|(_, readiness)| *readiness == Readiness::Older) {
            return Err(format!(
                "the node `{}` runs release 0.5.0 below cluster version {MIGRATED_VERSION}. Start this node with release 0.5.0 again and run \
                 `kvorum cluster upgrade --finalize` first, or stop all nodes and then start them with this release",
                name_of(&map, *store)
            ));
        }

        // The transport refuses the releases before 0.5.0, so they send no heartbeats.
        let mut silent = self.arrival.lock().known.clone();
        silent.extend(map.addresses());
        silent.retain(|store, _| *store != self.me && running.iter().all(|(other, _)| other != store));

        let hello = encode(&Question::Hello)?;
        let ask = |address| (address, tokio::spawn(self.links.ask(address, hello.clone(), REPLY_TIMEOUT)));
        let asked: Vec<_> = silent.values().map(String::as_str).map(ask).collect();
        for (address, reply) in asked {
            match reply.await {
                Ok(Err(LinkError::OldRelease(_))) => {
                    return Err(format!(
                        "the node at {address} runs release 0.4.0 or an earlier one. Start this node with its former release again and upgrade the \
                         cluster through release 0.5.0, or stop all nodes and then start them with this release"
                    ));
                }
                // The only voter of a cluster leads before the first heartbeat of a running node has arrived.
                Ok(Ok(reply)) => running.extend(
                    member_of_previous_release(&map, &reply).map(|store| (store, Readiness::Starting)),
                ),
                _ => {}
            }
        }
        Ok(running)
    }

    /// Asks the node to stop, unless the map has been migrated meanwhile. Nothing is recorded, so that the directory
    /// can start again with any release.
    fn stop_for(&self, why: String) {
        if self.map().is_migrated() {
            return;
        }

        let why = self.migration.obstacle.get_or_init(|| why);
        self.trouble.send_replace(Some(why.clone()));
        self.removed.send_replace(Some(why.clone()));
    }
}

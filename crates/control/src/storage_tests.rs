//! openraft's own storage tests, and a case that they omit: that everything survives a restart.

use super::change::{Change, Proposal, RequestId};
use super::log_store::LogStore;
use super::log_tree::LogTree;
use super::map::{ClusterId, Map, NodeInfo};
use super::raft::{Entry, LogId, Types, Vote};
use super::state_machine::StateMachine;
use kvorum_catalog::keys::store_settings;
use kvorum_engine::{Parts, Settings, Store};
use kvorum_sync::StoreId;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::blank_ent;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, StorageError};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::sync::watch;

struct Builder;

fn log_id(term: u64, leader: u64, index: u64) -> LogId {
    openraft::testing::log_id::<Types>(term, leader, index)
}

fn settings() -> Settings {
    let mut settings = store_settings();
    settings.memory_bytes = 16 << 20;
    settings
}

fn open(path: &Path) -> (Store, Arc<LogTree>, LogStore, StateMachine, watch::Receiver<Arc<Map>>) {
    let store = Store::open(path, settings(), Parts::real()).unwrap();
    let log_tree = Arc::new(LogTree::open(&store).unwrap());
    let (maps, watched) = watch::channel(Arc::new(Map::default()));
    let machine = StateMachine::open(log_tree.clone(), maps).unwrap();
    // openraft's tests purge entries that no snapshot covers.
    let (_, snapshots) = watch::channel(Some(log_id(u64::MAX, 0, u64::MAX)));
    (store, log_tree.clone(), LogStore::open(log_tree, snapshots).unwrap(), machine, watched)
}

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let (_, _, log, machine, _) = open(dir.path());
        Ok((dir, log, machine))
    }
}

#[tokio::test(start_paused = true)]
async fn openrafts_suite() {
    Box::pin(Suite::test_all(Builder)).await.unwrap();
}

async fn apply(machine: &mut StateMachine, entry: Entry) {
    machine.apply(futures::stream::iter([Ok((entry, None))])).await.unwrap();
}

fn proposal(index: u64, changes: Vec<Change>) -> Entry {
    let id = RequestId { store: StoreId(1), boot: 1, number: index };
    Entry { log_id: log_id(1, 0, index), payload: EntryPayload::Normal(Proposal { id, changes }) }
}

fn found() -> Change {
    let info = NodeInfo { name: "a".into(), peer: "a:1".into(), ..NodeInfo::default() };
    let nodes = BTreeMap::from([(StoreId(1), info)]);
    Change::Found { cluster: ClusterId(5), nodes, namespaces: BTreeMap::new() }
}

#[tokio::test]
async fn log_and_vote_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    {
        let (store, _, mut log, _, _) = open(dir.path());
        assert!(!log.has_begun());
        log.save_vote(&Vote::new(3, 9)).await.unwrap();
        log.blocking_append((0..20).map(|index| blank_ent::<Types>(1, 0, index))).await.unwrap();
        log.truncate_after(Some(log_id(1, 0, 14))).await.unwrap();
        log.purge(log_id(1, 0, 4)).await.unwrap();
        log.blocking_append([blank_ent::<Types>(2, 0, 15)]).await.unwrap();
        log.save_committed(Some(log_id(1, 0, 9))).await.unwrap();
        store.close().unwrap();
    }
    let (_store, _, mut log, _, _) = open(dir.path());
    assert!(log.has_begun());
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, 9)));
    assert_eq!(log.read_committed().await.unwrap(), Some(log_id(1, 0, 9)));
    let state = log.get_log_state().await.unwrap();
    assert_eq!(
        (state.last_purged_log_id, state.last_log_id),
        (Some(log_id(1, 0, 4)), Some(log_id(2, 0, 15)))
    );
    let entries = log.try_get_log_entries(0..100).await.unwrap();
    assert_eq!(
        entries.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(),
        (5..=15).collect::<Vec<_>>()
    );
    let after = log.truncate_after(Some(log_id(1, 0, 6))).await;
    after.unwrap();
    assert_eq!(
        log.get_log_state().await.unwrap().last_log_id,
        Some(log_id(1, 0, 6)),
        "also what the earlier run wrote"
    );
}

#[tokio::test]
async fn a_snapshot_restores_the_map_after_a_restart_and_on_other_nodes() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let map = {
        let (store, _, _, mut machine, maps) = open(one.path());
        apply(&mut machine, proposal(1, vec![found()])).await;
        let map = maps.borrow().clone();
        assert_eq!((map.cluster, map.version), (ClusterId(5), 1));
        machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        store.close().unwrap();
        map
    };
    let (_store, _, _, mut machine, maps) = open(one.path());
    assert_eq!(*maps.borrow(), map);
    let snapshot = machine.get_current_snapshot().await.unwrap().unwrap();
    let (_store, _, _, mut receiver, maps) = open(other.path());
    receiver.install_snapshot(&snapshot.meta, snapshot.snapshot.clone()).await.unwrap();
    assert_eq!(*maps.borrow(), map);
    assert_eq!(receiver.applied_state().await.unwrap().0, Some(log_id(1, 0, 1)));
}

#[tokio::test]
async fn an_older_snapshot_built_concurrently_does_not_replace_a_received_one() {
    let dir = tempfile::tempdir().unwrap();
    let (_store, log_tree, _, mut machine, _maps) = open(dir.path());
    apply(&mut machine, proposal(1, vec![found()])).await;
    let mut slow = machine.get_snapshot_builder().await;
    apply(&mut machine, proposal(2, vec![])).await;
    let newer = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    machine.install_snapshot(&newer.meta, newer.snapshot).await.unwrap();
    slow.build_snapshot().await.unwrap();
    let found = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(found.meta.last_log_id, Some(log_id(1, 0, 2)));
    drop(log_tree);
}

#[tokio::test]
async fn a_gap_in_the_log_is_an_error_that_names_the_entry() {
    let dir = tempfile::tempdir().unwrap();
    let (_store, log_tree, mut log, machine, _) = open(dir.path());
    log.blocking_append([blank_ent::<Types>(1, 0, 0), blank_ent::<Types>(1, 0, 2)]).await.unwrap();
    let error = LogStore::open(log_tree, machine.snapshots()).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("log/") && error.contains("follows the one before"), "{error}");
}

/// Regression test: a killed leader restarted and sent its uncommitted entries. A healthy node took the
/// conflict with its own committed entries as a sign that the cluster had been rolled back.
#[tokio::test]
async fn the_uncommitted_entries_of_a_deposed_leader_contradict_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (_store, _, mut log, _, _) = open(dir.path());
    log.save_vote(&Vote::new_committed(2, 0)).await.unwrap();
    log.blocking_append((0..5).map(|index| blank_ent::<Types>(2, 0, index))).await.unwrap();
    log.save_committed(Some(log_id(2, 0, 3))).await.unwrap();
    let contradicts = |term, committed, index| {
        let (vote, id) = (Vote::new_committed(term, 7), |index| log_id(term, 7, index));
        log.contradicts_committed(&vote, Some(id(committed)), &id(index))
    };
    assert!(!contradicts(1, 2, 3) && contradicts(1, 3, 3));
    assert!(contradicts(3, 2, 3) && !contradicts(3, 2, 4));
}

/// Regression test: after a crash during the installation of a snapshot, a node had neither the snapshot nor its log.
#[tokio::test]
async fn the_log_is_not_purged_before_a_snapshot_is_durable() {
    let dir = tempfile::tempdir().unwrap();
    let (_store, log_tree, _, mut machine, _maps) = open(dir.path());
    let mut log = LogStore::open(log_tree.clone(), machine.snapshots()).unwrap();
    log.blocking_append((0..3).map(|index| blank_ent::<Types>(1, 0, index))).await.unwrap();
    let snapshots = machine.snapshots();
    let stored_entries = || LogStore::open(log_tree.clone(), snapshots.clone()).unwrap().entries().len();
    let store_snapshot = async {
        assert_eq!(stored_entries(), 3);
        apply(&mut machine, proposal(1, vec![found()])).await;
        machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    };
    tokio::join!(log.purge(log_id(1, 0, 1)), store_snapshot).0.unwrap();
    assert_eq!(stored_entries(), 1);
    drop(machine);
    log.purge(log_id(1, 0, 2)).await.unwrap_err();
}

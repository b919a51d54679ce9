//! A node that restarts with an older map than the one that last changed its namespaces.
//!
//! That happens if the node had fetched the map ahead of its Raft log. These tests reach the same state by rewinding
//! the Raft log of the stopped node.

use super::available::until;
use super::*;
use bytes::Bytes;
use kvorum_catalog::Mode;
use kvorum_catalog::keys::{CONTROL_TREE, store_settings, tree_name};
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_catalog::system::System;
use kvorum_engine::{Direction, Parts, Store};
use kvorum_testkit::until_some;

/// The node whose Raft log lags behind.
const LAGGING: usize = 2;

/// The entries of the control plane's tree that describe the Raft log and its snapshot.
type RaftLog = BTreeMap<Vec<u8>, Bytes>;

async fn create_shop(node: &Node) -> NamespaceId {
    node.namespaces().create("shop", NamespaceSettings::new(Mode::Strong)).await.unwrap().id
}

async fn limit_shop_to_1_gib(node: &Node) {
    let limit = NamespaceChange::parse("max-size", "1GiB").unwrap();
    node.namespaces().set("shop", vec![limit]).await.unwrap();
}

fn is_shop_limited(node: &Node) -> bool {
    node.namespaces().get(b"shop").unwrap().settings.bytes_max.is_some()
}

/// Starts three nodes with a namespace `shop` that has a key. Also returns the Raft log of the node `LAGGING`.
async fn world_with_shop() -> (World, RaftLog) {
    let mut world = World::new(3);
    world.wait_for_leaders().await;
    let shop = create_shop(world.node(0)).await;
    world.node(0).serve(&mut Session::new(), &requests(shop, &words(["SET k v"]))).await;

    let lagging = world.node(LAGGING);
    let has_key = || {
        let tree = lagging.inner.store.find_tree(&tree_name(shard_of(shop, b"k")));
        tree.is_some_and(|tree| tree.get(&user_key(b"k"), &View::newest()).unwrap().is_some())
    };
    until("the replica has the key", lagging, has_key).await;

    world.kill(LAGGING);
    let log = raft_log(&open_store(&world));
    world.open(LAGGING);
    world.wait_for_leaders().await;
    (world, log)
}

/// Opens the store of the stopped node `LAGGING`, once the threads of that node have released it.
fn open_store(world: &World) -> Store {
    let dir = world.dir.path().join(format!("n{LAGGING}"));
    until_some("the directory is free", || match Store::open(&dir, store_settings(), Parts::real()) {
        Err(error) if error.to_string().contains("is in use") => None,
        opened => Some(opened.unwrap()),
    })
}

fn raft_log(store: &Store) -> RaftLog {
    let tree = store.find_tree(CONTROL_TREE).unwrap();
    let mut log = RaftLog::new();
    for entry in tree.range(.., &View::newest(), Direction::Forward).unwrap() {
        let (key, found) = entry.unwrap();
        let is_of_log =
            ["log/", "committed", "purged", "snapshot"].iter().any(|of| key.starts_with(of.as_bytes()));
        if is_of_log && found.is_value() {
            log.insert(key.to_vec(), found.value);
        }
    }
    log
}

/// Stops all nodes, and replaces the Raft log of the node `LAGGING`.
fn stop_and_rewind(world: &mut World, earlier: &RaftLog) {
    for number in 0..3 {
        world.kill(number);
    }

    let store = open_store(world);
    let tree = store.find_tree(CONTROL_TREE).unwrap();
    let above_all_versions = 1 << 48;
    let mut batch = Batch::new();
    for key in raft_log(&store).keys().filter(|key| !earlier.contains_key(*key)) {
        batch.delete(&tree, key, above_all_versions, Attributes::default());
    }
    for (key, value) in earlier {
        batch.put(&tree, key, above_all_versions, value, Attributes::default());
    }
    store.write(&batch, Durability::Synced).unwrap().wait().unwrap();
}

/// Starts the node `LAGGING`, and waits until it has applied its map, which opens the replica of database 0.
async fn start_alone(world: &mut World) {
    world.open(LAGGING);
    let node = world.node(LAGGING);
    let is_open = || node.inner.namespaces.read_replica(shard_of(NamespaceId::ZERO, b"k"), |_| ()).is_some();
    until("the map is applied", node, is_open).await;
}

/// Regression: the older map brought the namespace back, and the node advised restoring the store because the trees
/// of its replica were missing.
#[test]
fn an_older_map_does_not_bring_back_a_dropped_namespace() {
    run(async {
        let (mut world, earlier) = world_with_shop().await;
        world.node(LAGGING).namespaces().drop("shop").await.unwrap();
        stop_and_rewind(&mut world, &earlier);
        start_alone(&mut world).await;

        let node = world.node(LAGGING);
        let cluster = node.inner.cluster.get().unwrap();
        let map = cluster.control.map();
        assert!(map.namespace("shop").is_some(), "the map is the older one");
        cluster.apply_map_blocking(&node.inner.local, &map).unwrap();
        assert!(node.namespaces().get(b"shop").is_none());
    });
}

/// Regression: the older map stored the dropped namespace beside its namesake, after which the node never started again.
#[test]
fn an_older_map_does_not_store_two_namespaces_with_one_name() {
    run(async {
        let (mut world, earlier) = world_with_shop().await;
        world.node(LAGGING).namespaces().drop("shop").await.unwrap();
        let new_shop = create_shop(world.node(LAGGING)).await;
        stop_and_rewind(&mut world, &earlier);
        start_alone(&mut world).await;

        world.kill(LAGGING);
        world.open(LAGGING);
        assert_eq!(world.node(LAGGING).namespaces().get(b"shop").unwrap().id, new_shop);
    });
}

#[test]
fn an_older_map_does_not_bring_back_earlier_settings() {
    run(async {
        let (mut world, earlier) = world_with_shop().await;
        limit_shop_to_1_gib(world.node(LAGGING)).await;
        stop_and_rewind(&mut world, &earlier);
        start_alone(&mut world).await;

        assert!(is_shop_limited(world.node(LAGGING)));
    });
}

/// The store records a version of the map that the cluster never reaches, as after a recovery from an older Raft log.
#[test]
fn a_store_follows_an_older_map_once_the_cluster_has_confirmed_it() {
    run(async {
        let (mut world, _) = world_with_shop().await;
        world.kill(LAGGING);
        let store = open_store(&world);
        let mut batch = Batch::new();
        System::open(&store).unwrap().0.put_map_version(&mut batch, 1_000_000);
        store.write(&batch, Durability::Synced).unwrap().wait().unwrap();
        drop(store);

        world.open(LAGGING);
        world.wait_for_leaders().await;
        limit_shop_to_1_gib(world.node(0)).await;

        let node = world.node(LAGGING);
        until("the store follows the cluster", node, || is_shop_limited(node)).await;
    });
}

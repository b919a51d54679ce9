//! What remains of a dropped namespace.

use super::available::until;
use super::*;
use kvorum_catalog::settings::{NamespaceChange, NamespaceSettings};
use kvorum_catalog::{Error, Mode};

// Regression: only replicas whose shards were still in the map were closed, and had their transfers removed.
#[test]
fn the_replicas_of_a_dropped_namespace_are_closed() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        let namespaces = world.node(0).namespaces();
        let id = namespaces.create("short", NamespaceSettings::new(Mode::Strong)).await.unwrap().id;
        world.node(0).serve(&mut Session::new(), &requests(id, &words(["SET a 1"]))).await;
        let is_open = |node: &Node| node.inner.namespaces.read_replica(shard_of(id, b"a"), |_| ()).is_some();
        for node in world.running() {
            until("the replica is open", node, || is_open(node)).await;
        }
        let transfer = world.node(0).inner.store.path().join(format!("transfers/{}-0-out-1-1", id.id()));
        std::fs::create_dir_all(&transfer).unwrap();
        namespaces.drop("short").await.unwrap();
        for node in world.running() {
            until("the replica is closed", node, || !is_open(node)).await;
        }
        world.node(0).inner.upkeep().unwrap();
        assert!(!transfer.exists());
    });
}

// Regression: a change was refused if its name got a new id meanwhile, as an emptied database or a copied standby does.
#[test]
fn a_change_follows_a_namespace_that_is_replaced_meanwhile() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        for round in 1..=12 {
            let [one, other] = [round, round + 1].map(|at| world.node(at % 3).namespaces());
            let change = NamespaceChange::parse("max-size", &format!("{round}GiB")).unwrap();
            let (_, changed) = tokio::join!(one.drop("1"), other.set("1", vec![change]));
            assert!(matches!(changed, Ok(_) | Err(Error::Unknown(_) | Error::TryAgain(_))), "{changed:?}");
        }
    });
}

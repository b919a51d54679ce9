//! What remains of a dropped namespace.

use super::available::until;
use super::*;
use kvorum_catalog::link::Link;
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
            // Regression: the emptied database got the settings from before the change.
            if changed.is_ok() && other.refresh().await.is_ok() {
                assert_eq!(other.get(b"1").unwrap().settings.bytes_max, Some((round as u64) << 30));
            }
        }
    });
}

// Regression: the drop named the standby by its id, and so deleted it after it had taken the place of its primary.
#[test]
fn a_drop_spares_a_namespace_that_gets_another_name_meanwhile() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        for round in 0..12 {
            let [one, other] = [round, round + 1].map(|at| world.node(at % 3).namespaces());
            let settings = || NamespaceSettings::new(Mode::Strong);
            let primary = one.create(&format!("primary{round}"), settings()).await.unwrap();
            let standby = one.create(&format!("standby{round}"), settings()).await.unwrap();
            _ = tokio::join!(one.replace(&primary, &standby, Link::default()), other.drop(&standby.name));
            assert!(other.get(primary.name.as_bytes()).is_some(), "{} is gone", primary.name);
        }
    });
}

// Regression: the role was set by name, and so could reach the empty database that had replaced the intended one.
#[test]
fn a_database_that_is_emptied_meanwhile_gets_no_role() {
    run(async {
        let world = World::new(3);
        world.wait_for_leaders().await;
        for round in 0..12 {
            let [one, other] = [round, round + 1].map(|at| world.node(at % 3).namespaces());
            let old = other.get(b"1").unwrap();
            let link = Link { revision: 1, term: 7, ..Link::default() };
            _ = tokio::join!(one.drop("1"), other.set_link(&old, link, 0));
            let new = other.get(b"1").unwrap();
            assert!(new.id == old.id || new.settings.link.is_none(), "{:?}", new.settings.link);
        }
    });
}

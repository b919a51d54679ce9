//! Numbered databases that are recreated with a different number of shards.

use crate::available::wait;
use crate::support::{Client, World};
use crate::world::{self, code, number, run};
use kvorum_model::Reply;
use kvorum_node::{Error, Mode, NamespaceId, NamespaceInfo, NamespaceSettings, Node, Result};

fn shards(shards: u16) -> NamespaceSettings {
    NamespaceSettings { shards, ..NamespaceSettings::new(Mode::Strong) }
}

fn recreate(node: &Node, name: &str, count: u16) -> Result<NamespaceInfo> {
    wait(node.namespaces().create(name, shards(count)))
}

fn shards_of(node: &Node) -> Vec<u16> {
    let databases = node.namespaces().list().into_iter().take(16);
    databases.map(|info| info.settings.shards).collect()
}

#[test]
fn an_unused_database_can_be_recreated_with_another_shard_count() {
    let world = World::new();
    let node = world.open();
    let before = node.namespace(b"5").unwrap();
    let anew = recreate(&node, "5", 1).unwrap();
    assert_eq!((anew.id.number(), anew.id.shards()), (Some(5), 1));
    assert_eq!([node.namespace(b"5"), Some(node.current(before))], [Some(anew.id); 2]);
    let again = recreate(&node, "5", 1).unwrap_err();
    assert!(matches!(again, Error::Exists(_)), "{again}");
    Client::of(&node, "5").run("MSET a 1 b 2");
    Client::of(&node, "6").run("SET a 6");
    let listed = node.namespaces().list();
    let names: Vec<&str> = listed.iter().take(17).map(|info| info.name.as_str()).collect();
    let wanted: Vec<String> = (0..16).map(|number| number.to_string()).chain(["entity".into()]).collect();
    assert_eq!(names, wanted, "in order, whatever their ids are");
    drop(node);
    let node = world.open();
    assert_eq!(node.namespaces().list(), listed);
    assert_eq!(Client::of(&node, "5").text("MGET a b; DBSIZE"), "[1 2] 2");
    assert_eq!(Client::new(&node).text("FLUSHALL"), "OK");
    assert_eq!(Client::of(&node, "5").text("DBSIZE"), "0", "FLUSHALL empties it like the others");
    assert_eq!(Client::of(&node, "6").text("DBSIZE"), "0");
}

#[test]
fn a_used_database_can_be_recreated_only_after_it_is_dropped() {
    let world = World::new();
    let node = world.open();
    Client::of(&node, "5").run("SET a 1");
    let refused = recreate(&node, "5", 1).unwrap_err().resp();
    assert!(
        refused.starts_with("ERR database 5 has been used") && refused.contains("NAMESPACE DROP 5"),
        "{refused}"
    );
    assert_eq!(Client::of(&node, "5").text("GET a"), "1");
    wait(node.namespaces().drop("5")).unwrap();
    assert_eq!(shards_of(&node), [16; 16], "what was dropped keeps its settings");
    recreate(&node, "5", 1).unwrap();
    assert_eq!(Client::of(&node, "5").text("GET a; DBSIZE"), "nil 0");
    for (name, settings) in
        [("5", NamespaceSettings::new(Mode::Available)), ("256", shards(1)), ("05", shards(1))]
    {
        let refused = wait(node.namespaces().create(name, settings)).unwrap_err();
        assert!(matches!(refused, Error::Invalid(_)), "{refused}");
    }
}

#[test]
fn a_new_node_can_have_databases_of_one_shard() {
    let mut world = World::new();
    world.settings.database_shards = 1;
    let node = world.open();
    assert_eq!(shards_of(&node), [1; 16]);
    let zero = node.current(NamespaceId::ZERO);
    assert_eq!((zero.number(), zero.shards()), (Some(0), 1));
    Client::of(&node, "0").run("MSET a 1 b 2");
    drop(node);
    world.settings.database_shards = 16;
    let node = world.open();
    assert_eq!(shards_of(&node), [1; 16], "it counts for what is new");
    assert_eq!(Client::of(&node, "0").text("MGET a b"), "[1 2]");
}

#[test]
fn a_recreated_database_reaches_all_nodes_including_those_that_join_later() {
    run(async {
        let mut world = world::World::with_databases(2, 1).await;
        let both = |node: &Node| [node.namespace(b"0").unwrap(), node.namespace(b"5").unwrap()];
        for node in world.nodes.iter().flatten() {
            node.cluster_until(|_| both(node).map(NamespaceId::shards) == [1, 1]).await;
        }
        let known = both(world.node(0));
        assert_eq!(both(world.node(1)), known);
        let mut client = world.client(1);
        client.namespace = known[0];
        assert_eq!(client.call("MSET a 1 b 2 c 3 d 4").await, Reply::Ok);
        // The keys are in different slots, but in the same shard.
        assert_eq!(client.call("RENAME a e").await, Reply::Ok);
        client.namespace = known[1];
        let namespaces = world.node(1).namespaces();
        let wider = namespaces.create("5", shards(4)).await.unwrap();
        assert_eq!(wider.id.shards(), 4);
        // Regression: this was `ERR`, which clients do not retry, although the database still exists.
        assert_eq!(code(&client.call("GET a").await), "UNAVAILABLE");
        client.namespace = world.node(1).current(known[1]);
        assert_eq!(client.namespace, wider.id);
        assert_eq!(client.call("SET a five").await, Reply::Ok);
        let refused = namespaces.create("5", shards(1)).await.unwrap_err().resp();
        assert!(refused.starts_with("ERR database 5 has been used"), "{refused}");
        world.restart(0);
        world.grow();
        for place in 0..3 {
            let node = world.node(place);
            node.cluster_until(|_| node.namespace(b"5") == Some(wider.id)).await;
            let mut client = world.client(place);
            client.namespace = node.namespace(b"0").unwrap();
            assert_eq!(number(&client.call("DBSIZE").await), 4);
            client.namespace = wider.id;
            assert_eq!(client.call("GET a").await, Reply::bulk("five"));
        }
        let mut client = world.client(2);
        client.namespace = wider.id;
        assert_eq!(client.call("FLUSHALL").await, Reply::Ok);
        assert_eq!(number(&client.call("DBSIZE").await), 0);
    });
}

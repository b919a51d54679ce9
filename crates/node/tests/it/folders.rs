//! Listing of keys as a hierarchy of folders.

use crate::support::{Client, World};
use crate::world;
use kvorum_model::Reply;
use kvorum_node::{FolderEntry, FolderPage, FolderQuery, NamespaceId, Node};

const FOLDERS: usize = 40;
const KEYS: usize = 250;

fn query(prefix: &'static str, delimiter: &'static str, entries_max: u32) -> FolderQuery {
    FolderQuery { prefix: prefix.into(), delimiter: delimiter.into(), entries_max, ..FolderQuery::default() }
}

fn name(entry: &FolderEntry) -> String {
    let kind = if matches!(entry, FolderEntry::Folder(_)) { "/" } else { "" };
    String::from_utf8_lossy(entry.name()).into_owned() + kind
}

/// Reads all pages. Returns the names, and the number of entries that were visited.
async fn all(node: &Node, namespace: NamespaceId, mut query: FolderQuery) -> (Vec<String>, u64) {
    let (mut names, mut looked_at) = (Vec::new(), 0);
    loop {
        let page: FolderPage = node.folders(namespace, &query).await.unwrap();
        assert!(page.entries.len() <= query.entries_max as usize);
        names.extend(page.entries.iter().map(name));
        looked_at += page.looked_at;
        match page.next {
            Some(next) => query.from = next,
            None => return (names, looked_at),
        }
    }
}

#[test]
fn a_folder_costs_one_seek_in_each_shard_however_many_keys_it_has() {
    let world = World::new();
    let node = world.open();
    let mut client = Client::new(&node);
    for folder in 0..FOLDERS {
        let sets: Vec<_> = (0..KEYS).map(|key| format!("SET f{folder:02}:{key} v")).collect();
        client.run(&sets.join(";"));
    }
    // Put enough keys in each shard that seeking past them is faster than stepping over them.
    let sets: Vec<_> = (0..3000).map(|key| format!("SET f20:more:{key} v")).collect();
    client.run(&sets.join(";"));
    client.run("SET f07 top; RPUSH f07:list a; SET gone:1 v PX 1; SET zz v");
    world.clock.add(2);
    world::run(async {
        let first = node.folders(NamespaceId::ZERO, &query("", ":", 10)).await.unwrap();
        let names: Vec<_> = first.entries.iter().map(name).collect();
        assert_eq!(
            names[..9],
            ["f00:/", "f01:/", "f02:/", "f03:/", "f04:/", "f05:/", "f06:/", "f07", "f07:/"]
        );
        let shards = u64::from(NamespaceId::ZERO.shards());
        assert!(first.looked_at <= 11 * shards, "{} of {} keys", first.looked_at, FOLDERS * KEYS);
        for entries_max in [1, 7, 1000] {
            let (names, looked_at) = all(&node, NamespaceId::ZERO, query("", ":", entries_max)).await;
            assert_eq!((names.len(), names.last().unwrap().as_str()), (FOLDERS + 2, "zz"), "{names:?}");
            let pages = (names.len() as u64).div_ceil(entries_max.into());
            assert!(looked_at <= (names.len() as u64 + pages + 2) * shards, "{looked_at}");
        }
        let (inside, _) = all(&node, NamespaceId::ZERO, query("f07:", ":", 100)).await;
        assert_eq!(
            (inside.len(), inside[0].as_str(), inside[KEYS].as_str()),
            (KEYS + 1, "f07:0", "f07:list")
        );
        let (flat, _) = all(&node, NamespaceId::ZERO, query("f0", "", 64)).await;
        assert!(flat.len() == 10 * KEYS + 2 && flat.is_sorted(), "{}", flat.len());
        assert_eq!(all(&node, NamespaceId::ZERO, query("none", ":", 64)).await.0, [""; 0]);
        let list = node.folders(NamespaceId::ZERO, &query("f07:list", "", 1)).await.unwrap();
        let [FolderEntry::Key(_, Some(facts))] = list.entries.as_slice() else { panic!("{list:?}") };
        assert_eq!((facts.value_type.name(), facts.expires_at), ("list", None));
    });
}

#[test]
fn any_node_of_a_cluster_lists_the_folders_of_all() {
    world::run(async {
        let world = world::World::new().await;
        let sets: Vec<_> = (0..120).map(|key| format!("SET {}:{key} v", ["a", "b", "c"][key % 3])).collect();
        let replies = world.client(0).all(&sets.join(" · ")).await;
        assert!(replies.iter().all(|reply| *reply == Reply::Ok));
        for number in 0..3 {
            let node = world.node(number);
            assert_eq!(all(node, NamespaceId::ZERO, query("", ":", 2)).await.0, ["a:/", "b:/", "c:/"]);
            assert_eq!(all(node, NamespaceId::ZERO, query("b:", ":", 7)).await.0.len(), 40);
            let entity = node.namespace(b"entity").unwrap();
            assert_eq!(all(node, entity, query("", ":", 2)).await.0.len(), 0);
        }
        let entity = world.node(0).namespace(b"entity").unwrap();
        for key in ["x:1", "x:2", "y", "z:1"] {
            let quorum = kvorum_node::Quorum::default();
            world.node(0).entity().put(key.as_bytes(), b"v", quorum).await.unwrap();
        }
        assert_eq!(all(world.node(1), entity, query("", ":", 2)).await.0, ["x:/", "y", "z:/"]);
        assert_eq!(all(world.node(2), entity, query("x:", "", 1)).await.0, ["x:1", "x:2"]);
    });
}

//! Tests of the orphan sweep, which purges the leftover elements of large collections whose key was
//! overwritten or has expired. The tests write entries like those that commands on large collections write.

use super::entries::{OWNER, key};
use crate::test_node::run;
use crate::{Node, NodeParts, NodeSettings, Request, Session};
use bytes::Bytes;
use kvorum_catalog::NamespaceId;
use kvorum_catalog::keys::{KeyKind, PURGE_KEYS, shard_of, user_key};
use kvorum_engine::{Attributes, Batch, Direction, Durability, PurgeKeys, View};
use kvorum_model::{
    Args, Code, ErrorReply, PATCH, PatchBuilder, PatchKind, Record, Reply, ValueType, resolve_forwarded,
};
use tempfile::TempDir;

const ELEMENTS: u8 = 200;

fn open() -> (TempDir, Node) {
    let dir = TempDir::new().unwrap();
    let parts = NodeParts { background_threads: false, ..NodeParts::real().unwrap() };
    let node = Node::open_with(NodeSettings::new(dir.path().join("data")), parts).unwrap();
    run(&node, "SET first 1");
    (dir, node)
}

fn incarnation(number: u8) -> [u8; 10] {
    [0, 0, 0, 0, 0, 0, 0, 9, 0, number]
}

/// Writes a set of `ELEMENTS` elements, stored as one entry per element. Its unique id (incarnation) is
/// derived from `number`.
fn expand(node: &Node, name: &str, number: u8, attributes: Attributes) {
    let (inner, shard) = (&*node.inner, shard_of(NamespaceId::ZERO, name.as_bytes()));
    let tree = inner.tree(shard).unwrap();
    let mut writer = inner.shard(shard).unwrap().latch();
    writer.close();
    let (version, incarnation, mut batch) = (writer.write(), incarnation(number), Batch::new());
    let metadata = [&[1], &incarnation[..], &[ELEMENTS, 1]].concat();
    batch.put(tree, &user_key(name.as_bytes()), version, &metadata, attributes);
    let owner = key(KeyKind::Owner, &incarnation);
    batch.put(tree, &owner, version, name.as_bytes(), Attributes::default());
    for element in 0..ELEMENTS {
        let element = [&key(KeyKind::Element, &incarnation)[..], &[b'M', element]].concat();
        batch.put(tree, &element, version, b"", Attributes::default());
    }
    writer.taken(inner.store.write(&batch, Durability::Buffered).unwrap().sequence());
}

/// Returns the `number` that was passed to `expand` for each collection that has an entry of the given kind.
fn incarnations_with(node: &Node, kind: u8) -> Vec<u8> {
    let mut numbers = Vec::new();
    for (_, tree) in node.inner.trees(NamespaceId::ZERO) {
        for entry in tree.prefix(&[kind], &View::newest(), Direction::Forward).unwrap() {
            let (key, found) = entry.unwrap();
            numbers.push(key[10]);
            let expected = PurgeKeys::value(u64::from(ELEMENTS), None);
            assert!(kind == OWNER || found.value == expected, "it says how many they are");
        }
    }
    numbers.sort_unstable();
    numbers
}

#[test]
fn only_collections_that_no_key_refers_to_are_purged() {
    let (_dir, node) = open();
    let set = Attributes { expires_at: None, tag: ValueType::Set.tag() };
    let expired = |ago_ms| Attributes { expires_at: Some(node.now_ms() - ago_ms), ..set };
    expand(&node, "lives", 1, set);
    expand(&node, "overwritten", 2, set);
    run(&node, "SET overwritten 1");
    expand(&node, "expired", 3, expired(120_000));
    expand(&node, "just expired", 4, expired(20_000));
    expand(&node, "made anew", 5, set);
    expand(&node, "made anew", 6, set);
    // A string whose bytes look like a collection's metadata entry must not keep the elements alive.
    expand(&node, "a string", 7, Attributes { expires_at: None, tag: ValueType::String.tag() });
    assert_eq!(node.sweep_orphans().unwrap(), 4);
    assert_eq!(incarnations_with(&node, PURGE_KEYS.marker), [2, 3, 5, 7]);
    assert_eq!(incarnations_with(&node, OWNER), [1, 4, 6]);
    assert_eq!((node.sweep_orphans().unwrap(), node.stats().orphans_purged), (0, 4), "each is purged once");
}

/// Regression: a store with misordered tables returned an outdated value of a key, from when its list was
/// still small enough to be stored in that one value. The sweep concluded that the key had been overwritten,
/// and purged the live list's elements on all replicas.
#[test]
fn a_value_that_is_older_than_the_owner_record_purges_nothing() {
    let (_dir, node) = open();
    run(&node, "RPUSH list packed");
    let shard = shard_of(NamespaceId::ZERO, b"list");
    let (tree, key) = (node.inner.tree(shard).unwrap(), user_key(b"list"));
    expand(&node, "list", 1, Attributes { expires_at: None, tag: ValueType::Set.tag() });
    // Undo the newer write of the key, so that every read finds the older value that `RPUSH` wrote.
    let mut batch = Batch::new();
    batch.retract(tree, &key, tree.version_of(&key, &View::newest()).unwrap().unwrap().version);
    drop(node.inner.store.write(&batch, Durability::Buffered).unwrap());
    assert_eq!(node.sweep_orphans().unwrap(), 0);
    assert_eq!(
        (incarnations_with(&node, OWNER), incarnations_with(&node, PURGE_KEYS.marker)),
        (vec![1], vec![])
    );
}

/// Expiry of a field causes no write. Without the sweep, the expired fields of a hash that is never written
/// again would stay on disk forever.
#[test]
fn hashes_with_expired_fields_are_found() {
    let (_dir, node) = open();
    for (line, freed) in [("HSETEX due PX 1 FIELDS 1 a 1", true), ("HSETEX later EX 100 FIELDS 1 a 1", false)]
    {
        let key = line.split(' ').nth(1).unwrap();
        run(&node, &format!("HSET {key} stays 1"));
        run(&node, line);
        let length = || run(&node, &format!("HLEN {key}"));
        while freed && length() != Reply::Integer(1) {
            std::thread::yield_now();
        }
    }
    assert_eq!(node.sweep_orphans().unwrap(), 0);
    assert_eq!(node.hashes_with_due_fields(), [(NamespaceId::ZERO, Bytes::from_static(b"due"))]);
    assert_eq!((run(&node, "REAP due"), run(&node, "REAP later")), (Reply::Integer(1), Reply::Integer(0)));
    node.sweep_orphans().unwrap();
    assert_eq!(node.hashes_with_due_fields(), []);
}

/// The sweep reads a few records per step, and must resume at the right position in each shard.
#[test]
fn an_incremental_sweep_misses_no_orphan() {
    let (_dir, node) = open();
    let set = Attributes { expires_at: None, tag: ValueType::Set.tag() };
    (0..150).for_each(|number| expand(&node, &format!("key {number}"), number, set));
    // Recreate every third key.
    (0..50).for_each(|number| expand(&node, &format!("key {}", number * 3), 150 + number, set));
    let purged = || node.stats().orphans_purged;
    let steps = (0..).take_while(|_| {
        node.inner.sweep();
        node.inner.orphans.round.lock().next.is_some()
    });
    assert!(steps.count() >= 2, "64 records at a time");
    assert_eq!(purged(), 50);
    assert!(node.inner.store.format() >= 2);
}

#[test]
fn elements_are_not_counted_as_keys() {
    let (_dir, node) = open();
    let set = Attributes { expires_at: None, tag: ValueType::Set.tag() };
    expand(&node, "large", 1, set);
    node.flush().unwrap();
    expand(&node, "another", 2, set);
    assert_eq!(run(&node, "DBSIZE"), Reply::Integer(3));
    assert_eq!(node.stats().namespaces[0].keys_estimate, 3);
    for _ in 0..20 {
        let Reply::Bulk(key) = run(&node, "RANDOMKEY") else { panic!("there are keys") };
        assert!([&b"first"[..], b"large", b"another"].contains(&&key[..]));
    }
}

/// Regression: the copies of a script that was aborted again and again stayed on disk for five minutes.
#[test]
fn staging_a_collection_brings_the_next_sweep_forward() {
    let (_dir, node) = open();
    expand(&node, "overwritten", 1, Attributes { expires_at: None, tag: ValueType::Set.tag() });
    node.inner.sweep();

    run(&node, "SET overwritten 1");
    run(&node, &format!("RPUSH list{}", " 1".repeat(5_000)));
    run(&node, &format!("RPUSH list{}", " 1".repeat(5_000)));
    node.inner.sweep();
    assert_eq!(node.stats().orphans_purged, 0);

    run(&node, "COPY list copy");
    node.inner.sweep();
    assert_eq!(node.stats().orphans_purged, 1);
}

/// The update of a standby ignores expiry, and must not revive the metadata of a collection without its elements.
#[test]
fn a_patch_cannot_update_a_collection_that_has_been_purged() {
    let (_dir, node) = open();
    let expired = Attributes { expires_at: Some(node.now_ms() - 120_000), tag: ValueType::Set.tag() };
    let renew = |name: &str| {
        let metadata = [&[1], &incarnation(0)[..], &[ELEMENTS, 1]].concat();
        let record =
            Record { version: 1, value: metadata.into(), expires_at: None, value_type: ValueType::Set };
        let patch = PatchBuilder::new(PatchKind::Update, &record).finish();
        let words = [PATCH.as_bytes(), name.as_bytes(), &patch];
        let args = Args::new(&words);
        let request =
            [Request { namespace: NamespaceId::ZERO, spec: resolve_forwarded(args).unwrap(), args }];

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(node.run(&mut Session::new(), &request)).unwrap().0.remove(0)
    };

    expand(&node, "purged", 1, expired);
    assert_eq!(node.sweep_orphans().unwrap(), 1);
    expand(&node, "whole", 2, expired);

    assert_eq!(renew("purged").error().map(ErrorReply::code), Some(Code::NoBase));
    assert_eq!(renew("whole"), Reply::Ok);
    assert_eq!(run(&node, "SCARD whole"), Reply::Integer(ELEMENTS.into()));
}

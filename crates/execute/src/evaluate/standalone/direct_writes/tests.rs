use super::super::direct_reads::tests::assert_paths_agree;
use super::*;
use crate::namespaces::shard::Writer;
use crate::test_store::{NOW, TestStore, with_requests};
use fastrand::Rng;
use kvorum_catalog::NamespaceId;
use kvorum_catalog::keys::{shard_of, user_key};
use kvorum_catalog::settings::NamespaceSettings;
use kvorum_engine::View;
use kvorum_model::EventClasses;

const ZERO: NamespaceId = NamespaceId::ZERO;

/// Runs the requests through the direct write path. Returns how many it wrote, the sequence that their
/// replies depend on, and the durability that this sequence must reach.
fn write_in(side: &TestStore, namespace: NamespaceId, lines: &[&str]) -> (usize, Sequence, Durability) {
    let (mut replies, guard) = (Vec::new(), side.local.standalone().unwrap());
    let written = with_requests(namespace, lines, |requests| {
        write(&side.local, &side.session, requests, &mut replies, &guard)
    });
    assert_eq!(replies, vec![Reply::Ok; written.0]);
    written
}

fn count(side: &TestStore, lines: &[&str]) -> usize {
    write_in(side, ZERO, lines).0
}

fn writer_of<T>(side: &TestStore, key: &str, look: impl FnOnce(&mut Writer) -> T) -> T {
    look(&mut side.local.shard(shard_of(ZERO, key.as_bytes())).unwrap().latch())
}

/// Creates a node on which database 0 already has its trees and the current time has been recorded.
fn initialized_node(seed: u64) -> TestStore {
    let mut side = TestStore::new(seed);
    side.run("RPUSH list x");
    side
}

#[test]
fn direct_writes_stop_at_the_first_request_that_needs_the_general_path() {
    let mut side = initialized_node(1);
    let plain = ["SET a 1", "set b 2 EX 10", "SETEX c 10 3", "PSETEX d 10 4", "SET list 5", "SET a 6"];
    assert_eq!(count(&side, &plain), 6);
    assert_eq!(
        side.run("MGET a b c d list"),
        Reply::Array(["6", "2", "3", "4", "5"].map(Reply::bulk).into())
    );
    assert_eq!(count(&side, &["SET a 1"]), 1);
    for other in [
        "SET a 7 NX",
        "SET a 7 GET",
        "SET a 7 KEEPTTL",
        "SET a 7 EX 0",
        "SET a 7 PXAT 1",
        "SET a 7 ?",
        "INCR a",
    ] {
        assert_eq!(count(&side, &[other]), 0, "{other}");
        assert_eq!(
            count(&side, &["SET a 1", "SET b 1", "SET c 1", "SET d 1", other, "SET a 2"]),
            4,
            "{other}"
        );
    }
    assert_eq!(count(&side, &["SET a 1", "GET a"]), 0, "too few for a batch of their own");
    // Both a value and a batch are limited to an eighth of the memory budget.
    let limit = 1 << 20;
    assert_eq!(count(&side, &[&format!("SET a {}", "v".repeat(limit + 1))]), 0);
    assert_eq!(count(&side, &[&format!("SET {} v", "k".repeat(65_535))]), 0);
    let long = format!("SET a {}", "v".repeat(limit / 4 * 3));
    assert_eq!(count(&side, &[&long, "SET b 1", &long, "SET c 1"]), 2);
}

#[test]
fn writes_that_need_extra_work_take_the_general_path() {
    let mut side = initialized_node(2);
    assert_eq!(write_in(&side, NamespaceId::numbered(1).unwrap(), &["SET a 1"]).0, 0, "it has no trees yet");
    assert_eq!(write_in(&side, NamespaceId::ENTITY, &["SET a 1"]).0, 0, "it is available");
    side.session.request_id = Some("id".into());
    assert_eq!(count(&side, &["SET a 1"]), 0, "a retry must find the reply");
    side.session.request_id = None;
    side.clock.set(NOW + 1_000);
    assert_eq!(count(&side, &["SET a 1"]), 0, "a batch notes the time each second");
    side.run("SET a 1");
    assert_eq!(count(&side, &["SET a 1"]), 1);
    writer_of(&side, "a", Writer::exhaust);
    assert_eq!(
        (count(&side, &["SET a 1"]), count(&side, &["SET b 1"])),
        (0, 1),
        "its shard needs another epoch"
    );
    side.local.pubsub.describe(ZERO, "0", EventClasses::parse("K$").unwrap());
    assert_eq!(count(&side, &["SET b 1"]), 0, "clients may want to know");
    side.local.pubsub.describe(ZERO, "0", EventClasses::default());
    let namespaces = &side.local.namespaces;
    let settings = namespaces.get(ZERO.id()).unwrap().settings();
    let limited = NamespaceSettings { bytes_max: Some(1 << 20), ..settings };
    namespaces.add(ZERO.id(), "0", &limited, 1).unwrap();
    let third = format!("SET b {}", "v".repeat((1 << 20) / 3));
    assert_eq!(
        [(); 3].map(|()| count(&side, &[&third])),
        [1, 1, 0],
        "writes are charged, and the last may not fit"
    );
}

#[test]
fn a_key_that_is_written_twice_has_two_versions() {
    let side = initialized_node(3);
    assert_eq!(count(&side, &["SET a 1", "SET b 2", "SET a 3", "SET a 4"]), 4);
    let (shard, key) = (shard_of(ZERO, b"a"), user_key(b"a"));
    let tree = side.local.tree(shard).unwrap();
    let mut view = View::newest();
    for value in ["4", "3", "1"] {
        let found = tree.get(&key, &view).unwrap().unwrap();
        assert_eq!(found.value, value);
        view = View::at(found.version - 1);
    }
}

#[test]
fn direct_writes_invalidate_pending_reads_and_advance_the_shard_sequence() {
    let mut side = initialized_node(4);
    let mark = writer_of(&side, "a", |writer| writer.pending_reads.begin(b"a"));
    side.session.consistency.durability = Some(Durability::Synced);
    let written = write_in(&side, ZERO, &["SET a 1"]);
    assert_eq!(written, (1, side.local.store.visible(), Durability::Synced));
    assert!(!writer_of(&side, "a", |writer| writer.pending_reads.is_newest(b"a", mark)));
    assert_eq!(writer_of(&side, "a", |writer| writer.sequence()), written.1);
}

#[test]
fn a_refused_write_consumes_no_op_id() {
    let side = initialized_node(5);
    assert_eq!(count(&side, &["SET a 1"]), 1);
    let next = || {
        writer_of(&side, "a", |writer| {
            writer.close();
            writer.next(None)
        })
    };
    let before = next();
    side.local.store.close().unwrap();
    assert_eq!(count(&side, &["SET a 2"]), 0);
    assert_eq!(next(), before, "its op id comes again");
}

fn line(dice: &mut Rng) -> String {
    let key = ["a", "b", "c", "d", "{a}e", ""][dice.usize(..6)];
    let value = "v".repeat([0, 1, 7, 100, 2_000, 9_000][dice.usize(..6)]);
    match dice.u32(..40) {
        0..=21 => format!("SET {key} {value}"),
        22 => format!("SET {key} {value} PX {}", dice.u32(0..60)),
        23 => format!("PSETEX {key} {} {value}", dice.u32(0..60)),
        24 => format!("SET {key} {value} NX"),
        25 => format!("SET {key} {value} KEEPTTL"),
        26 => format!("SET {key} {value} GET"),
        27 => format!("SET {key} 7"),
        28 => format!("INCR {key}"),
        29 => format!("DEL {key}"),
        30 => format!("RPUSH {key} {value}"),
        31 => format!("APPEND {key} {value}"),
        32 => format!("PTTL {key}"),
        33 if dice.u32(..4) == 0 => "FLUSHDB".into(),
        _ => format!("GET {key}"),
    }
}

#[test]
fn direct_writes_have_the_same_effect_as_the_general_path() {
    assert_paths_agree(100..148, line);
}
